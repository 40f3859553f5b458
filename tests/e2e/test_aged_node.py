"""Real nodes at the least disk limit that protects values. The simulator runs scaled-down ones."""

import os
import time

import pytest
from resp import PORT, Conn

LIMIT = 128 << 20
USED = 'ocache_disk_usage_bytes{type="total"}'
ARGS = (*PORT, "-max-disk-usage", str(LIMIT), "-memory", "0")

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


def new_keys(count, length):
    return [os.urandom(length // 2).hex() for _ in range(count)]


def puts(c, keys, size, *options):
    return all(r == "OK" for r in c.pipeline([("SET", k, bytes(size), *options) for k in keys]))


@pytest.mark.parametrize(
    ("policy", "key_bytes", "size", "fate"),
    [
        ("lru", 1000, 0, "deleted"),
        ("s3fifo", 30_000, 300_000, "deleted"),
        ("fifo", 20, 250_000, "overwritten"),
        ("s3fifo", 20, 30_000, "expired"),
        ("lru", 20, 500_000, "expired"),
    ],
)
def test_garbage_goes_before_values(new_node, policy, key_bytes, size, fate):
    node = new_node(*ARGS, "-eviction-policy", policy)
    percent = LIMIT // 100 // (size + 3 * (key_bytes + 32))
    cold = new_keys(LIMIT * 68 // 100 // (size + 3 * (key_bytes + 32)), key_bytes)
    with Conn(node.resp_port) as c:
        assert puts(c, cold, size)
        for turn in range(4 * LIMIT // (percent * (size + 2 * key_bytes))):
            keys = new_keys(percent, key_bytes)
            if fate == "deleted":
                assert puts(c, keys, size) and c("DEL", *keys) == len(keys)
            elif fate == "overwritten":
                assert puts(c, cold[turn % 61 :: 61], size)
            else:
                assert puts(c, keys, size, "PX", 1)
                time.sleep(0.002)
        assert c.pipeline([("EXISTS", key) for key in cold]).count(1) == len(cold)
    assert node.metrics()[USED] <= LIMIT
