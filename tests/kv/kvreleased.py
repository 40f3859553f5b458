"""The writes behind the archives in released/, whose README says how to record them."""

import base64
import itertools
import json
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from kvharness import DEADLINE_S, Deployment
from kvshared import Node, shared, wait_written
from kvssd import ssd

FOLDER = Path(__file__).resolve().with_name("released")
FORMATS = {
    "82e14b4": {"ssd"},
    "7203f61": {"ssd", "shared"},
    "e8d8fe0": {"ssd", "shared", "portable"},
    "d0ba52f7": {"ssd", "shared", "portable"},
    "abdd5f60": {"ssd", "shared", "portable"},
    "d9f7bfe3": {"ssd", "shared", "portable"},
}
SETUPS = {"standalone": "a", "cluster": "ab"}
ENDINGS = ("clean", "killed")
CAPACITY = "64mb"


def managers_of(kv, setup, directory, *flags):
    """Not started."""
    hosts = SETUPS[setup]
    own = {host: [*ssd(directory / host, capacity=CAPACITY), *flags] for host in hosts}
    if setup == "standalone":
        return {host: kv.manager(*own[host], start=False) for host in hosts}
    etcd = kv.etcd(new=True)
    return {host: kv.member(etcd, host, hosts, *own[host], start=False) for host in hosts}


def save_with(tree, manager, host, portable):
    env = {**os.environ, "PYTHONPATH": str(tree / "python"), "OCACHE_BUILD": str(tree / "build")}
    command = [
        sys.executable,
        FOLDER.with_name("released_blocks.py"),
        manager.socket,
        host,
        str(portable),
    ]
    return int(subprocess.check_output(command, env=env, cwd=tree, timeout=DEADLINE_S))


def record(commit, tree, setup, ending):
    has_shared = "shared" in FORMATS[commit]
    with tempfile.TemporaryDirectory() as folder, Deployment(folder) as kv:
        node, data = Node(kv, "ocache").start(), Path(folder, "data")
        data.mkdir()
        managers = managers_of(kv, setup, data, *(shared(node) if has_shared else ()))
        for manager in managers.values():
            manager.command[0] = str(tree / "build/src/apps/orbitkv-cache-manager")
            manager.start(ready=False)
        for host, manager in managers.items():
            manager.wait_until(manager.is_ready, "the manager to be ready")
            count = save_with(tree, manager, host, "portable" in FORMATS[commit])
            manager.wait_metric("orbitkv_ssd_resident_blocks", count)
            if has_shared:
                wait_written(manager)
        for manager in managers.values():
            if ending == "killed":
                manager.kill()
            else:
                assert manager.stop() == 0
        objects = {key: base64.b64encode(node.read(key)).decode() for key in node.keys()}  # noqa: SIM118
        (data / "objects.json").write_text(json.dumps(objects))
        (FOLDER / commit).mkdir(exist_ok=True)
        with tarfile.open(FOLDER / commit / f"{setup}-{ending}.tar.xz", "w:xz") as archive:
            archive.add(data, "data")


def unpack(commit, setup, ending, directory):
    """Returns the folder with the SSD directories, and the shared tier's objects."""
    with tarfile.open(FOLDER / commit / f"{setup}-{ending}.tar.xz") as archive:
        for member in archive:
            if member.isdir():
                (directory / member.name).mkdir(member.mode)
            else:
                (directory / member.name).write_bytes(archive.extractfile(member).read())
    objects = json.loads((directory / "data/objects.json").read_text())
    return directory / "data", {key: base64.b64decode(text) for key, text in objects.items()}


if __name__ == "__main__":
    for case in itertools.product(SETUPS, ENDINGS):
        record(sys.argv[1], Path(sys.argv[2]).resolve(), *case)
