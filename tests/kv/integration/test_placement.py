"""Catalog replicas and online changes of the placement, with real managers and a real etcd."""

import json
import subprocess

import pytest
from kvharness import DEADLINE_S, hashes, wait_for
from kvpeers import NO_STALLS
from kvplacement import ColdLookups, placement_of, set_placement, wait_settled
from test_cli import run

LONG_LEASE = "--membership-ttl-secs=600"
KEY = "/orbitkv/v1/orbitkv/placement"
COPIES = "orbitkv_catalog_block_owners"


def join(kv, etcd, node_ids, hosts, *flags):
    managers = [
        kv.member(etcd, node_id, hosts, LONG_LEASE, NO_STALLS, *flags) for node_id in node_ids
    ]
    wait_settled(managers)
    return managers


@pytest.mark.parametrize("fault", ["kill", pytest.param("pause", marks=pytest.mark.long)])
def test_lookups_survive_the_loss_of_the_host_that_they_use(kv, fault):
    kv.control_clock()
    a, b, owner, reader = join(
        kv, kv.etcd(), ["a", "b", "owner", "reader"], "ab", "--catalog-replicas=2"
    )
    lookups = ColdLookups(owner, reader)
    for host in (a, b):
        host.wait_metric(COPIES, lookups.blocks)
    with kv.clock.slowed():  # After 50 ms, a lookup would also go to the other host.
        lookups.expect_hits(3)
    victim = max((a, b), key=lambda host: host.metrics().get(ColdLookups.SERVED, 0))

    getattr(victim, fault)()
    lookups.expect_hits(10)
    if fault == "pause":
        assert reader.metric("orbitkv_catalog_failovers_total") > 0
    reader.wait_metric("orbitkv_catalog_replicas_available", 1)
    ColdLookups(owner, reader).expect_hits(3)  # A sync needs only the remaining replica.
    if fault == "pause":
        victim.resume()
        victim.wait_metric(COPIES, 2 * lookups.blocks)
        reader.wait_metric("orbitkv_catalog_replicas_available", 2)


def test_a_change_moves_the_catalog_without_a_miss_or_a_new_registration(kv):
    etcd = kv.etcd()
    a, b, c, owner, reader = managers = join(kv, etcd, ["a", "b", "c", "owner", "reader"], "a")
    lookups = ColdLookups(owner, reader)

    c.pause()  # The change cannot finish without it.
    assert run(a, "placement", "set", "b,c", "--replicas=2", "--timeout=0").returncode == 0
    b.wait_metric("orbitkv_placement_changing", 1)
    lookups.expect_hits(5)
    assert "NEXT CATALOG NODE" in run(b, "placement", "show").stdout
    late = run(a, "placement", "set", "b", "c", "--replicas=2", "--timeout=0.2")
    assert late.returncode == 1 and "still in progress" in late.stderr
    c.resume()
    wait_for(lambda: lookups.expect_hits(1) or placement_of(reader)["next"] is None, "the switch")
    lookups.expect_hits(5)

    wait_settled(managers)
    assert b.metric(COPIES) == c.metric(COPIES) == lookups.blocks
    a.wait_metric("orbitkv_catalog_metadata_bytes", 0)
    assert all(m.metric("orbitkv_membership_registrations_total") == 1 for m in managers)
    status = json.loads(run(a, "status", "--json").stdout)
    assert status["catalog_nodes"] == {"b": list(range(16)), "c": list(range(16))}

    assert a.stop() == 0
    a.start()  # Its flags still name the old host.
    again = ColdLookups(owner, a)
    for host in (b, c):
        host.wait_metric(COPIES, 2 * again.blocks)
    again.expect_hits(3)


def test_a_lost_host_is_replaced_and_a_change_can_be_cancelled(kv):
    a, b, owner, reader = join(kv, kv.etcd(), ["a", "b", "owner", "reader"], "a")
    lookups = ColdLookups(owner, reader)
    b.pause()
    assert run(reader, "placement", "set", "b", "--timeout=0").returncode == 0
    cancelled = json.loads(run(reader, "placement", "set", "a", "--json").stdout)
    assert (cancelled["generation"], cancelled["next"]) == (2, None)
    b.resume()

    assert a.stop() == 0
    set_placement(reader, "b")
    lookups.expect_hits(3)


