"""Engines of other users: admission, separate namespaces and quotas."""

import contextlib
import json
import os
import shutil
from pathlib import Path

import pytest
from kvharness import hashes, manager_binary, payload, wait_for
from kvpeers import KIB, MIB, PATIENT, moved, restored, wait_members
from kvssd import ssd, wait_idle
from kvtls import Pki

import orbitkv
from orbitkv import cli

pytestmark = pytest.mark.needs("users")
TENANTS = ["--tenant=search:user:4001:4mb", "--tenant=ads:group:5000:8mb"]
BLOCK = 256 * KIB


@pytest.fixture(autouse=True)
def _open_socket_directory(kv):
    kv.sockets.chmod(0o777)
    with contextlib.suppress(orbitkv.Error):  # Loads the library, which other users cannot reach.
        orbitkv.connect(str(kv.sockets / "none")).close()


@contextlib.contextmanager
def acting_as(uid, gid=4999, groups=()):
    """The kernel notes the user and the groups when a socket connects."""
    before = os.getegid(), os.getgroups()
    os.setgroups(groups)
    os.setegid(gid)
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(before[0])
        os.setgroups(before[1])


def engine(manager, uid, block_bytes=BLOCK, **groups):
    """The path goes through a descriptor, because TMPDIR may be closed to other users."""
    folder, name = os.path.split(manager.socket)
    fd = os.open(folder, os.O_PATH)
    try:
        with acting_as(uid, **groups):
            manager.clients.append(orbitkv.connect(f"/proc/self/fd/{fd}/{name}", timeout=60))
    finally:
        os.close(fd)
    return manager.clients[-1].namespace("model", block_bytes)


def used(manager, tenant):
    return manager.metric("orbitkv_tenant_used_bytes", tenant=tenant)


def pools_mapped_by(pid):
    lines = Path(f"/proc/{pid}/maps").read_text().splitlines()
    return {line.split()[4] for line in lines if "orbitkv-pool" in line}


def test_only_configured_users_and_groups_are_admitted(kv):
    manager = kv.manager(*TENANTS)
    engine(manager, 4001, gid=5000)
    engine(manager, 4002, gid=5000)
    engine(manager, 4003, groups=[7, 5000])
    with pytest.raises(orbitkv.Error, match=r"uid 4004 .* needs a --tenant"):
        engine(manager, 4004, gid=4001, groups=[5001])
    with pytest.raises(orbitkv.Error, match="does not fit the tenant's quota"):
        engine(manager, 4001, 5 * MIB).lookup(hashes(1))
    instances = json.loads(manager.get("/instances")[1])["instances"]
    assert [each["tenant"] for each in instances] == ["search", "ads", "ads", "search"]
    where = f"--manager=127.0.0.1:{manager.http_port}", f"--socket={manager.socket}"
    assert cli.main(["doctor", *where]) == 1, "an engine's blocks exceed its quota"
    manager.clients.pop().close()
    wait_for(lambda: manager.get("/instances")[1].count('"search"') == 1, "the engine to leave")
    assert cli.main(["doctor", *where]) == 0


def test_a_tenant_sees_and_drops_only_its_own_blocks(kv):
    manager, keys = kv.manager(*TENANTS), hashes(2)
    engines = [engine(manager, 0), engine(manager, 4001), engine(manager, 4002, gid=5000)]
    for seed, blocks in enumerate(engines):
        assert blocks.lookup(keys) == 0
        assert restored(blocks, keys) == b""
        assert blocks.save(keys, payload(2 * BLOCK, seed)) == 2
    assert restored(engine(manager, 4003, gid=5000), keys) == payload(2 * BLOCK, 2)
    engines[1].drop()
    assert [restored(blocks, keys) for blocks in engines] == [
        payload(2 * BLOCK, 0),
        b"",
        payload(2 * BLOCK, 2),
    ]
    assert engines[1].save(keys, bytes(2 * BLOCK)) == 2
    assert used(manager, "search") == 2 * BLOCK

    # The manager passes no memory to an engine.
    assert pools_mapped_by(manager.pid)
    assert not pools_mapped_by(manager.pid) & pools_mapped_by("self")
    with acting_as(4001), pytest.raises(PermissionError):
        os.listdir(f"/proc/{manager.pid}/fd")


def fill(blocks, seed, count):
    for i in range(count):
        assert blocks.save(hashes(1, f"{seed} {i}"), bytes(BLOCK)) == 1


def test_a_quota_is_a_limit_and_a_reservation(kv):
    manager = kv.manager("--pool-size=16mb", *TENANTS)
    own, search = engine(manager, 0), engine(manager, 4001)
    assert [each._cache.capacity().pool_bytes for each in (own, search)] == [16 * MIB, 4 * MIB]
    fill(own, "own", 70)
    assert used(manager, "default") == 16 * MIB  # It may use what the others leave free.
    fill(search, "first", 40)
    assert (used(manager, "search"), used(manager, "default")) == (4 * MIB, 12 * MIB)
    assert manager.metric("orbitkv_tenant_evictions_total", tenant="search") == 24
    fill(own, "more", 100)
    fill(engine(manager, 4002, gid=5000), "ads", 100)
    assert [used(manager, t) for t in ("default", "search", "ads")] == [4 * MIB, 4 * MIB, 8 * MIB]
    assert all(search.lookup(hashes(1, f"first {i}")) for i in range(24, 40))


