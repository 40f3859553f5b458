"""A manager whose container may end: it saves its blocks and leaves etcd, but keeps its pool."""

import signal
import threading
import time

import pytest
from kvharness import wait_for
from kvpeers import PATIENT, join, restored, wait_members
from kvshared import Node, shared, wait_written
from kvssd import Faults, build_fault_library, empty_pool, ssd
from test_deletion import ON_SSD, Prompt, WallClock, interleave

from orbitkv import Keys
from orbitkv.cli import _local

MEMBERS = "orbitkv_membership_members"


def blocks_of(manager, identity="model"):
    return manager.connect().namespace(identity, 4)


def stand_by(manager, disconnect=True):
    while disconnect and manager.clients:
        manager.clients.pop().close()
    before = _local.ask(manager.socket).facts["standbys"]
    manager.process.send_signal(signal.SIGUSR2)
    wait_for(lambda: _local.ask(manager.socket).facts["standbys"] > before, "the standby")


def pair(kv):
    return join(kv, kv.etcd(), ["a", "b"], ["a", "b"], "--catalog-placement=auto", *PATIENT)


def test_it_keeps_its_pool_but_no_block_that_was_dropped_meanwhile(kv):
    a, b = pair(kv)
    for identity in ("model", "dropped"):
        assert blocks_of(a, identity).save([b"key"], b"data") == 1
    stand_by(a)
    b.wait_metric(MEMBERS, 1)
    assert restored(blocks_of(b), [b"key"]) == b"data"
    blocks_of(b, "dropped").drop()
    assert a.metric("orbitkv_cache_resident_blocks") == 2
    assert blocks_of(a, "dropped").lookup([b"key"]) == 0
    wait_members(a, b)
    assert a.metric("orbitkv_cache_resident_blocks") == 1
    assert restored(blocks_of(a), [b"key"]) == b"data"
    assert a.metric("orbitkv_pooling_draining") == 0


@pytest.mark.long
def test_it_keeps_a_full_pool_beside_a_peer_that_is_full_too(kv):
    a, b = join(kv, kv.etcd(), "ab", "ab", "--catalog-placement=auto", "--pool-size=4mb")
    for seed in range(48):  # three times each pool
        for manager in (a, b):
            Prompt(manager.node_id, seed, 32).save(manager)
    latest = [Prompt("a", seed, 32) for seed in range(44, 48)]
    stand_by(a)
    assert a.metric("orbitkv_pool_used_bytes") > 3 << 20
    assert b.stop() == 0
    a.connect()
    wait_members(a)
    assert all(prompt.is_served(a) for prompt in latest)


@pytest.mark.long
def test_it_serves_no_block_until_it_has_read_the_drops_again(kv):
    etcd = kv.etcd()
    manager = kv.member(etcd, "a", ["a"])
    assert blocks_of(manager).save([b"key"], b"data") == 1
    stand_by(manager)
    etcd.pause()
    blocks = blocks_of(manager)
    assert (blocks.lookup([b"key"]), blocks.restore([b"key"], bytearray(4))) == (0, 0)
    assert blocks.save([b"new"], b"more") == 1
    etcd.resume()
    wait_members(manager)
    assert restored(blocks, [b"key"]) + restored(blocks, [b"new"]) == b"datamore"


@pytest.mark.long
@pytest.mark.parametrize("tier", ["pool", "ssd", "shared"])
def test_without_etcd_it_serves_what_has_been_saved_since(kv, disk, tier):
    etcd, keys = kv.etcd(), [b"first", b"second"]
    flags = ssd(disk) if tier == "ssd" else []
    if tier == "shared":
        flags = shared(Node(kv, "ocache").start())
    manager = kv.member(etcd, "a", ["a"], *flags)
    assert blocks_of(manager).save([*keys, b"third"], b"old1old2old3") == 3
    if tier == "shared":
        wait_written(manager)
    if tier != "pool":
        empty_pool(manager)
    stand_by(manager)
    etcd.pause()
    cache = manager.connect()
    blocks = cache.namespace("model", 4)
    assert blocks.save([b"other"], b"more") == 1
    assert restored(blocks, [b"other"]) == b"more"
    assert blocks.restore(keys, bytearray(8)) == 0
    assert blocks.save(keys[:1], b"new1") == 1
    assert restored(blocks, keys[:1]) == b"new1"
    with cache.start_find([Keys(blocks, keys[1:])]) as find:
        assert not find.wait()
    assert blocks.save(keys, b"new1new2") == 2
    if tier == "ssd":
        empty_pool(manager)
    assert restored(blocks, keys) == b"new1new2"
    assert blocks.lookup([b"third"]) == 0
    etcd.resume()
    wait_members(manager)
    wait_for(lambda: blocks.lookup([*keys, b"third"]) == 3, "the drops to be read")
    assert restored(blocks, [*keys, b"third"]) == b"new1new2old3"


