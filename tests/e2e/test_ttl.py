"""Time to live (tests T1 to T7). Expiry is in whole seconds: a value put with a ttl
of n lives more than n - 1 and at most n seconds."""

import glob
import os
import shutil
import time

import pytest

from harness import CHUNK, pattern, wait_for
from resp import Conn
from slow_clock import SlowClock

CLASSES = [10, 100 << 10, CHUNK + 1, 3 << 20]


@pytest.fixture
def clock(tmp_path):
    return SlowClock(tmp_path)


def lifetime(client, key, put):
    """Seconds from just before the put until the key is gone: (at least, at most)."""
    before = time.monotonic()
    put()
    after = time.monotonic()
    last_seen = [after]

    def gone():
        asked = time.monotonic()
        if client.find(key) is None:
            return True
        last_seen[0] = asked
        return False
    wait_for(gone, 60, "expiry")
    return last_seen[0] - after, time.monotonic() - before


@pytest.mark.parametrize("size", CLASSES)
@pytest.mark.parametrize("ttl", [2, 3])
def test_T1_expires_at_the_right_second(client, key, size, ttl):
    value = pattern(size)
    # When it was last seen it was not too old, and when it was gone it was not too young.
    seen, gone = lifetime(client, key, lambda: client.put(key, value, ttl=ttl))
    assert seen <= ttl
    assert gone > ttl - 1
    assert client.list_all(key) == []


@pytest.mark.parametrize("ttls", [(5, 10)] + ([(15, 20)] if os.environ.get("OC_LONG") == "1" else []))
def test_T1_longer_lives_side_by_side(node, key, ttls):
    """Every size with every ttl at once: gone in the right second, from get and list alike."""
    with node.client() as c:
        left = {}
        for ttl in ttls:
            for size in CLASSES:
                before = time.monotonic()
                c.put(f"{key}{ttl}/{size}", pattern(size), ttl=ttl)
                left[f"{key}{ttl}/{size}"] = (ttl, before, time.monotonic())
        while left:
            asked = time.monotonic()
            listed = set(c.list_all(key))
            now = time.monotonic()
            for name, (ttl, before, after) in list(left.items()):
                if name in listed:
                    assert asked - after <= ttl, name
                else:
                    assert now - before > ttl - 1, name
                    assert c.find(name) is None
                    del left[name]
            time.sleep(0.05)


def test_T1_stream_with_a_ttl(client, key):
    seen, gone = lifetime(client, key, lambda: client.put_stream(key, [pattern(CHUNK)] * 3, ttl=2))
    assert seen <= 2 and gone > 1
    assert client.list_all(key) == []


def test_T1_expiry_ends_no_read_in_progress(new_node, clock):
    value = pattern(16 << 20)
    with new_node(env=clock.env()).client() as c:
        with clock.slowed():
            c.put("k", value, ttl=2)
            call = c.stub.Get(c.pb.GetRequest(key="k"))
            got = next(call).data
        wait_for(lambda: c.find("k") is None, 60, "expiry")
        assert got + b"".join(m.data for m in call) == value


def test_T2_default_applies_when_unset(new_node, clock):
    n = new_node("-ttl", "2", env=clock.env())
    with n.client() as c:
        with clock.slowed():
            c.put("default", b"v")
            c.put("negative", b"v", ttl=-5)
            c.put("explicit", b"v", ttl=3600)
            c.put_stream("stream", [b"v"])
            assert c.list_all() == ["default", "explicit", "negative", "stream"]
        wait_for(lambda: c.list_all() == ["explicit"], 60, "the default ttl")
        assert c.find("default") is None and c.find("stream") is None


def test_T2_without_default_nothing_expires(client, key):
    client.put(key + "0", b"v", ttl=0)
    client.put(key + "-", b"v", ttl=-1)
    client.put(key + "short", b"v", ttl=1)
    wait_for(lambda: client.find(key + "short") is None, 60, "expiry")
    assert client.list_all(key) == [key + "-", key + "0"]


def test_T2_a_ttl_beyond_every_clock(client, key):
    for ttl in (1 << 31, 1 << 40, (1 << 63) - 1):
        client.put(key, b"v", ttl=ttl)
        assert client.find(key) == b"v"


