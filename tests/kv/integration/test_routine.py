"""Routine operations without an operator: hosts come and go, and disks and memory have limits."""

import os
import shutil
import socket
import time
from pathlib import Path

import pytest
from kvharness import wait_for
from kvpeers import KIB, MIB, PATIENT, new_chain, restored
from kvplacement import placement_of, wait_settled
from kvssd import ssd, wait_idle
from privileges import private_mounts
from test_cli import problems, run

AUTO = "--catalog-placement=auto"
ONE_REPLICA = "--catalog-replicas=1"
PLACEMENT_LOG = "using the catalog placement stored in etcd"


def join(kv, etcd, node_ids, hosts, *flags):
    return [kv.member(etcd, node_id, hosts, *PATIENT, *flags) for node_id in node_ids]


def hosts_of(manager):
    current = placement_of(manager)["current"]
    return "".join(node["node_id"] for node in current["nodes"]), current["replicas"]


def wait_hosts(managers, hosts, replicas=1):
    wait_for(lambda: hosts_of(managers[0]) == (hosts, replicas), f"the catalog on {hosts}")
    wait_settled(managers)


def read(manager, keys):
    return restored(manager.connect().namespace("model", KIB), keys)


def test_the_catalog_follows_drains_and_needs_no_named_node(kv):
    etcd = kv.etcd()
    a, b = join(kv, etcd, "ab", "", AUTO)
    wait_hosts([a, b], "ab", 2)
    (c,) = join(kv, etcd, "c", "", AUTO)
    wait_settled([a, b, c])
    keys, data = new_chain(b)
    for drained, rest in (a, ("bc", 2)), (b, ("c", 1)):
        assert run(drained, "drain").returncode == 0
        assert hosts_of(drained) == rest
    assert "'a' is drained" in run(c, "placement", "set", "a").stderr
    assert b.stop() == 0
    assert a.post("/drain/cancel")[0] == 200
    wait_hosts([a, c], "ac", 2)
    assert read(a, keys) == data


@pytest.mark.parametrize(
    ("listed", "founder", "replicas"), [("ab", [], 2), ("a", [], 2), ("ab", [ONE_REPLICA], 1)]
)
def test_only_a_new_cluster_gets_two_replicas(kv, listed, founder, replicas):
    etcd = kv.etcd()
    (a,) = join(kv, etcd, "a", listed, AUTO, *founder)
    (b,) = join(kv, etcd, "b", listed, AUTO)
    wait_hosts([a, b], "ab", replicas)
    assert b.stop() == 0
    wait_hosts([a, b.start()], "ab", replicas)
    assert "placement differs" not in b.log()


@pytest.mark.parametrize("listed", ["ab", "a"])
def test_a_fixed_manager_joins_a_new_automatic_cluster_with_the_same_list(kv, listed):
    etcd = kv.etcd()
    (a,) = join(kv, etcd, "a", listed, AUTO)
    (b,) = join(kv, etcd, "b", listed)
    wait_hosts([a, b], "ab", 2)
    keys, data = new_chain(b)
    assert read(a, keys) == data


def test_a_host_that_never_comes_is_replaced_and_another_list_is_a_warning(kv):
    etcd = kv.etcd()
    (a,) = join(kv, etcd, "a", ["typo"], AUTO, ONE_REPLICA)
    (b,) = join(kv, etcd, "b", "b", AUTO, "--catalog-failover-secs=1")
    assert "placement differs" in b.log()
    a.wait_metric("orbitkv_placement_generation", 2)
    wait_settled([a, b])
    keys, data = new_chain(a)
    assert read(b, keys) == data


def test_two_flags_start_a_cluster(kv):
    endpoint = f"--etcd-endpoints={kv.etcd().endpoint}"
    first, second = kv.manager(endpoint, *PATIENT), kv.manager(endpoint, "--node-id=_b", *PATIENT)
    wait_hosts([first, second], "".join(sorted([socket.gethostname(), "_b"])), 2)
    keys, data = new_chain(first)
    assert read(second, keys) == data
    assert PLACEMENT_LOG in first.log()  # Its placement has grown from one node to two.
    assert "--catalog-nodes" not in first.log() + second.log()


def test_the_log_says_when_etcd_overrides_the_listed_catalog_nodes(kv):
    (c,) = join(kv, kv.etcd(), "c", "ab", AUTO, "--catalog-failover-secs=1")
    wait_hosts([c], "c")
    assert f"{PLACEMENT_LOG}, which overrides --catalog-nodes" in c.log()