@pytest.mark.long
def test_a_host_without_room_does_not_take_over(kv):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "a", LONG_LEASE)
    small = kv.member(etcd, "small", "a", LONG_LEASE, "--catalog-budget=16mb")
    blocks = a.connect().namespace("many", 1)
    for start in range(0, 240_000, 4000):  # 16 MiB hold 233,016 copies.
        keys = [n.to_bytes(4, "little") for n in range(start, start + 4000)]
        assert blocks.save(keys, bytes(len(keys))) == len(keys)
    wait_settled([a, small])
    assert run(a, "placement", "set", "small", "--timeout=0").returncode == 0
    wait_for(lambda: a.metric("orbitkv_inventory_missing_blocks") > 0, "the host to be full")
    assert (
        "still in progress (small is" in run(a, "placement", "set", "small", "--timeout=1").stderr
    )

    a.post("/cache/memory/cleanup")
    a.wait_metric("orbitkv_placement_generation", 2)


@pytest.mark.parametrize("tampering", ["edit", "old record"])
def test_any_other_change_fences_until_a_restart_could_join(kv, tampering):
    etcd = kv.etcd()
    a, b = join(kv, etcd, "ab", "a")
    old = etcd.entries(KEY)[KEY]["value"]
    set_placement(a, "b")
    wait_settled([a, b])
    lookups = ColdLookups(b, a)
    edited = etcd.entries(KEY)[KEY]["value"].replace(b'"generation":2', b'"generation":3')
    etcd.call("kv/put", key=KEY.encode(), value=edited if tampering == "edit" else old)
    for manager in (a, b):
        manager.wait_metric("orbitkv_membership_fences_total", 1, reason="configuration")
    assert a.connect().namespace("local", 1).save(hashes(1), b"x") == 1
    if tampering == "edit":
        assert "fenced" in run(a, "placement", "set", "a").stderr
        etcd.call("kv/deleterange", key=KEY.encode())
    for manager in (a, b):
        manager.wait_metric("orbitkv_membership_registrations_total", 2)
        manager.wait_until(manager.is_ready, "its new view")
    wait_settled([a, b])
    b.sync()
    lookups.expect_hits(3)


def test_bad_requests_name_their_cause(kv, manager):
    etcd = kv.etcd()
    (a,) = join(kv, etcd, "a", "a")
    for words, cause in [
        (["set"], "needs node ids"),
        (["set", "typo"], "'typo' is not a member"),
        (["set", "a,a"], "named twice"),
        (["set", "a/\033"], "invalid catalog node"),
        (["set", "--replicas=2"], "1 to 1 replicas"),
        (["set", *map(str, range(17))], "1 to 16 catalog nodes"),
    ]:
        done = run(a, "placement", *words)
        assert done.returncode == 1 and cause in done.stderr, done.stderr
    for query in ("", "nodes", "nodes=a%00b", "nodes=a&replicas=x", "nodes=a&other=1", "nodes=%"):
        assert a.post(f"/placement?{query}")[0] == 400
    assert "not in a cluster" in run(manager, "placement", "show").stderr
    assert manager.post("/placement?nodes=a")[0] == 409
    assert run(a, "placement", "set", "a").returncode == 0
    assert placement_of(a)["generation"] == 0


def test_a_manager_with_another_number_of_replicas_cannot_join(kv):
    etcd = kv.etcd()
    kv.member(etcd, "a", "ab", "--catalog-replicas=2")
    for replicas, cause in [(1, "orbitkv placement set"), (3, "needs at least as many")]:
        other = kv.member(etcd, "b", "ab", f"--catalog-replicas={replicas}", start=False)
        done = subprocess.run(other.command, capture_output=True, text=True, timeout=DEADLINE_S)
        assert done.returncode != 0 and cause in done.stderr
