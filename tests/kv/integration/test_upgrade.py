"""Rolling upgrades: this build beside the last release."""

import itertools
import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest
from kvharness import DEADLINE_S, DROPS_KEY, ROOT, hashes, manager_binary, payload
from kvpeers import (
    KIB,
    PATIENT,
    new_chain,
    read_new_chain,
    restored,
    wait_members,
)
from kvplacement import wait_settled
from kvshared import Node, hits, shared, wait_written
from kvssd import empty_pool, ssd
from memfds import sealed_memfd
from test_cli import run

import orbitkv

ENGINE = """
import sys, orbitkv
with orbitkv.connect(sys.argv[1], timeout=30) as cache:
    blocks, out = cache.namespace("model", 4), bytearray(4)
    assert blocks.save([b"old engine"], b"data") == blocks.restore([b"old engine"], out) == 1
    assert out == b"data" and ".deps" in orbitkv.__file__
"""


@pytest.fixture(scope="session")
def last_release():
    subprocess.run([ROOT / "tools/build-previous", "kv"], check=True, timeout=3600)
    return ROOT / ".deps/previous-kv-0.9"


def older_binary(previous):
    return str(previous / "build/src/apps/orbitkv-cache-manager")


def start_as(manager, binary):
    if manager.process is not None:
        assert manager.stop() == 0
    manager.command[0] = binary
    manager.start()


def run_engine(older, script, manager):
    env = {"PYTHONPATH": str(older / "python"), "OCACHE_BUILD": str(older / "build")}
    command = [sys.executable, "-c", script, manager.socket]
    subprocess.run(command, env={**os.environ, **env}, cwd=older, check=True, timeout=DEADLINE_S)


@pytest.mark.long
def test_ssd_and_shared_blocks_still_hit_after_an_upgrade_and_a_rollback(kv, last_release):
    node, chains = Node(kv, "ocache").start(), []
    manager = kv.manager(*shared(node), *ssd(kv.directory / "ssd"), start=False)
    for binary in (older_binary(last_release), manager_binary(), older_binary(last_release)):
        start_as(manager, binary)
        diskless = kv.manager(*shared(node), start=False)
        start_as(diskless, binary)
        for reader, tier in ((manager, "ssd"), (diskless, "shared")):
            with reader.connect() as client:
                for keys, data in chains:
                    assert restored(client.namespace("model", KIB), keys) == data
            assert hits(reader) == ({tier: 40 * len(chains)} if chains else {})
        chains.append(new_chain(manager, 40))
        wait_written(manager)
        manager.wait_metric("orbitkv_ssd_resident_blocks", 40 * len(chains))
        assert diskless.stop() == 0


def test_engines_and_managers_of_both_releases_work_together(kv, last_release, manager):
    run_engine(last_release, ENGINE, manager)

    start_as(manager, older_binary(last_release))
    blocks, keys, data = manager.connect().namespace("model", KIB), hashes(4), payload(4 * KIB)
    assert blocks.save(keys, data) == 4
    assert restored(blocks, keys) == data


@pytest.mark.parametrize("placement", ["fixed", pytest.param("auto", marks=pytest.mark.long)])
def test_a_rolling_upgrade_keeps_the_ssds_and_the_sharing(kv, last_release, placement):
    etcd, chains = kv.etcd(new=True), {}
    flags = [*PATIENT[:2], f"--catalog-placement={placement}", "--drain-timeout-secs=0"]
    managers = [
        kv.member(etcd, node, "ab", *flags, *ssd(kv.directory / node), start=False)
        for node in "abc"
    ]
    for manager in managers:
        start_as(manager, older_binary(last_release))
    wait_members(*managers)
    for manager in managers:
        chains[manager] = new_chain(manager, 40)
        empty_pool(manager)

    for upgraded in managers:
        start_as(upgraded, manager_binary())
        wait_members(*managers)
        for manager, (keys, data) in chains.items():
            with manager.connect() as client:
                assert restored(client.namespace("model", KIB), keys) == data
        wait_settled(managers)
        for source, reader in itertools.permutations(managers, 2):
            read_new_chain(source, reader)
    assert run(managers[0], "status").returncode == 0


@pytest.mark.long
@pytest.mark.timeout(3900)  # It may have to build that release.
def test_a_rolling_upgrade_keeps_the_sharing_and_the_drops(kv, last_release):
    etcd, node, older = kv.etcd(new=True), Node(kv, "ocache").start(), older_binary(last_release)
    flags = [*PATIENT[:2], "--catalog-placement=auto", "--max-age=7d", *shared(node)]
    managers = [
        kv.member(etcd, name, "ab", *flags, *ssd(kv.directory / name), start=False)
        for name in "abc"
    ]
    keys, kept, dropped = hashes(4), {}, []

    def blocks(cache, name):
        return cache.namespace(name, KIB, model=name)

    def save(manager, name):
        data = payload(4 * KIB, name)
        with manager.connect() as cache:
            assert blocks(cache, name).save(keys, data) == 4
        manager.sync()
        return data

    def read(manager, name):
        with manager.connect() as cache:
            return restored(blocks(cache, name), keys)

    def check(step):
        wait_members(*managers)
        wait_settled(managers)
        for number, (holder, dropper) in enumerate(itertools.permutations(managers, 2)):
            read_new_chain(holder, dropper)
            name = f"dropped {step} {number}"
            assert save(holder, name) == read(dropper, name)
            wait_written(holder)
            assert dropper.post(f"/cache/drop?model={quote(name)}")[0] == 200
            dropped.append(name)
        kept[f"kept {step}"] = save(managers[step % 3], f"kept {step}")
        for manager in managers:
            assert {name: read(manager, name) for name in kept} == kept
            assert [name for name in dropped if read(manager, name)] == []

    for manager in managers:
        start_as(manager, older)
    check(0)
    steps = [*((manager, manager_binary()) for manager in managers), (managers[0], older)]
    for step, (manager, binary) in enumerate(steps, 1):
        save(manager, f"missed {step}")
        assert manager.stop() == 0
        with managers[step % 3].connect() as cache:
            blocks(cache, f"missed {step}").drop()
        dropped.append(f"missed {step}")
        manager.command[0] = binary
        manager.start()
        check(step)


