"""Rolling upgrades: this build beside the last release, and the last build of peer version 1."""

import itertools
import json
import os
import socket
import subprocess
import sys

import pytest
import test_fleet as fleet
import test_pooling as pooling
from kvharness import DEADLINE_S, ROOT, hashes, manager_binary, payload, wait_for
from kvpeers import KIB, LONG_LEASE, PATIENT, new_chain, read_new_chain, restored, wait_idle
from kvplacement import placement_of, set_placement, wait_settled
from kvshared import Node, hits, shared, wait_written
from kvssd import empty_pool, ssd, tiers
from memfds import sealed_memfd
from test_cli import run
from test_engine_events import Pod

from orbitkv import Error, HandoffStep, Keys

OLDER = "orbitkv_membership_older_members"
ENGINE = """
import sys, orbitkv
with orbitkv.connect(sys.argv[1], timeout=30) as cache:
    blocks, out = cache.namespace("model", 4), bytearray(4)
    assert blocks.save([b"old engine"], b"data") == blocks.restore([b"old engine"], out) == 1
    assert out == b"data" and ".deps" in orbitkv.__file__
"""


@pytest.fixture(scope="session")
def previous():
    """The source tree of the older release, with its build in `build`."""
    subprocess.run([ROOT / "tools/build-previous"], check=True, timeout=3600)
    return ROOT / ".deps/previous"


@pytest.fixture(scope="session")
def released():
    subprocess.run([ROOT / "tools/build-previous", "released"], check=True, timeout=3600)
    return ROOT / ".deps/released"


@pytest.fixture(scope="session")
def first_shared():
    """The first release with a shared tier."""
    subprocess.run([ROOT / "tools/build-previous", "shared"], check=True, timeout=3600)
    return ROOT / ".deps/previous-shared"


@pytest.fixture(scope="session")
def first_pooled():
    """Release 0.3.0, the first whose managers form one pool."""
    subprocess.run([ROOT / "tools/build-previous", "kv-0.3"], check=True, timeout=3600)
    return ROOT / ".deps/previous-kv-0.3"


@pytest.fixture(scope="session")
def first_lending():
    """Release 0.4.0, the first that writes a block to only one SSD."""
    subprocess.run([ROOT / "tools/build-previous", "kv-0.4"], check=True, timeout=3600)
    return ROOT / ".deps/previous-kv-0.4"


@pytest.fixture(scope="session")
def first_descriptors():
    """Release 0.5.0, the first that maps an engine's GPU memory through descriptors."""
    subprocess.run([ROOT / "tools/build-previous", "kv-0.5"], check=True, timeout=3600)
    return ROOT / ".deps/previous-kv-0.5"


@pytest.fixture(scope="session")
def last_unstriped():
    """Release 0.6.0, the last that sends each block on one connection."""
    subprocess.run([ROOT / "tools/build-previous", "kv-0.6"], check=True, timeout=3600)
    return ROOT / ".deps/previous-kv-0.6"


@pytest.fixture(params=["previous", "released"])
def older(request):
    return request.getfixturevalue(request.param)


EVERY_RELEASE = pytest.mark.parametrize(
    "older",
    [
        "previous",
        "released",
        "first_shared",
        "first_pooled",
        "first_lending",
        "first_descriptors",
        "last_unstriped",
    ],
    indirect=True,
)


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


def read_in_mixed_cluster(blocks, keys, data):
    """Older releases have no --peer-stall-ms, so a pause of 200 ms is a miss and needs a retry."""

    def complete():
        got = restored(blocks, keys)
        assert data.startswith(got)
        return got == data

    wait_for(complete, "the whole prefix")


def everyone_reads_everyone(managers):
    for manager in managers:
        manager.wait_metric("orbitkv_membership_members", len(managers))
    for source in managers:
        keys, data = new_chain(source, 40)
        for reader in managers:
            with reader.connect() as client:
                read_in_mixed_cluster(client.namespace("model", KIB), keys, data)
    wait_idle(*managers)


@pytest.mark.long
@pytest.mark.parametrize("transport_name", ["tcp", "shm"])
@EVERY_RELEASE
def test_a_cluster_is_upgraded_and_rolled_back_one_manager_at_a_time(kv, older, transport_name):
    kv.use(transport_name)
    etcd = kv.etcd()
    managers = [kv.member(etcd, node_id, "ab", LONG_LEASE, start=False) for node_id in "abc"]
    for manager in managers:
        start_as(manager, older_binary(older))
    for binary in (manager_binary(), older_binary(older)):
        for manager in managers:
            start_as(manager, binary)
            everyone_reads_everyone(managers)
            assert run(manager, "status").returncode == 0