@pytest.mark.long
def test_it_returns_by_itself_and_serves_a_client_that_stays_connected(kv):
    a, b = pair(kv)
    stand_by(a)
    wait_members(a, b)
    blocks = blocks_of(a)
    assert blocks.save([b"key"], b"data") == 1
    stand_by(a, disconnect=False)
    a.wait_metric("orbitkv_membership_epoch", 3)  # It has left again, and returned.
    wait_members(a, b)
    assert restored(blocks, [b"key"]) == b"data"
    stand_by(a)
    a.kill()
    assert b.post("/cache/drop?namespace=all")[0] == 200
    assert restored(blocks_of(b), [b"key"]) == b""


@pytest.mark.long
def test_a_client_that_stays_connected_gets_no_block_that_was_dropped_after_the_goodbye(kv):
    a, b = pair(kv)
    blocks = blocks_of(a)
    assert blocks.save([b"key"], b"data") == 1
    stand_by(a, disconnect=False)
    assert b.post("/cache/drop?namespace=all")[0] == 200
    assert blocks.lookup([b"key"]) == 0


@pytest.mark.long
def test_a_client_that_stays_connected_does_not_time_out_if_etcd_fails(kv):
    etcd = kv.etcd()
    manager = kv.member(etcd, "a", ["a"], "--drain-timeout-secs=0", *PATIENT)
    blocks = manager.connect(timeout=2).namespace("model", 4)  # the default
    manager.process.send_signal(signal.SIGUSR2)
    etcd.pause()
    wait_for(lambda: _local.ask(manager.socket).facts["on_standby"], "the goodbye")
    assert blocks.save([b"key"], b"data") == 1
    assert restored(blocks, [b"key"]) == b"data"
    etcd.resume()


@pytest.mark.long
def test_it_says_goodbye_after_a_worker_that_is_slow_to_exit(kv):
    a, b = pair(kv)
    worker = a.connect()
    # As a killed process with much pinned memory, whose connection outlasts its parent.
    exiting = threading.Timer(2.5, worker.close)
    exiting.start()
    stand_by(a, disconnect=False)
    exiting.join()
    assert _local.ask(a.socket).facts["on_standby"]
    b.wait_metric(MEMBERS, 1)


def test_retained_blocks_migrate_and_stay_retained(kv):
    a, b = pair(kv)
    keys, retained = [b"first", b"second"], "orbitkv_pool_retained_bytes"
    blocks = blocks_of(a)
    assert blocks.save(keys, b"datamore") == blocks.retain("chat", keys) == 2
    before = a.metric(retained)
    stand_by(a)
    assert b.metric("orbitkv_cache_resident_blocks") == 2
    assert (a.metric("orbitkv_retentions"), a.metric(retained)) == (1, before)
    assert a.connect().release("chat") == 2
    assert a.metric(retained) == 0


def test_its_ssd_is_flushed(kv, disk):
    manager, keys = kv.manager(*ssd(disk)), [b"%d" % i for i in range(2000)]
    assert blocks_of(manager).save(keys, 2000 * b"data") == 2000
    stand_by(manager)
    manager.kill()
    assert manager.start().metric("orbitkv_ssd_resident_blocks") == 2000


def test_a_slow_disk_finishes_its_erasure_and_records_the_last_uses(kv, disk):
    clock = WallClock(kv)
    faults = Faults(build_fault_library(kv.directory), kv.directory / "faults")
    env = clock.env | faults.env
    env["LD_PRELOAD"] = f"{clock.env['LD_PRELOAD']} {faults.env['LD_PRELOAD']}"
    manager = kv.manager(*ssd(disk), "--max-age=160h", env=env)
    used, dropped = Prompt("used", 0, 16), Prompt("dropped", 0, 16)
    interleave(manager, used, dropped)
    faults.on("slow_holes")
    clock.set_hour(5)  # Uses are otherwise recorded only every 10 hours.
    dropped.of(manager).drop()
    assert used.is_served(manager)
    stand_by(manager)
    manager.kill()
    assert dropped.traces(disk) == 0
    clock.set_hour(162)
    assert manager.start().metric(ON_SSD) == 16


@pytest.mark.long
def test_a_silent_peer_does_not_hold_it_for_the_drains_timeout(kv):
    flags = ["--catalog-placement=auto", "--membership-ttl-secs=30"]
    a, b = join(kv, kv.etcd(), ["a", "b"], ["a", "b"], *flags)
    assert blocks_of(a).save([b"key"], b"data") == 1
    b.pause()
    began_s = time.monotonic()
    stand_by(a)
    took_s = time.monotonic() - began_s
    b.resume()
    assert took_s < 15, "the timeout is 20 s"
