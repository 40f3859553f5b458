"""Retentions and handoffs between the managers of a cluster."""

import json

import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import PATIENT, join, registration, restored
from kvshared import Node, shared
from test_hints import BLOCK, POOL, RETAINED, SIZE, scan

from orbitkv import Error, HandoffStep, InvalidArgumentError, Keys

EVENTS = "orbitkv_handoff_events_total"


class Engine:
    def __init__(self, manager):
        self.cache = manager.connect()
        self.blocks = self.cache.namespace("model", BLOCK)

    def start(self, step, name, keys=(), seconds=600):
        return self.cache.start_handoff(HandoffStep[step], name, [Keys(self.blocks, keys)], seconds)

    def run(self, *arguments, **options):
        with self.start(*arguments, **options) as operation:
            assert operation.wait(20) == 0

    def hand_off(self, name, count, **options):
        keys, data = hashes(count, name), payload(count * BLOCK, name)
        self.run("SAVING", name, keys, **options)
        assert self.blocks.save(keys, data) == count
        self.run("SAVED", name, **options)
        return keys, data


def seconds_left(manager):
    return {r["name"]: r["ttl_s"] for r in json.loads(manager.get("/retentions")[1])["retentions"]}


def test_prolongations_and_releases_reach_every_manager(kv):
    etcd = kv.etcd()
    a, b, c = join(kv, etcd, "abc", "a", *PATIENT)
    on_a, on_b, on_c = map(Engine, (a, b, c))
    on_a.blocks.retain("chat", hashes(4), ttl=1000)
    on_b.blocks.retain("chat", hashes(8), ttl=100)
    wait_for(lambda: seconds_left(b)["chat"] > 900, "the name's longer time")
    on_c.blocks.retain("chat", [], ttl=2000)
    wait_for(lambda: min(seconds_left(m)["chat"] for m in (a, b)) > 1900, "the prolongation")

    names = [f"{n:01024}" for n in range(200)]  # Several batches of the largest size.
    for name in [*names, "kept"]:
        on_b.blocks.retain(name, hashes(1))
    b.pause()
    etcd.call("lease/revoke", ID=registration(etcd, "b")["lease"])
    c.wait_metric("orbitkv_membership_members", 2)
    for name in [*names, "chat"]:
        assert on_c.cache.release(name) == 0
    a.wait_metric("orbitkv_retentions", 0)
    b.resume()
    wait_for(lambda: list(seconds_left(b)) == ["kept"], "the releases that it has missed")


def test_a_release_in_a_long_loop_iteration_ends_a_retain_that_preceded_it(kv):
    a, b = join(kv, kv.etcd(), "ab", "a", *PATIENT)
    on_a, on_b = Engine(a), [Engine(b) for _ in range(24)]
    keys = [b"%04x" % n for n in range(16000)]
    for engine in on_b:
        engine.blocks = engine.cache.namespace("small", 1)
        assert engine.blocks.save(keys, bytes(len(keys))) == len(keys)
    on_a.blocks.retain("kept", hashes(1))
    for name in "12345":
        b.pause()  # One iteration will serve all these connections in turn.
        operations = [e.cache.start_find([Keys(e.blocks, keys)]) for e in on_b[:-1]]
        operations.append(on_b[-1].blocks.start_query(keys[:1]))
        b.resume()
        assert operations[0].wait(20) == len(keys)
        b.pause()
        on_a.blocks.retain(name, hashes(1))
        operations.append(on_b[-1].cache.start_release(name))
        b.resume()
        for operation in operations:
            with operation:
                assert operation.wait(20) is not None
    wait_for(lambda: list(seconds_left(a)) == ["kept"], "the releases")