@pytest.mark.long
def test_an_ssd_directory_stays_whole_through_an_upgrade_and_a_rollback(kv, released):
    manager, chains = kv.manager(*ssd(kv.directory / "ssd"), start=False), []
    for binary in (older_binary(released), manager_binary(), older_binary(released)):
        start_as(manager, binary)
        with manager.connect() as client:
            blocks = client.namespace("model", 16 * KIB)
            for keys, data in chains:
                assert restored(blocks, keys) == data
            assert tiers(manager) == {"ram": 0, "ssd": 100 * len(chains), "remote": 0, "miss": 0}
            for _ in range(20):
                chains.append(([os.urandom(32) for _ in range(100)], os.urandom(1600 * KIB)))
                assert blocks.save(*chains[-1]) == 100
                empty_pool(manager)


@pytest.mark.long
@pytest.mark.parametrize("older", ["first_shared", "first_pooled"], indirect=True)
def test_ssd_and_shared_blocks_still_hit_after_an_upgrade_and_a_rollback(kv, older):
    node, chains = Node(kv, "ocache").start(), []
    manager = kv.manager(*shared(node), *ssd(kv.directory / "ssd"), start=False)
    for binary in (older_binary(older), manager_binary(), older_binary(older)):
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


@pytest.mark.long
def test_an_upgrade_drops_the_blocks_whose_drop_an_older_manager_may_have_lost(kv, first_shared):
    """That release kept them, and wrote them to the tier when an engine saved them again."""
    node = Node(kv, "ocache").start()
    manager = kv.manager(*shared(node), *ssd(kv.directory / "ssd"), start=False)
    start_as(manager, older_binary(first_shared))
    keys, data = new_chain(manager, 8)
    assert manager.stop() == 0
    node.delete("orbitkv/root")
    manager.start()
    with manager.connect() as client:
        blocks = client.namespace("model", KIB)
        assert restored(blocks, keys) == data
        manager.wait_metric("orbitkv_pool_pinned_bytes", 0)
        assert blocks.save(keys, data) == 8
    manager.wait_metric("orbitkv_shared_write_bytes_total", len(data))
    start_as(manager, manager_binary())
    assert restored(manager.connect().namespace("model", KIB), keys) == b""
    assert manager.stop() == 0
    assert restored(kv.manager(*shared(node)).connect().namespace("model", KIB), keys) == b""


@pytest.mark.long
def test_new_managers_pool_their_memory_beside_a_released_one(kv, released):
    a, b, old = pooling.start(kv, [], ["--pool-size=16mb"], [])
    old.command = [word for word in old.command if word not in pooling.PATIENT]
    start_as(old, older_binary(released))
    pooling.connect(a, b, old)
    pooling.save(a, range(2 * pooling.FULL))
    assert a.metric("orbitkv_pooling_failures_total") == 0
    assert a.stop() == 0 and old.metric("orbitkv_pool_used_bytes") == 0
    b.sync()
    for seed in range(2 * pooling.FULL):
        read_in_mixed_cluster(
            old.blocks, hashes(pooling.LENGTH, seed), payload(pooling.CHAIN, seed)
        )
    assert b.metric(pooling.SURPLUS) == 0


@pytest.mark.long
def test_retentions_handoffs_and_drains_work_beside_a_release_without_them(kv, first_shared):
    etcd = kv.etcd()
    old = kv.member(etcd, "old", "a", *PATIENT, start=False)
    start_as(old, older_binary(first_shared))
    a, b = (kv.member(etcd, node, "a", *PATIENT, "--catalog-placement=auto") for node in "ab")
    wait_settled([a, b, old])
    for manager in a, old:
        run_engine(first_shared, ENGINE + '    blocks.retain("chat", [b"old engine"])', manager)
    run_engine(first_shared, ENGINE + '    cache.release("chat")', b)
    a.wait_metric("orbitkv_retentions", 0)
    assert old.metric("orbitkv_retentions") == 1

    cache = old.connect()
    assert cache.handoff_source() is None
    part = Keys(cache.namespace("model", KIB), hashes(4))
    with pytest.raises(Error, match="too old"):
        cache.start_handoff(HandoffStep.AWAIT, "a/h", [part]).wait()

    for drained in a, b:
        assert run(drained, "drain").returncode == 0
        wait_settled([a, b, old])
        for source, reader in itertools.permutations([a, b, old], 2):
            read_new_chain(source, reader)
    assert [node["node_id"] for node in placement_of(old)["current"]["nodes"]] == ["old"]
    assert old.metric("orbitkv_membership_registrations_total") == 1
    start_as(old, older_binary(first_shared))
    wait_settled([a, b, old])
    read_new_chain(old, a)