def test_status_fails_until_a_listed_catalog_node_has_ever_joined(kv):
    etcd = kv.etcd()
    (c,) = join(kv, etcd, "c", "ab", AUTO, "--catalog-failover-secs=1")
    wait_hosts([c], "c")
    cause = "none of the listed catalog nodes (a, b) has ever joined the cluster 'orbitkv'"
    done = run(c, "status")
    assert done.returncode == 1 and cause in done.stdout and cause in problems(c)["catalog"]

    (b,) = join(kv, etcd, "b", "ab", AUTO)
    wait_hosts([b, c], "bc", 2)
    assert b.stop() == 0
    (d,) = join(kv, etcd, "d", "ab", AUTO)  # It has never seen b.
    wait_hosts([c, d], "cd", 2)
    assert run(d, "status").returncode == 0


@pytest.mark.parametrize("pooling", ["on", "off"])
def test_catalog_nodes_that_stop_together_cost_no_remote_hit(kv, pooling):
    a, b, c, d = join(kv, kv.etcd(), "abcd", "ab", AUTO, f"--pooling={pooling}")
    wait_settled([a, b, c, d])
    keys, data = new_chain(c)
    a.process.terminate()
    assert b.stop() == 0 and a.wait() == 0
    d.wait_metric("orbitkv_membership_members", 2)
    assert hosts_of(d) == ("cd", 2) and read(d, keys) == data


@pytest.mark.long
def test_a_restart_without_a_drain_moves_nothing_and_a_host_that_stays_away_is_replaced(kv):
    a, b, c = join(kv, kv.etcd(), "abc", "a", AUTO, ONE_REPLICA, "--drain-timeout-secs=0")
    wait_settled([a, b, c])
    keys, data = new_chain(b)
    assert a.stop() == 0
    wait_settled([a.start(), b, c])
    assert placement_of(b)["generation"] == 0
    stopped_s = time.monotonic()
    assert a.stop() == 0
    c.wait_metric("orbitkv_placement_generation", 2)
    assert time.monotonic() - stopped_s > 30  # The default of --catalog-failover-secs.
    assert read(c, keys) == data


def test_a_drain_with_a_fixed_placement_names_the_command(kv):
    a, b = join(kv, kv.etcd(), "ab", "ab", "--catalog-replicas=2")
    wait_settled([a, b])
    done = run(a, "drain")
    command = done.stderr.split("`")[1]
    assert done.returncode == 0 and command in a.log() and hosts_of(b) == ("ab", 2)
    assert run(a, *command.split()[1:]).returncode == 0
    assert hosts_of(a) == ("b", 1)


def test_a_stopping_manager_serves_its_engines_and_then_hands_over_what_they_held(kv):
    a, b = join(kv, kv.etcd(), "ab", "b")
    wait_settled([a, b])
    blocks = a.connect().namespace("model", KIB)
    idle, leased, retained = (new_chain(a) for _ in range(3))
    assert blocks.retain("chat", retained[0], ttl=600) == len(retained[0])
    with blocks.start_query(leased[0]) as query:
        assert query.wait() == len(leased[0])
        b.pause()  # The drain lasts until it resumes.
        a.process.terminate()
        wait_for(lambda: "shutting down" in a.get("/ready")[1], "the stop to begin")
        assert restored(blocks, idle[0]) == idle[1]
        late = [b"late"], bytes(KIB)
        assert blocks.save(*late) == 1
        b.resume()
        assert a.wait() == 0
    for keys, data in idle, leased, retained, late:
        assert read(b, keys) == data


def test_the_ssd_tier_keeps_a_part_of_its_disk_free_and_gives_way_to_other_files(kv, disk):
    disk.mkdir()
    script = 'mount -t tmpfs -o size=16m ssd "$0" && exec "$@"'
    wrap = [*private_mounts(), "sh", "-c", script, disk]
    manager = kv.manager(*ssd(disk), "--ssd-min-free-percent=50", wrap=wrap)
    mounted = Path(f"/proc/{manager.pid}/root{disk}")
    for _ in range(16):
        new_chain(manager, 16, 64 * KIB)
        wait_idle(manager)
    assert 8 * MIB <= shutil.disk_usage(mounted).free < 11 * MIB
    (mounted / "image").write_bytes(bytes(4 * MIB))
    wait_for(lambda: shutil.disk_usage(mounted).free >= 8 * MIB, "the cache to shrink")
    assert manager.metric("orbitkv_ssd_resident_blocks") > 0


def test_sizes_that_cannot_fit_the_memory_are_a_warning(kv):
    etcd = kv.etcd()
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    assert "memory limit" not in kv.member(etcd, "a", "a").log()
    assert "memory limit" in kv.member(etcd, "b", "a", f"--catalog-budget={memory}").log()