def test_a_member_with_another_protocol_is_named(kv):
    etcd = kv.etcd(new=True)
    a, key = kv.member(etcd, "a", "a", *PATIENT), "/orbitkv/v1/orbitkv/members/"
    record = json.loads(etcd.entries(key)[key + "a"]["value"]) | {"version": 1, "node_id": "b"}
    record["owner"] = {"endpoint": f"127.0.0.1:{kv.reserve_port()}", "incarnation": "b" * 32}
    lease = etcd.call("lease/grant", TTL=600)["ID"]
    etcd.call("kv/put", key=f"{key}b".encode(), value=json.dumps(record).encode(), lease=lease)
    a.wait_metric("orbitkv_membership_older_members", 1)
    assert "b (of another release)" in run(a, "drop", "0" * 64).stderr
    assert "b (another release)" in run(a, "status").stdout


@pytest.mark.parametrize(("oldest", "newest", "accepted"), [(1, 0, 1), (1, 5, 1), (2, 5, 0)])
def test_an_engine_is_answered_in_the_newest_common_version(kv, manager, oldest, newest, accepted):
    hello = bytes([1 << 3, oldest, 2 << 3, 0xFF, 1, 3 << 3 | 2, 1, ord("e"), 8 << 3, newest])
    fds = [sealed_memfd(64 << 20), os.eventfd(0, os.EFD_NONBLOCK)]
    for fd in fds:
        kv.callback(os.close, fd)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as engine:
        engine.settimeout(DEADLINE_S)
        engine.connect(manager.socket)
        socket.send_fds(engine, [bytes([1 << 3 | 2, len(hello)]) + hello], fds)
        welcome = engine.recv(KIB)
    assert welcome.startswith(b"\x08\x01\x10\xff\x01") == accepted
    assert (b"install matching releases" in welcome) != accepted


def test_an_engine_names_a_manager_that_is_too_old(kv):
    """The welcome is that of a manager without the newest required feature."""
    path = str(kv.sockets / "old")
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as old, ThreadPoolExecutor() as pool:
        old.bind(path)
        old.listen()
        connecting = pool.submit(orbitkv.connect, path, timeout=DEADLINE_S)
        with old.accept()[0] as engine:
            engine.send(b"\x08\x01\x10\x7f")
            with pytest.raises(orbitkv.Error, match=r"too old; install 0\.9\.0 or later"):
                connecting.result()


@pytest.mark.long
def test_managers_of_both_releases_share_blocks_and_drops(kv, last_release):
    older, etcd = older_binary(last_release), kv.etcd()
    flags = [*PATIENT, "--drain-timeout-secs=0"]
    a, b = (kv.member(etcd, n, "a", *flags, *ssd(kv.directory / n), start=False) for n in "ab")
    keys, data = hashes(4), payload(4 * KIB)

    def blocks(manager, name):
        return manager.connect().namespace(name, KIB)

    def check_both_ways(name):
        wait_members(a, b)
        for dropper, holder in ((a, b), (b, a)):
            assert blocks(holder, name).save(keys, data) == 4
            holder.sync()
            assert restored(blocks(dropper, name), keys) == data
            blocks(dropper, name).drop()
            assert restored(blocks(holder, name), keys) == b""

    def drop_names(stem, count):
        with a.connect() as cache:
            for i in range(count):
                cache.namespace(f"{stem} {i}", KIB).drop()

    start_as(a, manager_binary())
    start_as(b, older)
    check_both_ways("few names")
    drop_names("mixed", 40)
    check_both_ways("more names than a head has")

    # A manager that was away returns with the last release, to a record of several keys.
    assert blocks(b, "kept").save(keys, data) == blocks(b, "missed").save(keys, data) == 4
    empty_pool(b)
    start_as(b, manager_binary())
    assert b.stop() == 0
    a.wait_metric("orbitkv_membership_members", 1)
    blocks(a, "missed").drop()
    assert len(etcd.entries(DROPS_KEY)) > 1
    b.command[0] = older
    assert restored(blocks(b.start(), "missed"), keys) == b""
    assert restored(blocks(b, "kept"), keys) == data
    check_both_ways("after a rollback")

    start_as(b, manager_binary())
    check_both_ways("upgraded")