@pytest.mark.long
def test_conversations_move_between_managers_of_0_3_and_these_and_outlast_the_upgrade(
    kv, first_pooled
):
    *_, old = managers = fleet.start(kv, 3)
    start_as(old, older_binary(first_pooled))
    pooling.connect(*managers)
    routes = list(itertools.product(managers, repeat=3))
    for name, route in enumerate(routes):
        fleet.talk(name, route, managers)
    for manager in managers:
        run_engine(first_pooled, ENGINE, manager)
        assert manager.metric("orbitkv_pooling_failures_total") == 0
    for manager in managers:
        start_as(manager, manager_binary())
    pooling.connect(*managers)
    pooling.settle(*managers)
    assert all(pooling.restores(old, name, 3 * fleet.TURN) for name in range(len(routes)))


@pytest.mark.long
def test_a_manager_of_0_3_takes_displaced_handoffs_and_retains_turns(kv, first_pooled):
    new, old = pooling.start(kv, [pooling.AWAIT_MOVES], [])
    start_as(old, older_binary(first_pooled))
    pooling.connect(new, old)
    fleet.hand_off(new, range(40), [new, old])
    assert pooling.missing(old, range(40)) == []
    agent = fleet.Agent(old)
    for length in 8, 16:
        agent.retain("chat", hashes(length))
    assert agent.pinned_blocks() == 16 + 2 * fleet.WINDOW


@pytest.mark.long
def test_a_manager_of_0_4_lends_and_takes_over_from_one_that_stops(kv, first_lending):
    new, old = managers = fleet.start(kv, 2, "--catalog-placement=auto", "--catalog-replicas=2")
    start_as(old, older_binary(first_lending))
    pooling.connect(new, old)
    wait_for(lambda: len(placement_of(new)["current"]["nodes"]) == 2, "both catalog nodes")
    wait_settled(managers)
    fleet.talk("lent by the old", [old, new, old, new], managers)
    fleet.talk("lent by the new", [new, old, new, new], managers)
    fleet.wait_idle(*managers)
    assert [m.metric(fleet.WRITTEN) for m in managers] == [4 * fleet.TURN * pooling.BLOCK] * 2
    fleet.hand_off(new, [0], managers)
    assert new.stop() == 0 and old.metric(fleet.PINNED) == pooling.CHAIN
    start_as(old, manager_binary())
    pooling.connect(old)
    assert pooling.restores(old, 0)
    for name in "lent by the old", "lent by the new":
        assert pooling.restores(old, name, 4 * fleet.TURN)


# One side of a handoff, with the connector of the package that is imported first. It takes the
# announcement from a file, or writes it there.
HANDOFF = """
import json, pathlib, sys, types, orbitkv, pytest
from kvharness import wait_for
sys.modules["test_hints"] = types.SimpleNamespace(envelope=None)  # It needs today's package.
from test_vllm_scheduler import Hybrid, import_parts
socket, path = sys.argv[1], pathlib.Path(sys.argv[2])
parts = import_parts(pytest.MonkeyPatch())
manager = types.SimpleNamespace(socket=socket, connect=lambda: orbitkv.connect(socket, timeout=30))
engine = Hybrid(parts, [manager])
engine.report = lambda *ended, **more: None  # The releases' workers report differently.
if path.exists():
    engine.side.add(engine.request, parts.announcement_in(json.loads(path.read_text())))
    assert engine.side._requests["r"].announcement.tokens == 32
    assert wait_for(engine.poll, "the handoff") == [32] and engine.failures == [False]
else:
    engine.request.kv_transfer_params = {"do_remote_decode": True}
    engine.side.add(engine.request)
    engine.step(33, [(2, 47, 32)])
    path.write_text(json.dumps(engine.side.announce("r").to_params()))
    engine.cache(0, 32, 32)
"""


