"""A node that was away while others owned its ranges: what it serves from before, with -rejoin keep and drop."""

import os
import signal
import time

import grpc
import pytest

from cluster import Member, all_see, free_ports, seen_by_all, stop_all
from harness import error_of, stubs, wait_for

ARGS = ("-heartbeat-timeout", "3s", "-tokens", "256", "-workers", "1", "-rejoin", "keep")  # each owns about a third of the keys
KEYS = [f"key{i}" for i in range(90)]


@pytest.fixture
def members(tmp_path):
    yield from seen_by_all(tmp_path, *ARGS)


def owners(node):
    """{key: id of its owner} by the ring that `node` knows."""
    def fnv1a32(key):
        h = 2166136261
        for b in key.encode():
            h = ((h ^ b) * 16777619) & 0xFFFFFFFF
        return h
    t = node.topology()
    active = {n.id for n in t.nodes if n.status == 0}
    slots = sorted((token, n.node_id) for n in t.ring_config.node_tokens if n.node_id in active for token in n.tokens)
    return {k: next((i for token, i in slots if token > fnv1a32(k)), slots[0][1]) for k in KEYS}


def comes_back(node, *others):
    """Start it; the others route to it again, at the port that it has now."""
    node.start()
    all_see([node, *others], active=1 + len(others))
    for n in others:
        # After a crash, the ACTIVE entry that `n` has may be the old one, and the next may say JOINING.
        wait_for(lambda n=n: (f"127.0.0.1:{node.grpc_port}", 0) in [(o.listen_address, o.status) for o in n.topology().nodes],
                 60, "ACTIVE at the new port")


def put_all(node, keys, value):
    with node.client() as c:
        for k in keys:
            c.put(k, b"%s %s" % (value, k.encode()))


def stale_reads(node):
    return node.metrics().get("ocache_stale_reads_total", 0)


def kill_and_overwrite(one, three, overwritten):
    """Three is killed, and others are given its keys; while it is away they serve the new values."""
    three.kill()
    wait_for(lambda: one.sees(active=2, down=1), 60, "node3 is silent")
    put_all(one, overwritten, b"new")
    with one.client() as c:
        assert all(c.get(k) == b"new %s" % k.encode() for k in overwritten)


def test_what_a_returned_node_serves_from_before_is_counted(members):
    one, two, three = members(3)
    put_all(one, KEYS, b"old")
    mine = [k for k, owner in owners(one).items() if owner == "node3"]
    theirs = [k for k in KEYS if k not in mine]
    assert len(mine) >= 10 and len(theirs) >= 10
    changed, kept, late = mine[0::3], mine[1::3], mine[2::3]
    kill_and_overwrite(one, three, changed)
    comes_back(three, one, two)
    assert three.metrics()["ocache_cluster_absences_total"] == 1
    assert "values stored before the downtime may be stale" in three.log()

    old = 0  # what the model says that was served from before the absence

    def read(c, key, value, is_old):
        nonlocal old
        assert c.get(key) == b"%s %s" % (value, key.encode())
        old += is_old

    with one.client() as via_one, three.client() as direct:
        for c in (via_one, direct):
            for k in changed + kept:
                read(c, k, b"old", True)
            assert stale_reads(three) == old
        # A value that is put after the return is not old, and others never were.
        put_all(two, late, b"late")
        for k in late:
            read(via_one, k, b"late", False)
        for k in theirs:
            read(direct, k, b"old", False)
        # Several at once, and pages with values.
        objects = stubs().ocache_pb2_grpc.ObjectsStub(direct.channel)
        got = list(objects.MultiGet(stubs().ocache_pb2.MultiGetRequest(keys=kept + late), timeout=30))
        assert all(m.found for m in got) and len(got) == len(kept + late)
        old += len(kept)
        page = direct.stub.ListWithValues(direct.pb.ListRequest(prefix="key"), timeout=30)
        old += len(changed) + len(kept)
        assert {e.key for e in page.entries} == set(KEYS)
        # A list of keys serves no values.
        assert sorted(direct.list_all("key")) == sorted(KEYS)
    assert stale_reads(three) == old
    assert stale_reads(one) == stale_reads(two) == 0

    # It remembers: killed and started again at once, what was old is old, and what it was given before it was killed is
    # old only if others owned its ranges meanwhile.
    three.kill()
    comes_back(three, one, two)
    with one.client() as c:
        for k in kept:
            assert c.get(k) == b"old %s" % k.encode()
    assert stale_reads(three) == len(kept)
    stop_all([one, two, three])