def test_a_handoff_needs_no_catalog_and_outlasts_the_cache_until_it_is_read(kv):
    a, b = join(kv, kv.etcd(), "ab", ["absent"], SIZE, *PATIENT)
    writer, reader = Engine(a), Engine(b)
    assert writer.cache.handoff_source() == "a"
    keys, data = writer.hand_off("h", POOL // 2)
    scan(writer.blocks)
    reader.run("AWAIT", "a/h", keys)
    assert restored(reader.blocks, keys) == data
    assert a.metric(RETAINED) == len(data)
    reader.run("END", "a/h")
    a.wait_metric(RETAINED, 0)

    for engine in writer, reader:  # These hashes take several calls.
        engine.blocks = engine.cache.namespace("small", 1)
    many = [b"%0255d" % n for n in range(600)]
    writer.run("SAVING", "h", many)
    assert writer.blocks.save(many, bytes(600)) == 600
    reader.run("AWAIT", "a/h", many)
    assert reader.blocks.lookup(many) == 600


def test_unread_handoffs_give_way_to_newer_ones_and_to_retentions_and_expire(kv):
    manager = kv.manager(SIZE)
    engine = Engine(manager)
    engine.hand_off("brief", 1, seconds=0.05)
    manager.wait_metric(EVENTS, 1, event="expired")
    chains = [engine.hand_off(str(n), POOL // 4)[0] for n in range(5)]
    engine.blocks.retain("4", hashes(POOL // 4))
    assert list(seconds_left(manager)) == ["4"]
    assert engine.cache.release("4") == POOL // 4  # The handoff of that name stays.
    scan(engine.blocks)
    assert [engine.blocks.lookup(keys) for keys in chains] == [0, 0, 0, POOL // 4, POOL // 4]
    assert manager.metric(EVENTS, event="refused") == 3
    engine.hand_off("whole pool", POOL)
    assert manager.metric(RETAINED) == POOL * BLOCK * 3 // 4


@pytest.mark.parametrize("fault", ["engine", "drop", "kill", "pause", "etcd"])
def test_the_wait_ends_when_the_blocks_cannot_come(kv, fault):
    etcd = kv.etcd()
    stall = "--peer-stall-ms=1000" if fault == "pause" else PATIENT[0]
    a, b = join(kv, etcd, "ab", "b", stall, *PATIENT[1:])
    writer, reader = Engine(a), Engine(b)
    writer.run("SAVING", "h", hashes(4))
    faults = {"engine": writer.cache.close, "drop": writer.blocks.drop, "etcd": etcd.kill}
    with reader.start("AWAIT", "a/h", hashes(4)) as operation:
        assert operation.wait(0.1) is None
        (faults.get(fault) or getattr(a, fault))()
        assert operation.wait(20) == 0
    if fault == "etcd":
        etcd.start()


def test_an_invented_handoff_is_not_awaited_and_ends_nothing(kv):
    a, b = join(kv, kv.etcd(), "ab", "a", *PATIENT)
    writer, reader = Engine(a), Engine(b)
    writer.blocks.retain("chat", hashes(4))
    for name in "h", "last":
        writer.run("SAVING", name, hashes(4))
    for name in "a/chat", "a/", "b/h", "c/h", f"{a.host}:{a.grpc_port}/h", "x" * 1024, "/":
        reader.run("AWAIT", name, hashes(4))
        reader.run("END", name)
    reader.run("END", "last")
    a.wait_metric(EVENTS, 1, event="released")
    assert a.metric("orbitkv_handoffs") == a.metric("orbitkv_retentions") == 1
    for step, name, seconds in (9, "h", 1), (0, "", 1), (0, "h", 0):
        with pytest.raises(InvalidArgumentError):
            reader.cache.start_handoff(step, name, seconds=seconds)


def test_a_source_outside_the_cluster_may_still_use_the_shared_tier(kv):
    reader = Engine(kv.manager(*shared(Node(kv, "ocache").start())))
    for name in "elsewhere/h", "/h":
        with pytest.raises(Error, match="shared tier"):
            reader.run("AWAIT", name, hashes(4))


def test_a_displaced_handoff_is_not_awaited_in_the_shared_tier(kv):
    engine = Engine(kv.manager(f"--pool-size={256 * BLOCK}", *shared(Node(kv, "ocache").start())))
    for name in "old", "new":
        engine.run("SAVING", name, hashes(192, name))
    with pytest.raises(Error, match="shared tier"):  # Its blocks may still come.
        engine.run("AWAIT", "/old", hashes(192, "old"))
    engine.run("SAVED", "old")
    engine.run("AWAIT", "/old", hashes(192, "old"))