@pytest.mark.long
@pytest.mark.parametrize("kind", ["engine", "manager"])
@pytest.mark.parametrize("older_side", ["prefill", "decode"])
@pytest.mark.parametrize("older", ["first_shared", "first_pooled"], indirect=True)
def test_a_handoff_works_with_an_older_engine_or_manager(kv, older, older_side, kind):
    etcd, path = kv.etcd(), kv.directory / "announcement"
    for side in "prefill", "decode":
        manager = kv.member(etcd, side, ["prefill"], *PATIENT, start=False)
        if side == older_side and kind == "manager":
            manager.command[0] = older_binary(older)
        manager.start().sync()
        tree, env = ROOT, dict(os.environ)
        if side == older_side and kind == "engine":
            tree, env["OCACHE_BUILD"] = older, str(older / "build")
        env["PYTHONPATH"] = f"{tree}/python:{ROOT}/tests/kv:{ROOT}/tests/kv/integration"
        command = [sys.executable, "-c", HANDOFF, manager.socket, path]
        subprocess.run(command, env=env, cwd=tree, check=True, timeout=DEADLINE_S)
    assert manager.metric("orbitkv_remote_fetch_bytes_total") == 19 * 8  # Blocks of three groups.


@pytest.mark.long
def test_an_older_source_that_refuses_a_large_block_still_serves_small_ones(kv, previous):
    etcd = kv.etcd()
    limits = ["--peer-retry-ms=600", "--peer-progress-timeout-ms=1500", "--peer-stall-ms=5000"]
    new = kv.member(etcd, "a", "a", LONG_LEASE, *limits)
    old = kv.member(etcd, "b", "a", LONG_LEASE, "--transfer-budget=4kb", start=False)
    start_as(old, older_binary(previous))
    new.wait_metric(OLDER, 1)
    large, _ = new_chain(old, 1, 8 * KIB)
    client = new.connect()
    for _ in range(4):
        keys, data = new_chain(old)
        assert restored(client.namespace("model", 8 * KIB), large) == b""
        assert restored(client.namespace("model", KIB), keys) == data
    assert new.metric("orbitkv_remote_misses_total", reason="source_budget") == 4


@pytest.mark.long
def test_new_features_wait_for_the_last_older_manager(kv, previous):
    etcd = kv.etcd()
    new = kv.member(etcd, "a", "a", LONG_LEASE)
    old = kv.member(etcd, "b", "a", LONG_LEASE, start=False)
    start_as(old, older_binary(previous))
    new.wait_metric(OLDER, 1)
    assert "upgrade it first" in run(new, "placement", "set", "a,b").stderr
    assert "too old" in run(old, "placement", "show").stderr

    start_as(old, manager_binary())
    new.wait_metric(OLDER, 0)
    wait_settled([new, old])
    set_placement(new, "a,b", replicas=2)
    everyone_reads_everyone([new, old])

    assert old.stop() == 0
    command = [older_binary(previous), *old.command[1:]]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    assert refused.returncode == 1 and "placement differs" in refused.stderr


@pytest.mark.long
@EVERY_RELEASE
def test_engines_and_managers_of_both_releases_work_together(kv, older, manager):
    run_engine(older, ENGINE, manager)

    start_as(manager, older_binary(older))
    blocks, keys, data = manager.connect().namespace("model", KIB), hashes(4), payload(4 * KIB)
    assert blocks.save(keys, data) == 4
    assert restored(blocks, keys) == data


@pytest.mark.long
def test_an_engine_with_events_works_with_a_manager_without_feeds(
    kv, older, manager, monkeypatch, caplog
):
    start_as(manager, older_binary(older))
    pod = Pod(kv, monkeypatch, manager)
    assert pod.serve(hashes(8)) == 0
    assert manager.metric("orbitkv_save_bytes_total") == 4 << 20
    assert "too old for feeds" in caplog.text
    start_as(manager, manager_binary())
    assert pod.serve(hashes(8)) == 4


@pytest.mark.long
@pytest.mark.parametrize("call", ["start_find", "start_lease"])
def test_sets_work_with_a_manager_that_has_none(older, manager, call):
    start_as(manager, older_binary(older))
    cache, keys = manager.connect(), hashes(20000)
    blocks = cache.namespace("model", 4)
    assert blocks.save(keys[1:-1], bytes(4 * 19998)) == 19998
    parts = [Keys(blocks, keys, True), Keys(blocks, keys[1:], True), Keys(blocks, keys[:3])]
    with getattr(cache, call)(parts) as operation:
        assert operation.wait() == 20000
        assert operation.sources() == [bytes(20000), b"\1" * 19998 + b"\0", b"\0\1\1"]
        assert manager.metric("orbitkv_query_reserved_bytes") == 4 * 19998 * (call == "start_lease")
    manager.wait_metric("orbitkv_query_reserved_bytes", 0)