def test_a_tenant_keeps_its_share_of_the_ssd_through_a_restart(kv, disk):
    manager = kv.manager("--pool-size=16mb", *TENANTS, *ssd(disk, capacity="64mb"))
    search = engine(manager, 4001)
    for turn in range(4):
        assert search.save(hashes(8, turn), bytes(8 * BLOCK)) == 8
        wait_idle(manager)
    assert manager.stop() == 0
    manager.start()
    search, ads = engine(manager, 4001), engine(manager, 4002, gid=5000)
    assert search.lookup(hashes(8, 0)) == 8
    manager.wait_metric("orbitkv_tenant_ssd_bytes", 32 * BLOCK, tenant="search")
    for turn in range(40):
        assert ads.save(hashes(8, turn), bytes(8 * BLOCK)) == 8
        wait_idle(manager)
    assert [search.lookup(hashes(8, turn)) for turn in range(4)] == [8] * 4


def test_a_tenant_cannot_displace_another_on_ssd_or_retain_its_part(kv, disk):
    manager = kv.manager("--pool-size=16mb", *TENANTS, *ssd(disk, capacity="64mb"))
    search, ads = engine(manager, 4001), engine(manager, 4002, gid=5000)
    for blocks, rounds in ((search, 4), (ads, 40)):
        for turn in range(rounds):
            assert blocks.save(hashes(8, turn), bytes(8 * BLOCK)) == 8
            wait_idle(manager)
    assert [search.lookup(hashes(8, turn)) for turn in range(4)] == [8] * 4
    assert manager.metric("orbitkv_tenant_ssd_bytes", tenant="ads") > 40 * MIB
    assert ads.retain("chat", hashes(8, 39)) == 8
    with pytest.raises(orbitkv.Error, match=f"retains 0 of at most {MIB}"):
        search.retain("chat", hashes(8, 0))
    assert search.retain("chat", hashes(4, 0)) == 4
    assert manager.post("/cache/release?name=chat&tenant=ads") == (200, '{"blocks":8}')
    assert manager.metric("orbitkv_pool_retained_bytes") == MIB


@pytest.mark.parametrize("used_transport", ["tcp", "shm"])
def test_blocks_from_peers_stay_within_the_tenant_and_its_quota(kv, tmp_path, used_transport):
    kv.use(used_transport)
    etcd, pki = kv.etcd(), Pki(tmp_path).node("a").node("b")

    def member(node, *tenants):
        return kv.member(etcd, node, ["a"], *PATIENT, *pki.peer_flags(node), *tenants)

    a = member("a", "--tenant=search:user:4001:32mb")
    b = member("b", "--tenant=search:user:4005:4mb", TENANTS[1])
    wait_members(a, b)
    keys, data = hashes(24), payload(24 * BLOCK)
    assert engine(a, 4001).save(keys, data) == 24
    a.sync()
    search = engine(b, 4005)
    assert restored(search, keys[:8]) == data[: 8 * BLOCK]
    assert moved(b, used_transport) >= 8 * BLOCK
    b.wait_metric("orbitkv_tenant_used_bytes", 8 * BLOCK, tenant="search")
    for other in engine(b, 0), engine(b, 4002, gid=5000):
        assert other.lookup(keys) == 0
        assert restored(other, keys) == b""
    assert restored(search, keys) == data, "a prefix may be larger than the quota"
    assert used(b, "search") <= 4 * MIB


def test_a_tenant_with_tiny_blocks_leaves_others_in_a_full_catalog(kv, tmp_path):
    etcd, pki = kv.etcd(), Pki(tmp_path).node("a").node("b")
    flags = [
        *PATIENT,
        "--catalog-budget=16mb",
        "--pool-size=128mb",
        "--tenant=search:user:4001:32mb",
    ]
    a, b = (kv.member(etcd, node, ["b"], *flags, *pki.peer_flags(node)) for node in "ab")
    wait_members(a, b)
    keys, data = hashes(24), payload(24 * BLOCK)
    assert engine(a, 4001).save(keys, data) == 24
    a.sync()
    assert a.connect().namespace("tiny", 8).save(hashes(260000), bytes(8 * 260000)) == 260000
    wait_for(lambda: a.metric("orbitkv_inventory_missing_blocks") > 20000, "a full catalog")
    assert restored(engine(b, 4001), keys) == data


def test_an_engine_trusts_a_manager_of_another_user_only_if_it_is_named(kv, monkeypatch):
    manager = kv.manager(*TENANTS, "--ports-file=ports", "--bootstrap-socket=m", start=False)
    manager.ports_file, manager.socket = kv.sockets / "ports", str(kv.sockets / "m")
    shutil.copy(manager_binary(), kv.sockets / "program")
    user = ["setpriv", "--reuid=4000", "--regid=4000", "--clear-groups", "--pdeathsig=KILL"]
    manager.command = ["env", "-C", str(kv.sockets), *user, "./program", *manager.command[1:]]
    manager.start()
    with pytest.raises(orbitkv.Error, match=r"runs as uid 4000 .* ORBITKV_MANAGER_UID"):
        engine(manager, 4001)
    monkeypatch.setenv("ORBITKV_MANAGER_UID", "4000")
    assert engine(manager, 4001).save(hashes(1), bytes(BLOCK)) == 1