def test_with_drop_a_returned_node_answers_misses_and_never_an_older_value(members):
    one, two, three = members(3, "-rejoin", "drop")
    put_all(one, KEYS, b"old")
    with one.client() as c:
        c.put_stream("key-large", [bytes(300000)])
    mine = [k for k, owner in owners(one).items() if owner == "node3"]
    changed, late = mine[0::2], mine[1::3]
    kill_and_overwrite(one, three, changed)
    comes_back(three, one, two)

    put_all(two, late, b"late")

    def check():
        with one.client() as via_one, three.client() as direct:
            for c in (via_one, direct):
                for k in mine:
                    assert c.find(k) == (b"late %s" % k.encode() if k in late else None)
                    code = error_of(lambda k=k, c=c: c.get(k))[0] if k not in late else None
                    assert code in (None, grpc.StatusCode.NOT_FOUND)
            objects = stubs().ocache_pb2_grpc.ObjectsStub(direct.channel)
            got = list(objects.MultiGet(stubs().ocache_pb2.MultiGetRequest(keys=mine), timeout=30))
            assert [m.found for m in got] == [k in late for k in mine]
            local = direct.stub.ListLocal(direct.pb.ListRequest(prefix="key"), timeout=30).keys
            assert sorted(local) == sorted(late)
    check()
    # What is hidden is removed from the disk, too.
    hidden = len(mine) - len(late)
    wait_for(lambda: three.metrics()['ocache_cleaner_keys_deleted_total{reason="stale"}'] >= hidden, 60, "the removal")
    wait_for(lambda: three.metrics()["ocache_keys_total"] == len(late), 60, "the large one too, if it was here")
    assert stale_reads(three) == 0
    # Also after another start, at once.
    three.kill()
    comes_back(three, one, two)
    with one.client() as c:
        for k in mine:
            assert c.find(k) in (None, b"late %s" % k.encode() if k in late else None)
    stop_all([one, two, three])


@pytest.mark.parametrize("rejoin", ["keep", "drop"])
def test_alone_nothing_can_have_been_overwritten(tmp_path, rejoin):
    [port] = free_ports(1)
    one = Member(tmp_path / "n0", "node1", port, [], *ARGS, "-rejoin", rejoin)
    two = None
    try:
        one.start()
        put_all(one, KEYS, b"old")
        assert one.stop() == 0
        one.start()
        with one.client() as c:
            assert all(c.get(k) == b"old %s" % k.encode() for k in KEYS)
        # A node that comes by later cannot have owned anything meanwhile either. The ring counts whole seconds.
        began = int(time.time())
        wait_for(lambda: int(time.time()) > began, 60, "the next second")
        [other] = free_ports(1)
        two = Member(tmp_path / "n1", "node2", other, [port], *ARGS)
        two.start()
        all_see([one, two], active=2)
        mine = [k for k, owner in owners(one).items() if owner == "node1"]
        with one.client() as c:
            assert all(c.get(k) == b"old %s" % k.encode() for k in mine)
        assert one.metrics()["ocache_cluster_absences_total"] == 0
        assert stale_reads(one) == 0
    finally:
        one.close()
        if two is not None:
            two.close()


def test_a_node_that_stood_still_for_longer_than_the_timeout_was_away(members):
    one, two, three = members(3)
    put_all(one, KEYS, b"old")
    mine = [k for k, owner in owners(one).items() if owner == "node3"]
    three.signal(signal.SIGSTOP)
    stopped = int(time.time())
    try:
        wait_for(lambda: one.sees(active=2, down=1), 60, "node3 is silent")
        # Node1 may have missed the last heartbeats, and so be early. The ring counts whole seconds.
        wait_for(lambda: int(time.time()) - stopped > 3, 60, "a pause longer than the timeout")
        put_all(one, mine, b"new")
    finally:
        three.signal(signal.SIGCONT)
    all_see([one, two, three], active=3)
    wait_for(lambda: three.metrics()["ocache_cluster_absences_total"] == 1, 30, "node3 knows")
    with one.client() as c:
        for k in mine:
            assert c.get(k) == b"old %s" % k.encode()
    assert stale_reads(three) == len(mine)