def test_T3_overwrite_replaces_the_ttl(client, key):
    client.put(key + "extended", b"v", ttl=1)
    client.put(key + "extended", b"v", ttl=3600)
    client.put(key + "shortened", b"v", ttl=3600)
    client.put(key + "shortened", b"v", ttl=1)
    client.put(key + "freed", b"v", ttl=1)
    client.put(key + "freed", b"v")
    wait_for(lambda: client.find(key + "shortened") is None, 60, "expiry")
    assert client.find(key + "extended") == b"v"
    assert client.find(key + "freed") == b"v"


def test_T3_reading_does_not_extend(client, key):
    seen, gone = lifetime(client, key, lambda: client.put(key, b"v", ttl=2))
    assert seen <= 2
    assert gone > 1


def test_T4_mixed_keys_and_delete_before_expiry(client, key):
    """Of ten keys the first and the second, which would live for an hour, are deleted; the other odd ones expire."""
    pb = client.pb
    calls = [client.stub.PutObject.future(pb.PutRequest(
        key=f"{key}{i:03d}", data=b"v", ttl_seconds=3600 if i % 10 == 1 else 2 if i % 2 else 0)) for i in range(400)]
    assert all(c.result(timeout=20).success for c in calls)
    for i in range(0, 400, 10):
        for k in (f"{key}{i:03d}", f"{key}{i + 1:03d}"):
            client.delete(k)
            assert client.find(k) is None
    left = [f"{key}{i:03d}" for i in range(0, 400, 2) if i % 10]
    wait_for(lambda: client.list_all(key) == left, 60, "the short ones to be gone")


def test_T5_expired_keys_leave_the_index(new_node, clock):
    n = new_node(env=clock.env())
    with n.client() as c:
        c.put("stays", b"v")
        with clock.slowed():
            for i in range(50):
                c.put(f"goes{i}", b"v", ttl=2)
            assert n.metrics()["ocache_keys_total"] == 51
        wait_for(lambda: n.metrics()["ocache_keys_total"] == 1, 60, "the sweep")
        assert n.metrics()["ocache_bytes_total"] == 1


def test_T5_expired_value_files_are_removed(new_node, clock):
    n = new_node(env=clock.env())
    with n.client() as c:
        with clock.slowed():
            for i in range(5):
                c.put(f"k{i}", pattern(CHUNK + 1, i), ttl=2)
            assert len(n.disk_files()[1]) == 5
        wait_for(lambda: len(n.disk_files()[1]) == 0, 60, "the value files to go")


def test_T1_ttl_survives_a_restart(new_node):
    n = new_node()
    with n.client() as c:
        c.put("short", b"v", ttl=3)
        c.put("long", b"v", ttl=3600)
        c.put("file", pattern(CHUNK * 2), ttl=3)
    assert n.stop() == 0
    n.start()
    with n.client() as c:
        wait_for(lambda: c.list_all() == ["long"], 60, "expiry after the restart")


def test_T6_put_again_while_the_sweep_removes(new_node):
    """Keys are put again at the very time at which the sweep finds them expired; none of the new ones goes."""
    n = new_node()
    with n.client() as c:
        names = [f"k{i:03d}" for i in range(150)]
        for i, name in enumerate(names):
            c.put(name, pattern(CHUNK + 1 if i % 15 == 0 else 50, i), ttl=1 + i % 3)
        waiting = set(names)
        while waiting:
            live = set(c.list_all())
            for name in waiting - live:
                i = names.index(name)
                c.put(name, pattern(CHUNK + 1 if i % 15 == 0 else 50, 1000 + i))
            waiting &= live
        c.put("last", b"v", ttl=1)  # when the sweep has removed this one, it is through with the others
        wait_for(lambda: n.metrics()["ocache_keys_total"] == len(names), 60, "the sweep")
        wait_for(lambda: n.metrics()["ocache_value_files"] == 10, 60, "the old value files to go")
        for i, name in enumerate(names):
            assert c.get(name) == pattern(CHUNK + 1 if i % 15 == 0 else 50, 1000 + i)


