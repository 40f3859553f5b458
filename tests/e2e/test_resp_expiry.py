"""Expiry in milliseconds and the mark of the default TTL: on other nodes, and after a restart."""

import itertools
import time
from pathlib import Path

import pytest
from cluster import LONGEST_LEASE
from history import LONG
from resp import PORT, Conn
from test_multi import Objects
from test_resp_cluster import cluster  # noqa: F401

AT_MS = 4_000_000_000_123
DAY = ("-ttl", "86400")


def now_ms():
    return time.time_ns() // 10**6


def format_of(node):
    return int(Path(node.directory, "FORMAT").read_text().split()[-1])


def write_every_kind(node, late_ms=0):
    """Returns the PEXPIRETIME of each key. A large value takes other paths between nodes."""
    expected = {}
    with Conn(node.resp_port) as c:
        for i, (size, only) in enumerate([*itertools.product((1, 300_000), ((), ("NX",)))] * 4):
            assert c("SET", f"at{i}", bytes(size), "PXAT", AT_MS, *only) == "OK"
            assert c("SET", f"at{i}", bytes(size), "KEEPTTL") == "OK"
            assert AT_MS <= c("PEXPIRETIME", f"at{i}") <= AT_MS + late_ms
            start = now_ms()
            assert c("SET", f"in{i}", bytes(size), "PX", 999_999, *only) == "OK"
            assert start <= c("PEXPIRETIME", f"in{i}") - 999_999 <= now_ms() + 1 + late_ms
            assert c("SET", f"default{i}", bytes(size), *only) == "OK"
            assert c.pipeline([("INCR", f"default-counter{i}")] * 2) == [1, 2]
            expected |= {key: c("PEXPIRETIME", key) for key in (f"at{i}", f"in{i}")}
            expected |= {f"default{i}": -1, f"default-counter{i}": -1}
    return expected


def check(node, expected):
    with Conn(node.resp_port) as c, node.client() as grpc:
        assert {key: c("PEXPIRETIME", key) for key in expected} == expected
        for key, at_ms in expected.items():
            at_s = Objects(grpc).stat(key).expires_at_seconds
            if at_ms == -1:
                assert 85000 < at_s - time.time() <= 86400
            else:
                assert at_s == (at_ms + 999) // 1000


def test_a_restart_keeps_every_expiry(new_node):
    n = new_node(*PORT, *DAY)
    with n.client() as c:
        c.put("default", b"1")
        c.put("seconds", b"1", 100)
    with Conn(n.resp_port) as c:
        assert c("SET", "marked", 1) == "OK"
    assert format_of(n) == 2
    expected = write_every_kind(n) | {"marked": -1}
    assert format_of(n) == 3
    for end in (n.kill, n.stop):
        end()
        check(n.start(), expected)


@pytest.mark.cluster
@pytest.mark.parametrize("factor", [1, 2] if LONG else [2])
def test_copies_and_handed_over_values_keep_every_expiry(cluster, factor):  # noqa: F811
    nodes = cluster("-replication-factor", str(factor), "-workers", "1", *DAY, *LONGEST_LEASE)
    expected = write_every_kind(nodes[0])
    check(nodes[1], expected)
    assert nodes[2].stop() == 0
    check(nodes[1], expected)
