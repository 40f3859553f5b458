"""Graceful shutdowns on a slow or faulty network."""

import re

import pytest
from kvharness import hashes, wait_for
from kvhosts import Lan, limit
from kvssd import ssd
from test_pooling import CHAIN, FULL, LENGTH, RECEIVED, connect, missing, restores, save, write

pytestmark = pytest.mark.needs("network")
FLAGS = ["--peer-stall-ms=20000", "--peer-retry-ms=60000", "--peer-progress-timeout-ms=120000"]
OLDER = 2 * FULL  # chains


def leaving_and_staying(kv, timeout_s):
    """The first has a pool of recent chains, and OLDER ones on its SSD. Its peer has room."""
    b, a = Lan(kv, "ba", *FLAGS, "--pool-size=32mb").managers
    assert a.stop() == 0
    a.command[a.command.index("--pool-size=32mb")] = "--pool-size=4mb"
    a.command += [*ssd(kv.directory / "ssd"), f"--drain-timeout-secs={timeout_s}"]
    with a.place.entered():
        a.start()
    connect(a, b)
    write(a, range(FULL + OLDER))
    return a, b


def hold_a_new_chain(manager):
    save(manager, ["held"])
    lease = manager.blocks.start_query(hashes(LENGTH, "held"))
    assert lease.wait() == LENGTH
    return lease


def last_state(manager):
    return re.findall(r"handing last copies to peers state=(\w+)", manager.log())[-1]


def reject(host, port):
    host.run("nft add table ip faults")
    host.run("nft add chain ip faults in { type filter hook input priority 0 ; }")
    host.run(f"nft add rule ip faults in tcp dport {port} reject with tcp reset")


def test_engines_are_served_while_older_blocks_move_and_what_they_hold_moves_last(kv):
    a, b = leaving_and_staying(kv, 600)
    with hold_a_new_chain(a):
        limit(a.place, 40, burst="32k")
        a.process.terminate()
        wait_for(lambda: b.metric(RECEIVED) > (FULL + 2) * CHAIN, "older blocks to move")
        limit(a.place, 1, burst="32k")  # The rest would take a minute.
        assert restores(a, "held") and restores(a, 0)
        limit(a.place, 10000)
        assert a.wait() == 0
    assert last_state(a) == "done"
    assert missing(b, ["held", *range(FULL + OLDER)]) == []


@pytest.mark.long
def test_what_engines_hold_moves_although_older_blocks_need_more_than_the_timeout(kv):
    a, b = leaving_and_staying(kv, 12)
    with hold_a_new_chain(a):
        limit(a.place, 6, burst="32k")  # All of it would take 17 s.
        a.process.terminate()
        assert a.wait() == 0
    assert last_state(a) == "timed_out"
    assert missing(b, ["held", 0]) == [0]


@pytest.mark.parametrize("port", ["calls", "transfers"])
def test_a_stop_outlasts_errors_of_its_only_peer(kv, port):
    kv.control_clock()
    b, a = Lan(kv, "ba", *FLAGS, "--transfer-port=7001", "--drain-timeout-secs=600").managers
    connect(a, b)
    save(a, range(8))
    faulty = b.place if port == "calls" else a.place
    reject(faulty, b.grpc_port if port == "calls" else 7001)
    with kv.clock.slowed(10):
        a.process.terminate()
        wait_for(lambda: a.metric("orbitkv_pooling_failures_total") >= 4, "a retry after a pause")
        faulty.run("nft delete table ip faults")
    assert a.wait() == 0 and last_state(a) == "done"
    assert b.metric(RECEIVED) == 8 * CHAIN


@pytest.mark.long
@pytest.mark.parametrize("etcd", ["stays", "goes"])
def test_a_stop_gives_up_on_a_dead_peer_long_before_its_timeout(kv, etcd):
    server = kv.etcd()
    flags = [*FLAGS, "--drain-timeout-secs=600", "--membership-ttl-secs=600"]
    a, b = kv.cluster("a", "b", etcd=server, flags=flags)
    connect(a, b)
    save(a, range(8))
    b.kill()
    a.process.terminate()
    if etcd == "goes":
        wait_for(lambda: a.metric("orbitkv_pooling_failures_total") >= 3, "its offers to fail")
        server.kill()
    assert a.wait() == 0 and last_state(a) == "no_peer"


def test_a_cluster_that_stops_as_a_whole_does_not_wait_for_its_timeout(kv):
    managers = kv.cluster("a", "b", "c", flags=[*FLAGS, "--drain-timeout-secs=600"])
    connect(*managers)
    for number, manager in enumerate(managers):
        save(manager, [number])
    for manager in managers:
        manager.process.terminate()
    assert [manager.wait() for manager in managers] == [0, 0, 0]


def test_a_stop_ends_the_calls_that_a_silent_peer_has_not_answered(kv):
    """A new member greets each peer, and nothing waits for the answer."""
    etcd, flags = kv.etcd(), ["--drain-timeout-secs=0"]
    catalog = kv.member(etcd, "a", "a", *flags)
    frozen = kv.member(etcd, "b", "a", *flags)
    catalog.wait_metric("orbitkv_membership_members", 2)
    frozen.pause()
    kv.callback(frozen.resume)
    assert kv.member(etcd, "c", "a", *flags).stop() == 0
