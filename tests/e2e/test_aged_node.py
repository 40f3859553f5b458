"""Real nodes at the least disk limit that protects values. The simulator runs scaled-down ones."""

import os
import time
import uuid

import pytest
from harness import wait_for
from resp import PORT, Conn
from test_host import shimmed_node  # noqa: F401 (a fixture)
from test_lost_writes import booted

# ruff: noqa: F811

LIMIT = 128 << 20
USED = 'ocache_disk_usage_bytes{type="total"}'
KEYS = "ocache_keys_total"  # with expired ones, until they are swept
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


def age(node):
    """Fills it twice over with overwrites, deletes and TTLs, and restarts it to sync all that."""
    with Conn(node.resp_port) as c:
        for turn in range(40):
            keys = new_keys(200, 20)
            assert puts(c, keys, 30_000) and puts(c, keys[:20], 300)
            assert c("DEL", *keys[20:40]) == 20
            assert puts(c, new_keys(2, 20), 300_000) and puts(c, new_keys(200, 20), 100)
            assert c("SELECT", 1) == "OK" and puts(c, [f"brief/{turn}"], 100, "PX", 1)
            assert puts(c, ["deleted"], 100) and c("DEL", "deleted") == 1 and c("SELECT", 0) == "OK"
    assert node.metrics()["ocache_disk_usage_ratio"] > 0.75
    assert node.stop() == 0
    return node.start()


def lose_power(node, tmp_path):
    """The disk loses nothing, but the node cannot know. Returns how many values it drops."""
    node.kill()
    return booted(node, tmp_path, uuid.uuid4()).start().metrics()["ocache_recovery_dropped_values"]


@pytest.mark.parametrize("evicts", [False, True])
def test_refills_of_expired_keys_put_no_other_value_in_doubt(new_node, tmp_path, evicts):
    node, pages = age(new_node(*ARGS)), [f"page/{i}" for i in range(100)]
    with Conn(node.resp_port) as c:
        for turn in range(6):
            assert puts(c, pages, 100, "EX", 2, "NX")
            assert puts(c, new_keys(200 if evicts else 0, 20), 30_000)
            wait_for(lambda: c("EXISTS", *pages) == 0, 60, "the pages to expire")
            if turn % 2:  # The sweep leaves a tombstone only for a key that was refilled before it.
                wait_for(lambda: node.metrics()[KEYS] == len(c("KEYS", "*")), 60, "the sweep")
        assert puts(c, pages, 100, "EX", 2, "NX")
    assert lose_power(node, tmp_path) <= len(pages)


def test_the_keys_of_a_transaction_share_one_slow_fsync(shimmed_node, tmp_path):
    """A second wait would use up the budget, and put all values in doubt."""
    node, keys = age(shimmed_node(["-DSYNC_US=50000"], *ARGS)), new_keys(20, 20)
    with Conn(node.resp_port) as c:
        assert puts(c, keys, 100)
    assert node.stop() == 0
    with Conn(node.start().resp_port) as c:
        assert c("MULTI") == "OK"
        assert [c("SET", key, "new") for key in keys] == ["QUEUED"] * len(keys)
        assert c("EXEC") == ["OK"] * len(keys)
    assert lose_power(node, tmp_path) <= len(keys)


def test_flushdb_writes_no_record_for_each_key_once_another_databases_keys_have_gone(new_node):
    node, records = age(new_node(*ARGS)), "ocache_log_appended_records_total"
    with Conn(node.resp_port) as c:
        assert c("SELECT", 1) == "OK" and puts(c, ["deleted"], 100) and c("DEL", "deleted") == 1
        assert puts(c, ["brief"], 100, "PX", 1)
        wait_for(lambda: c("EXISTS", "brief") == 0, 60, "the key to expire")
        assert c("SELECT", 0) == "OK"
        before, count = node.metrics()[records], c("DBSIZE")
        assert count > 5000 and c("FLUSHDB") == "OK" and c("DBSIZE") == 0
    assert node.metrics()[records] < before + count / 10
    node.kill()
    with Conn(node.start().resp_port) as c:
        assert c("DBSIZE") == 0
