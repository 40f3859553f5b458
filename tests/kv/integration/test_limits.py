"""Defaults, limits and failure rules of a cluster, with real managers and a real etcd."""

import contextlib
import os
import re
import subprocess
from pathlib import Path

import pytest
from kvharness import hashes, manager_binary, payload, request, wait_for
from kvpeers import (
    KIB,
    LONG_LEASE,
    MIB,
    PATIENT,
    Code,
    Requester,
    assert_readable,
    join,
    new_chain,
    read_new_chain,
    restored,
    wait_idle,
    wait_members,
    wait_readable,
)
from kvssd import empty_pool, ssd, tiers

RECORDS = "orbitkv_transfer_completion_outstanding"
WINDOWS = "orbitkv_transfer_windows_opened_total"


def model(manager, block_bytes=KIB):
    return manager.connect().namespace("model", block_bytes)


def members(kv, etcd, names, catalog_nodes, *flags):
    return join(kv, etcd, names, catalog_nodes, *PATIENT, *flags)


def test_the_default_lease_and_catalog_budget(kv):
    etcd = kv.etcd()
    joining = [f"--etcd-endpoints={etcd.endpoint}", "--node-id=a", "--catalog-nodes=a,b"]
    manager = kv.manager(*joining, "--cluster-name=inference")
    entries = etcd.entries("/orbitkv/v1/inference/")
    leased = {key.split("/", 4)[4]: "lease" in entry for key, entry in entries.items()}
    assert leased == {"epochs/a": False, "format": False, "members/a": True, "placement": False}
    lease = entries["/orbitkv/v1/inference/members/a"]["lease"]
    assert etcd.call("lease/timetolive", ID=lease)["grantedTTL"] == "30"
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    most = max(256 * MIB, (memory - 64 * MIB) // 8)  # A cgroup can make it less.
    assert 256 * MIB - 16 < manager.metric("orbitkv_catalog_budget_bytes") <= most


@pytest.mark.parametrize(
    ("flag", "default"), [("inventory-journal-bytes", "16mb"), ("http-addr", '":9091"')]
)
def test_other_defaults(flag, default):
    text = subprocess.check_output([manager_binary(), "--help"], text=True)
    assert default in re.search(rf"^ *--{flag} .*?^ *--", text, re.M | re.S)[0]


def test_the_help_describes_a_cluster_with_two_flags():
    """test_routine.py starts such a cluster, and finds these defaults."""
    text = " ".join(subprocess.check_output([manager_binary(), "--help"], text=True).split())
    assert "(default auto, or fixed with --catalog-nodes; ORBITKV_CATALOG_PLACEMENT)" in text
    assert "(default 2 with automatic placement, otherwise 1; ORBITKV_CATALOG_REPLICAS)" in text
    assert re.findall(r"--\S+", text.rpartition("$")[2]) == ["--pool-size", "--etcd-endpoints"]


def test_the_help_begins_with_the_flags_of_its_examples():
    text = subprocess.check_output([manager_binary(), "--help"], text=True)
    _, _, first, *_, examples = text.split("\n\n")
    assert set(re.findall(r"--\S+", examples)) < set(re.findall(r"^  (--\S+)", first, re.M))


def test_peers_may_pin_half_of_the_pool(kv):
    kv.use("shm")
    etcd = kv.etcd()
    a, _ = members(kv, etcd, "ab", ["a"], "--pool-size=8mb")
    keys = hashes(6)
    for key in keys:  # One at a time, so that their sequences are in order.
        assert model(a, MIB).save([key], bytes(MIB)) == 1
    peer = Requester(kv, etcd, a)
    assert a.metric("orbitkv_pool_pinned_bytes") == 0, "a window pins nothing"
    assert peer.authorize(peer.ticket(0, 1), keys[:1], MIB).blocks == 1
    assert peer.authorize(peer.ticket(1, 1), keys, MIB).blocks == 3, "each grant counts in full"
    assert peer.authorize(peer.ticket(2, 1), keys, MIB).deferred


def test_etcd_sees_no_block_and_no_lookup(kv):
    etcd = kv.etcd()
    a, b = members(kv, etcd, "ab", ["a", "b"])

    def calls():
        text = request(etcd.host, etcd.port, "GET", "/metrics")[1]
        counts = re.findall(r'^grpc_server_started_total\{.*"etcdserverpb.KV".* (\d+)$', text, re.M)
        return sum(map(int, counts))

    before = calls()
    read_new_chain(a, b, 300)
    assert restored(model(b), hashes(4, "absent")) == b""
    assert calls() == before > 0


def test_a_fenced_manager_keeps_its_ssd_and_a_new_cluster_name_replaces_the_placement(kv, disk):
    etcd = kv.etcd()
    (old,) = members(kv, etcd, "a", ["a"], *ssd(disk))
    etcd.call("kv/put", key=b"/orbitkv/v1/orbitkv/placement", value=b'{"version":1,"nodes":["b"]}')
    wait_for(lambda: "fenced" in old.get("/ready")[1], "the fence")
    keys, data = hashes(4), payload(4 * KIB)
    assert model(old).save(keys, data) == 4
    empty_pool(old)
    assert restored(model(old), keys) == data
    assert tiers(old)["ssd"] == 4

    a, b = members(kv, etcd, "ab", ["a", "b"], "--cluster-name=second")
    read_new_chain(a, b)
    assert restored(model(b), keys) == b""
    assert not old.is_ready()


@pytest.mark.parametrize("fault", ["absent", "stopped"])
def test_cached_candidates_need_no_catalog_host(kv, fault):
    kv.control_clock()
    host, owner, reader = members(kv, kv.etcd(), ["host", "owner", "reader"], ["host"])
    blocks = model(reader)
    (keys, data), (cold, _) = new_chain(owner), new_chain(owner)
    with kv.clock.slowed(10):  # Candidates are cached for 5 s.
        assert blocks.lookup(keys) == len(keys)
        host.stop() if fault == "absent" else host.pause()
        assert restored(blocks, keys) == data
    if fault == "absent":
        assert restored(blocks, cold) == b""
        host.start()
    else:
        host.resume()
    wait_members(host, owner)
    owner.sync()


def test_a_repaired_catalog_does_not_bring_back_lost_blocks(kv):
    etcd = kv.etcd()
    lost = kv.member(etcd, "lost", ["host"], LONG_LEASE, "--drain-timeout-secs=0")
    host, kept, reader = members(kv, etcd, ["host", "kept", "reader"], ["host"])
    wait_members(host, lost)
    (keys, data), (gone, _) = new_chain(kept), new_chain(lost)
    assert host.stop() == lost.stop() == 0
    host.start()
    wait_members(host, kept, reader, lost.start())
    lost.sync()
    kept.sync()
    assert restored(model(reader), keys) == data
    assert (model(reader).lookup(gone), restored(model(reader), gone)) == (0, b"")


def connections(process, port):
    """The inodes of the process's TCP connections to this port, without half-closed pings."""
    files = set()
    for link in Path(f"/proc/{process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            files.add(link.readlink().name)
    rows = map(str.split, Path(f"/proc/{process.pid}/net/tcp").read_text().splitlines()[1:])
    rows = (r for r in rows if r[3] == "01")
    return {r[9] for r in rows if r[2].endswith(f":{port:04X}") and f"socket:[{r[9]}]" in files}


def test_lookups_share_one_channel_and_each_shard_has_gauges(kv):
    host, owner, reader = members(kv, kv.etcd(), ["host", "owner", "reader"], ["host"])
    blocks, seen = model(reader), set()
    for _ in range(5):
        keys, _data = new_chain(owner, 300)
        assert blocks.lookup(keys) == len(keys)
        seen |= connections(reader, host.grpc_port)
    assert len(seen) == 1
    for gauge in ("metadata_bytes", "store_entries", "block_owners"):
        assert all(host.metric(f"orbitkv_catalog_{gauge}", shard=shard) for shard in range(16))


def test_a_snapshot_that_cannot_commit_shows_in_the_counters(kv):
    etcd = kv.etcd()
    (host,) = members(kv, etcd, ["host"], ["host"])
    host.pause()
    (owner,) = members(kv, etcd, ["owner"], ["host"])
    model(owner).save(hashes(4), bytes(4 * KIB))
    wait_for(lambda: owner.metric("orbitkv_inventory_snapshots_started_total"), "a snapshot")
    assert owner.metric("orbitkv_inventory_snapshots_completed_total") == 0
    host.resume()
    wait_for(lambda: owner.metric("orbitkv_inventory_snapshots_completed_total"), "its commit")


def query_together(requester, source, count):
    """Stops the source, and starts queries for different blocks of it, whose fetches overlap."""
    blocks, keys = model(requester), new_chain(source, count)[0]
    assert blocks.lookup(keys) == count
    source.pause()
    requester.pause()
    queries = [blocks.start_query([key]) for key in keys]
    requester.resume()
    return queries


def test_fetches_reserve_their_tickets_and_then_share_one_window(kv):
    b, a = members(kv, kv.etcd(), "ba", ["b"])
    queries = query_together(b, a, 70)
    b.wait_metric("orbitkv_transfer_ticket_waits_total", 70 - 64)
    a.resume()
    assert [query.wait() for query in queries] == [1] * 70
    for query in queries:
        query.close()
    assert a.metric(WINDOWS) == 1
    wait_idle(a, b)


def test_a_source_with_64_open_tickets_holds_up_nobody_else(kv):
    kv.control_clock()
    b, a, c = join(kv, kv.etcd(), "bac", ["b"], LONG_LEASE)
    blocks = model(b)
    wait_readable(a, b)  # It opens the window.
    wait_idle(a, b)
    granted = a.metric("orbitkv_transfer_grants_total")
    assert [query.wait() for query in query_together(b, a, 70)] == [0] * 70
    wait_for(lambda: b.metric("orbitkv_transfer_completion_retries_total") >= 64, "the retries")
    assert_readable(c, b, *new_chain(c))
    keys, data = hashes(4), payload(4 * KIB)
    assert blocks.save(keys, data) == 4 and restored(blocks, keys) == data
    b.wait_metric(RECORDS, 64)
    a.resume()
    wait_idle(a, b)
    assert a.metric("orbitkv_transfer_grants_total") <= granted + 64


def test_the_next_fetches_of_a_long_prefix_start_early(kv):
    b, a = members(kv, kv.etcd(), "ba", ["b"])
    blocks = model(b)
    keys, data = new_chain(a, 3 * 128)
    assert blocks.lookup(keys) == len(keys)
    a.pause()
    with blocks.start_query(keys) as query:
        b.wait_metric(RECORDS, 3)
        a.resume()
        assert query.wait() == len(keys)
    assert restored(blocks, keys) == data
    wait_idle(a, b)


@pytest.mark.long
def test_an_evicted_window_is_refused_and_then_replaced(kv):
    kv.use("tcp")
    etcd = kv.etcd()
    a, b = members(kv, etcd, "ab", ["a"])
    blocks, (keys, data) = model(b), new_chain(a)
    assert restored(blocks, keys) == data
    wait_idle(a, b)
    peer = Requester(kv, etcd, a)
    assert all(peer.try_open() for _ in range(1024))
    assert peer.authorize(peer.ticket(0, 1), keys, KIB) == Code.NOT_FOUND
    opened = a.metric(WINDOWS)
    for _ in range(2):
        read_new_chain(a, b)
    assert a.metric(WINDOWS) == opened + 1
    assert b.metric("orbitkv_remote_misses_total", reason="stale") == 0