class SteppedClock:
    """The wall clock of a node that is told by libfaketime; the monotonic clock stays as it is."""

    def __init__(self, folder):
        prefix = os.path.dirname(os.path.dirname(os.path.realpath(shutil.which("faketime") or "/usr/bin/faketime")))
        found = [path for lib in ("lib/*", "lib*") for path in glob.glob(f"{prefix}/{lib}/faketime/libfaketimeMT.so.1")]
        if not found:
            pytest.fail("faketime is not installed")
        self.path = str(folder / "step")
        self.step(0)
        # With its "fix" for the monotonic clock every timed wait returns at once, and an idle node takes a whole CPU.
        self.env = dict(os.environ, LD_PRELOAD=found[0], FAKETIME_TIMESTAMP_FILE=self.path,
                        FAKETIME_NO_CACHE="1", FAKETIME_DONT_FAKE_MONOTONIC="1", DONT_FAKE_MONOTONIC="1",
                        FAKETIME_FORCE_MONOTONIC_FIX="0")

    def step(self, seconds):
        with open(self.path + ".new", "w", encoding="ascii") as f:
            f.write(f"{seconds:+d}\n")
        os.replace(self.path + ".new", self.path)


def test_T7_wall_clock_is_stepped(new_node, tmp_path):
    """Neither does a step back revive a key, nor does a correction let new ones die at once or live for hours."""
    clock = SteppedClock(tmp_path)
    n = new_node("-listen-resp", "127.0.0.1:0", env=clock.env)
    with n.client() as c, Conn(n.resp_port) as redis:
        c.put("short", b"v", ttl=2)
        c.put("plain", b"v")
        wait_for(lambda: c.find("short") is None, 20, "expiry")
        for step, back in ((-7200, True), (+3600, False), (0, True), (-3600, True), (0, False)):
            c.put("long", b"v", ttl=100000)
            clock.step(step)
            assert c.find("short") is None and c.find("plain") == b"v"
            if back:
                wait_for(lambda step=step: abs(redis("EXPIRETIME", "long") - time.time() - step - 100000) < 60, 20, "the correction")
                assert 99940 < redis("TTL", "long") <= 100001
            assert c.find("long") == b"v"
            c.delete("long")
            assert c.list_all() == ["plain"]
            seen, gone = lifetime(c, "new", lambda: c.put("new", b"v", ttl=2))
            assert seen <= 2 and gone > 1, step
    assert n.stop() == 0
    n.start()
    with n.client() as c:
        assert c.list_all() == ["plain"]
        seen, gone = lifetime(c, "new", lambda: c.put("new", b"v", ttl=2))
        assert seen <= 2 and gone > 1


@pytest.mark.parametrize("stops", [False, True], ids=["crash", "crash-then-clean-stop"])
def test_T7_a_start_with_the_clock_behind_reports_what_it_drops(new_node, tmp_path, stops):
    clock = SteppedClock(tmp_path)
    n = new_node(env=clock.env)
    with n.client() as c:
        c.put("long", b"v", ttl=100000)
        c.put("short", b"v", ttl=30)  # the version ceiling, and so the doubt, is 30 to 60 s ahead
    n.kill()
    if stops:
        assert n.start().stop() == 0
    clock.step(-3600)
    with n.start().client() as c:
        assert c.list_all() == (["long", "short"] if stops else ["long"])
    assert n.metrics()["ocache_recovery_dropped_values"] == (0 if stops else 1)
    assert n.stop() == 0
    assert ("they may have expired before a crash" in n.log()) != stops
    assert "lost writes" not in n.log()


@pytest.mark.long
def test_T7_steps_over_hours_and_crashes(new_node, tmp_path):
    """Whatever the wall clock does, also while no process runs: the last value is the one that is read, what was read stays
    in front of what was not, and no put is refused."""
    clock = SteppedClock(tmp_path)
    n = new_node("-max-disk-usage", "16MiB", "-eviction-policy", "lru", "-memory", "0", env=clock.env, start=False)
    steps = (0, +36000, -36000, +3600, -7200, 0)
    fill = 0
    for turn, step in enumerate(steps):
        clock.step(step)
        n.start()
        with n.client() as c:
            if turn > 0:
                assert c.find("hot") == pattern(9000, turn - 1), step
            hot = pattern(9000, turn)
            for part in range(3):  # and it is stepped while the node runs
                c.put("hot", hot)
                for _ in range(150):
                    c.put(f"cold/{fill}", pattern(30000, fill))
                    fill += 1
                    assert c.find("hot") == hot
                clock.step(step + (-1800, 1800, 0)[part])
            values = [c.find(f"cold/{i}") for i in range(fill)]
            assert all(v is None or v == pattern(30000, i) for i, v in enumerate(values))
            assert values[-1] is not None and (turn == 0 or None in values)
            metrics = n.metrics()
            assert metrics["ocache_space_refused_total"] == 0
            assert metrics['ocache_disk_usage_bytes{type="total"}'] <= 16 << 20
        n.kill()