def test_the_newest_common_version_is_chosen_for_each_member(kv):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "a", LONG_LEASE)
    lease = etcd.call("lease/grant", TTL=600)["ID"]
    spoken = {
        "old": {"version": 1},
        "newer": {"version": 2, "max_version": 5},
        "far": {"version": 3},
    }
    for number, (node_id, versions) in enumerate(spoken.items(), 1):
        owner = {"endpoint": f"127.0.0.1:{kv.reserve_port()}", "incarnation": f"{number:032x}"}
        record = json.dumps({**versions, "node_id": node_id, "epoch": 1, "owner": owner})
        key = f"/orbitkv/v1/orbitkv/members/{node_id}"
        etcd.call("kv/put", key=key.encode(), value=record.encode(), lease=lease)
    skipped = "orbitkv_membership_skipped_records_total"
    wait_for(lambda: a.metric(skipped, reason="unsupported_version"), "the last record")

    members = json.loads(a.get("/status")[1])["cluster"]["members"]
    assert {m["node_id"]: m["protocol"] for m in members} == {"a": 2, "old": 1, "newer": 2}
    assert a.metric(OLDER) == 1
    assert "'old' cannot follow" in run(a, "placement", "set", "newer").stderr


@pytest.mark.parametrize(("oldest", "newest", "accepted"), [(1, 0, 1), (1, 5, 1), (2, 5, 0)])
def test_an_engine_is_answered_in_the_newest_common_version(kv, manager, oldest, newest, accepted):
    hello = bytes([1 << 3, oldest, 3 << 3 | 2, 1, ord("e"), 8 << 3, newest])
    fds = [sealed_memfd(64 << 20), os.eventfd(0, os.EFD_NONBLOCK)]
    for fd in fds:
        kv.callback(os.close, fd)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as engine:
        engine.settimeout(DEADLINE_S)
        engine.connect(manager.socket)
        socket.send_fds(engine, [bytes([1 << 3 | 2, len(hello)]) + hello], fds)
        welcome = engine.recv(KIB)
    assert welcome == b"\x08\x01" if accepted else b"install matching releases" in welcome


@pytest.mark.long
@EVERY_RELEASE
def test_only_new_managers_stripe_between_them(kv, older):
    kv.control_clock()
    etcd, flags = kv.etcd(), [LONG_LEASE, "--transfer-threads=4"]
    a, b = (kv.member(etcd, node, "a", *flags, "--transport=tcp") for node in "ab")
    old = kv.member(etcd, "c", "a", LONG_LEASE, start=False)
    start_as(old, older_binary(older))
    for source, reader, stripes in (old, b, False), (a, old, False), (a, b, True):
        blocks = reader.connect().namespace("model", 2048 * KIB)
        read_in_mixed_cluster(blocks, *new_chain(source, 1, 2048 * KIB))
        for keys, data in [new_chain(source, 1, 2048 * KIB) for _ in range(2)]:
            with kv.clock.slowed(100):  # The link then seems fast.
                read_in_mixed_cluster(blocks, keys, data)
        assert (b.metric("orbitkv_transfer_striped_bytes_total") > 0) == stripes
    assert a.metric("orbitkv_transfer_zero_copy_bytes_total") > 5 * 2048 * KIB


def test_the_figures_on_peers_are_partial_beside_a_manager_that_has_none(kv, last_unstriped):
    etcd = kv.etcd()
    new = kv.member(etcd, "new", ["new"], *PATIENT)
    old = kv.member(etcd, "old", ["new"], *PATIENT, start=False)
    start_as(old, older_binary(last_unstriped))
    for source, reader in (old, new), (new, old):
        reader.wait_metric("orbitkv_membership_members", 2)
        source.wait_metric("orbitkv_membership_members", 2)
        read_new_chain(source, reader)
    for asked in (new, old):
        reads = json.loads(run(asked, "status", "--json").stdout)["peer_reads"]
        assert (reads["partial"], reads["missing"]) == (True, ["old"])
        assert [(peer["node_id"], peer["bytes"]) for peer in reads["peers"]] == [("old", 4 * KIB)]
        assert "peers are partial: they lack the reads of old\n" in run(asked, "status").stdout
    assert [run(asked, "doctor").returncode for asked in (new, old)] == [0, 0]


def test_the_ceiling_is_partial_beside_an_older_manager(kv, last_unstriped):
    etcd = kv.etcd()
    new, old = kv.member(etcd, "a", "a"), kv.member(etcd, "b", "a", start=False)
    start_as(old, older_binary(last_unstriped))
    everyone_reads_everyone([new, old])
    for asked in new, old:
        text = run(asked, "status").stdout
        assert "HIT RATE  CEILING" in text
        assert "Partial: the queries of 1 of 2 managers are missing" in text
        assert "Missing: b (older release)" in text
    assert new.stop() == 0
    assert "The ceiling is unknown" in run(old, "status", "--local").stdout