def test_a_node_that_was_cut_off_from_all_others_was_away(members):
    """As far as it can tell: they were all silent, and one is back that did not start anew."""
    one, two = members(2)
    put_all(one, KEYS, b"old")
    mine = [k for k, owner in owners(one).items() if owner == "node2"]
    one.signal(signal.SIGSTOP)
    try:
        wait_for(lambda: two.sees(active=1, down=1), 60, "node1 is silent")
        assert two.metrics()["ocache_cluster_absences_total"] == 0
    finally:
        one.signal(signal.SIGCONT)
    wait_for(lambda: two.metrics()["ocache_cluster_absences_total"] == 1, 60, "node2 knows")
    all_see([one, two], active=2)
    with two.client() as c:
        for k in mine:
            assert c.get(k) == b"old %s" % k.encode()
    assert stale_reads(two) == len(mine)


def test_a_presence_file_that_is_no_good_means_an_absence(members):
    one, two = members(2)
    put_all(one, KEYS, b"old")
    two.kill()
    wait_for(lambda: one.sees(active=1, down=1), 60, "node2 is silent")
    with open(os.path.join(two.directory, "coordinator", "presence"), "w") as f:
        f.write("last_active_s yesterday\n")
    comes_back(two, one)
    assert "cannot parse coordinator/presence" in two.log()
    assert two.metrics()["ocache_cluster_absences_total"] == 1
    # That the only other node was away does not mean that this one was.
    all_see([one, two], active=2)
    assert one.metrics()["ocache_cluster_absences_total"] == 0


@pytest.mark.parametrize("removable", [True, False])
def test_a_return_that_cannot_be_written_down_is_not_forgotten_by_a_crash(tmp_path, removable):
    """Node2 leaves in order, is back within the heartbeat timeout, and is killed right after its return: its entry is
    ACTIVE and fresh all the time, so that only the file says that there was an absence."""
    for nodes in seen_by_all(tmp_path, "-heartbeat-timeout", "120s", "-tokens", "64", "-workers", "1", "-rejoin", "drop"):
        one, two = nodes(2)
        put_all(one, KEYS, b"old")
        mine = [k for k, owner in owners(one).items() if owner == "node2"]
        coordinator = os.path.join(two.directory, "coordinator")
        assert two.stop() == 0
        all_see([one], active=1)
        put_all(one, mine, b"new")

        os.mkdir(os.path.join(coordinator, "presence.new"))  # where the new file is written
        presence = os.path.join(coordinator, "presence")
        if not removable:
            os.rename(presence, presence + ".kept")
            os.mkdir(presence)
        two.start(wait_ready=removable)
        if not removable:
            wait_for(lambda: "cannot write or remove coordinator/presence" in two.log(), 60, "it is held up")
            for n in (one, two):
                wait_for(lambda n=n: n.states().get("node2") == "JOINING", 60, "JOINING")
            assert two.readiness()[0] == 503
            with two.client() as c:  # others own its keys
                assert all(c.get(k) == b"new %s" % k.encode() for k in mine)
            os.rmdir(presence)
            os.rename(presence + ".kept", presence)
        all_see([one, two], active=2)
        assert not os.path.exists(presence)
        assert "coordinator/presence.new" in two.log()
        for again in (False, True):
            if again:
                two.kill()
                comes_back(two, one)
            with two.client() as c:
                assert [k for k in mine if c.find(k) is not None] == []
        # When the file can be written again it is.
        os.rmdir(os.path.join(coordinator, "presence.new"))
        put_all(two, mine[:5], b"late")
        wait_for(lambda: os.path.exists(presence), 60, "the file")
        two.kill()
        comes_back(two, one)
        with two.client() as c:  # it may be back before its store is loaded: then it was away again
            assert all(c.find(k) in (None, b"late %s" % k.encode()) for k in mine[:5])
            assert [k for k in mine[5:] if c.find(k) is not None] == []
