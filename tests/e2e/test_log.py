"""What a node writes to its log: a few lines about a fault, however often it happens, and with -v what it does."""

import os
import re
import resource

import grpc
import pytest

from cluster import Member, free_ports, start_together
from harness import pattern, raw_connection, wait_for
from test_faults import damage, small_volume  # noqa: F401

MIB = 1 << 20


def notices(node, level="WARN"):
    """{text: [count of each line]} of the notices so far."""
    found = {}
    for text, count in re.findall(rf' {level} notice text="([^"]*)"(?: count=(\d+))?', node.log()):
        found.setdefault(text, []).append(int(count or 0))
    return found


def told(node, part, times):
    """Waits until the lines about `part` add up to so many faults; returns how many lines that took."""
    def lines():
        return [c for text, counts in notices(node).items() if part in text for c in counts]
    wait_for(lambda: sum(lines()) >= times, 90, f"{times} faults in the log: {notices(node)}")
    return len(lines())


def test_damaged_records(new_node):
    def value(i):
        return b"<%04d>" % i * 200
    n = new_node("-memory", "0")
    with n.client() as c:
        for i in range(300):
            c.put(f"k{i}", value(i))
        segment = os.path.join(n.directory, n.disk_files()[0][-1])
        with open(segment, "rb") as f:
            data = f.read()
        assert notices(n) == {}
        for i in range(300):
            damage(segment, data.index(value(i)) + 500)
        for i in range(300):
            assert c.find(f"k{i}") is None
    wait_for(lambda: "corrupt records were found" in n.log(), 60, "a line at once")
    assert n.stop() == 0
    # One line at once, and one at the end for those that came behind it.
    assert told(n, "corrupt records", 300) <= 2
    assert 'advice="check this machine\'s disk and memory"' in n.log()


def test_full_volume(new_node, small_volume):  # noqa: F811
    """One that others fill: the cap shrinks to what is left, which is nothing."""
    n = new_node("-memory", "0", directory=small_volume / "data")
    with open(small_volume / "ballast", "wb") as f:
        with pytest.raises(OSError):
            f.write(bytes(24 * MIB))
        with n.client() as c:
            for i in range(100):
                with pytest.raises(grpc.RpcError) as e:
                    c.put("k", pattern((1000, MIB)[i % 2]))
                assert e.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
    # The node learns of it by a write that fails, or before that by its own look at the volume.
    metrics = n.metrics()
    assert metrics["ocache_log_write_failures_total"] + metrics["ocache_space_refused_total"] >= 100
    assert n.stop() == 0
    assert told(n, "writes found no space", 100) <= 2
    assert "raise -max-disk-usage" in n.log()


def test_a_write_that_fails_is_counted(new_node):
    """A bound on the size of files, which no look at the volume foretells."""
    n = new_node("-memory", "0")
    resource.prlimit(n.process.pid, resource.RLIMIT_FSIZE, (MIB, MIB))
    with n.client() as c:
        c.put("k", b"before")
        with pytest.raises(grpc.RpcError):
            c.put("k", pattern(2 * MIB), timeout=5)
        assert c.get("k") == b"before"
    assert n.metrics()["ocache_log_write_failures_total"] > 0


def test_too_many_connections(new_node):
    n = new_node("-max-connections", "2")
    open_ones = []
    for _ in range(100):
        open_ones.append(raw_connection(n.grpc_port))
    assert told(n, "connections were refused", 1) == 1
    for s in open_ones:
        s.close()
    assert n.stop() == 0
    assert len(notices(n)) == 1


@pytest.mark.parametrize("verbose", [False, True])
def test_verbose(tmp_path, verbose):
    """What -v adds, and that there is nothing of it without."""
    gossip = free_ports(2)
    nodes = [Member(tmp_path / f"n{i}", f"n{i}", gossip[i], gossip, "-sync", "interval", "-max-disk-usage", "8MiB", "-ttl", "7",
                    *["-v"] * verbose) for i in range(2)]
    try:
        start_together(nodes)
        wait_for(lambda: nodes[0].sees(active=2), 60, "the other node")
        with nodes[0].client() as c:
            for i in range(200):
                c.put(f"k{i}", pattern(200 << 10, i))
            assert c.find("nothing") is None
            with pytest.raises(grpc.RpcError):
                c.put("", b"")
        wait_for(lambda: nodes[0].metrics()["ocache_reclaimed_segments_total"] > 0, 60, "reclaim")
        if verbose:
            for text in ("log fsyncs", "segments removed", "values evicted", "gossip state exchanges"):
                wait_for(lambda: any(text in t for t in notices(nodes[0], "DEBUG")), 60, text)
        for n in nodes:
            assert n.stop() == 0
        log = nodes[0].log()
        debug = [line.split(" ", 1)[1] for line in log.splitlines() if " DEBUG " in line]
        if not verbose:
            assert debug == []
            return
        assert 'DEBUG option name=ttl value=7 from="flag -ttl"' in debug
        assert "DEBUG option name=drain-timeout value=10s from=default" in debug
        failed = [line for line in debug if line.startswith("DEBUG call failed")]
        assert len(failed) == 1, "a miss is no failure"
        assert re.match(r"DEBUG call failed method=/cache.CacheService/PutObject remote=127.0.0.1:\d+ .*code=INVALID_ARGUMENT", failed[0])
    finally:
        for n in nodes:
            n.close()


def test_a_log_that_nobody_reads_holds_up_nothing(new_node):
    n = new_node("-request-logging", start=False)
    reader, writer = os.pipe()
    n.log_path = f"/proc/self/fd/{writer}"
    n.start()
    os.close(writer)
    with n.client() as c:
        for i in range(1000):  # a pipe takes half as many lines
            c.put(f"unread/{i}", b"x", timeout=15)
    n.signal()
    assert n.process.wait(60) == 0
    n.process = None
    os.close(reader)


def test_closed_standard_streams_stay_unused(new_node):
    """What a node opens must not get the number of its log, or the log would be written into it."""
    n = new_node(start=False)
    n.inside = ("sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh")
    n.start()
    with n.client() as c:
        c.put("a", b"b")
        assert {os.readlink(f"/proc/{n.process.pid}/fd/{fd}") for fd in range(3)} == {"/dev/null"}
    assert n.stop() == 0


@pytest.mark.parametrize(("flags", "levels"), [
    ("-log-level debug", {"DEBUG", "INFO", "WARN"}),
    ("-log-level warn", {"WARN"}),
    ("-log-level error", set()),
    ("-log-level error -v", {"DEBUG", "INFO", "WARN"}),
])
def test_log_level(new_node, flags, levels):
    n = new_node(*flags.split(), "-gossip-label", "unused")  # a warning: it has no effect
    assert n.stop() == 0
    assert {line.split()[1] for line in n.log().splitlines()} == levels
