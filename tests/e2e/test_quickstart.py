"""./quickstart, with the build under test: one node and two managers, then three nodes, each twice in a row; and what it leaves running."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import textwrap

import pytest

from cli import clean_env
from container import CONTAINER
from harness import ROOT, binary, http_get, wait_for


@pytest.fixture
def quickstart(tmp_path):
    """quickstart(*args) -> what it says; what it started is stopped in any case."""
    shutil.copy(os.path.join(ROOT, "quickstart"), tmp_path)  # it works in the folder that it is in
    for folder in ("tools", "python"):
        os.symlink(os.path.join(ROOT, folder), tmp_path / folder)
    os.symlink(os.path.dirname(os.path.dirname(os.path.dirname(binary()))), tmp_path / "build")
    env = clean_env(OCACHE_QUICKSTART_BUILT="1", ETCD_BIN=os.environ.get("ETCD_BIN", os.path.join(ROOT, ".deps/bin/etcd")))

    def run(*args, code=0, **variables):
        # Its nodes keep what they were given for their output: a file, so that nobody waits for its end.
        with open(tmp_path / "out", "w+") as out:
            done = subprocess.run([str(tmp_path / "quickstart"), *args], cwd=tmp_path, env=env | variables, stdout=out, stderr=out,
                                  stdin=subprocess.DEVNULL, timeout=150)
            out.seek(0)
            text = out.read()
        assert done.returncode == code, text
        return text
    yield run
    run("stop")


def alive(pid):
    return os.path.exists(f"/proc/{pid}/exe")  # a zombie has none; some init processes reap late


def status_under(name, url):
    command = ["curl", "-so", os.devnull, "-w", "%{http_code}", "-H", f"Host: {name}", url]
    return int(subprocess.run(command, capture_output=True, check=True, timeout=60).stdout)


def tables(text):
    """[{node: status}] of every topology that was shown, in order."""
    return [dict(re.findall(r"^(node\d) +([A-Z]+) ", part, re.M)) for part in text.split("Cluster Topology (Epoch: ")[1:]]


@pytest.mark.timeout(240)
@pytest.mark.cluster
def test_three_nodes_twice_in_a_row(quickstart, tmp_path):
    seen = []
    for _ in range(2):
        text = quickstart("--cluster")
        three = {f"node{i}": "ACTIVE" for i in (1, 2, 3)}
        assert tables(text) == [three, {"node1": "ACTIVE", "node2": "ACTIVE"}, three], text
        epochs = re.findall(r"Epoch: (\d+)", text)
        assert len(set(epochs[:2])) == 2
        assert "\nhello, world\n" in text and re.search(r"noticed after \d+ s", text) and "after/8" in text
        ends = text.split("Three nodes are running")[1]
        pids = [int(p) for p in re.findall(r"process (\d+)", ends)]
        assert len(pids) == 3 and all(map(alive, pids)) and "./quickstart stop" in ends
        for page in re.findall(r"(http://127\S+/ui)", ends):
            assert http_get(page)[0] == 200
        assert not any(map(alive, seen))  # those of the run before
        seen = pids
    assert quickstart("stop").count("stopping the node") == 3
    wait_for(lambda: not any(map(alive, seen)), 30, "their end")
    for node in three:
        assert "-seeds names no other node" not in (tmp_path / f"quickstart-data/cluster/{node}.log").read_text()
    assert "no node" in quickstart("stop")


def test_one_node_twice_in_a_row(quickstart):
    seen = None
    for _ in range(2):
        text = quickstart()
        assert "\nhello, world\n" in text
        pid = int(re.search(r"process (\d+), gRPC on port", text)[1])
        page = re.search(r"(http://localhost:\d+/ui)", text)[1].replace("localhost", "127.0.0.1")
        assert alive(pid) and http_get(page)[0] == 200
        assert [status_under(name, page) for name in ("localhost", socket.gethostname(), "other.example")] == [200, 200, 403]
        sockets = subprocess.check_output(["ss", "-Hlntup"], text=True).splitlines()
        for process in [pid, *re.findall(r"process (\d+)", text.split("The KV cache is running")[1])]:
            assert {s.split()[4].rpartition(":")[0] for s in sockets if f"pid={process}," in s} == {"127.0.0.1"}
        assert seen is None or not alive(seen)
        seen = pid
    assert "stopped" in quickstart("stop") and not alive(seen)


@pytest.mark.timeout(240)
def test_two_managers_twice_in_a_row(quickstart, tmp_path):
    seen = []
    for _ in range(2):
        text = quickstart()
        assert "32 MiB came from manager a" in text and "equal to what was saved" in text
        assert "restored 32 blocks; 32 MiB came from the object cache" in text
        ends = text.split("The KV cache is running")[1]
        pids = [int(p) for p in re.findall(r"process (\d+)", ends)]
        assert len(pids) == 3 and all(map(alive, pids)) and not any(map(alive, seen))
        seen = pids
        metrics_of_b = http_get(re.findall(r"http://127\S+/metrics", ends)[1])[-1]
        assert status_under("other.example", re.findall(r"(http://127\S+)/metrics", ends)[1] + "/ui") == 403
        assert re.search(rb"^orbitkv_remote_fetch_bytes_total 33554432$", metrics_of_b, re.M)
    # The lines that it suggests work.
    code = textwrap.dedent(re.search(r"^ +import orbitkv\n(?: {4,}.*\n)+", ends, re.M)[0])
    done = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=clean_env(PYTHONPATH="python", OCACHE_BUILD="build"),
                          capture_output=True, text=True, timeout=60)
    assert done.stdout == "1 bytearray(b'data')\n", done.stderr
    quickstart("stop")
    wait_for(lambda: not any(map(alive, seen)), 30, "their end")
    assert not any(map(os.path.exists, re.findall(r"socket (/\S+\.sock)", ends)))
    assert "no node" in quickstart("stop")


@pytest.mark.long
@pytest.mark.needs("network", "mounts")
def test_stop_works_where_process_1_reaps_nothing(quickstart, tmp_path):
    env = clean_env(OCACHE_QUICKSTART_BUILT="1", ETCD_BIN=os.environ.get("ETCD_BIN", os.path.join(ROOT, ".deps/bin/etcd")))
    script = "./quickstart; ./quickstart stop; cat /proc/[0-9]*/stat"
    done = subprocess.run([*CONTAINER, "--", "sh", "-ec", script], cwd=tmp_path, env=env, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.findall(r"^\d+ \((?:ocache|etcd|orbitkv.*)\) (\w)", done.stdout, re.M) == ["Z"] * 4


def test_it_fails_with_the_cause_if_it_gets_no_etcd(quickstart, tmp_path):
    (tmp_path / "tools").unlink()
    shutil.copytree(os.path.join(ROOT, "tools"), tmp_path / "tools")
    (tmp_path / "tools/deps").write_text("#!/bin/sh\necho the real cause >&2; exit 1\n")
    text = quickstart(code=1, ETCD_BIN="")
    assert "\nhello, world\n" in text
    assert "the real cause\nthe KV cache did not start" in text


def test_what_it_does_not_know(quickstart):
    assert "usage: ./quickstart" in quickstart("--clusters", code=2)
    assert "usage: ./quickstart" in quickstart("--cluster", "stop", code=2)
    assert "--cluster" in quickstart("--help")


@pytest.mark.parametrize("moved", [False, True])
def test_a_build_made_elsewhere_begins_anew(tmp_path, moved):
    shutil.copy(os.path.join(ROOT, "quickstart"), tmp_path)
    info = tmp_path / "build" / "meson-info" / "meson-info.json"
    info.parent.mkdir(parents=True)
    info.write_text(json.dumps({"directories": {"source": str(tmp_path / "old" if moved else tmp_path)}}))
    (tmp_path / "build" / "build.ninja").touch()
    for tool, code in (("tools/deps", 0), ("bin/meson", 0), ("bin/ninja", 1)):  # it ends before a node starts
        path = tmp_path / tool
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"#!/bin/sh\necho {tool} $* >>'{tmp_path}/ran'\nexit {code}\n")
        path.chmod(0o755)
    for tool in ("tools/jobs", "tools/cache-env"):
        shutil.copy(os.path.join(ROOT, tool), tmp_path / "tools")
    r = subprocess.run([str(tmp_path / "quickstart")], env=clean_env(OC_JOBS="3", PATH=f"{tmp_path}/bin:{os.environ['PATH']}"), timeout=60)
    assert r.returncode == 1
    assert (tmp_path / "ran").read_text().splitlines() == \
        ["tools/deps build", *["bin/meson setup --wipe build"] * moved, "bin/ninja -C build -j 3"]
