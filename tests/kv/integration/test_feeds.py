"""The feed of a namespace's removals, on managers without an event port."""

import pytest
from kvharness import hashes, wait_for
from kvpeers import PATIENT, empty_pool
from kvssd import ssd, wait_idle

from orbitkv import ClosedError, Error, Source, UnavailableError

FEEDS = "orbitkv_events_feeds"


def find(feed, keys):
    with feed.start_find(keys) as operation:
        found = operation.wait()
        (sources,) = operation.sources()
    assert found == len(keys) - sources.count(Source.MISS)
    return list(sources)


def save(blocks, keys):
    assert blocks.save(keys, bytes(len(keys) * blocks.block_bytes)) == len(keys)


def test_each_feed_reports_the_evictions_of_its_own_namespace(kv):
    manager = kv.manager("--pool-size=8mb")
    ours, other = (manager.connect().namespace(name, 1 << 20) for name in ("ours", "other"))
    feeds, keys = [ours.open_feed(), ours.open_feed()], [b"a", b"b" * 255, b"c" * 32]
    save(ours, keys)
    for feed in feeds:
        assert find(feed, [b"absent", *keys]) == [Source.MISS] + [Source.DRAM] * 3
        assert feed.read() == []
    for seed in range(3):
        save(other, hashes(8, seed))
    for feed in feeds:
        assert sorted(feed.read()) == keys
        assert feed.read() == []
    assert manager.metric(FEEDS) == 2
    ours.close()
    manager.wait_metric(FEEDS, 0)
    with pytest.raises(ClosedError):
        feeds[0].read()


def test_a_block_on_ssd_stays_until_a_drop_and_the_feed_outlasts_that(kv, disk):
    manager = kv.manager(*ssd(disk))
    blocks = manager.connect().namespace("model", 4096)
    feed, removed = blocks.open_feed(), []
    for seed in range(2):
        keys = hashes(4, seed)
        save(blocks, keys)
        assert find(feed, keys) == [Source.DRAM] * 4
        wait_idle(manager)
        empty_pool(manager)
        assert (find(feed, keys), feed.read()) == ([Source.SSD] * 4, [])
        blocks.drop()
        assert find(feed, keys) == [Source.MISS] * 4
        wait_for(lambda: removed.extend(feed.read()) or len(removed) >= 4, "the sweep")
        assert sorted(removed) == sorted(keys)
        removed.clear()


def test_a_peers_block_is_found_only_after_it_was_fetched(kv):
    a, b = kv.cluster("a", "b", flags=PATIENT)
    save(a.connect().namespace("model", 8), hashes(2))
    a.sync()
    blocks = b.connect().namespace("model", 8)
    feed = blocks.open_feed()
    assert blocks.lookup(hashes(2)) == 2
    assert find(feed, hashes(2)) == [Source.MISS] * 2
    assert blocks.prefetch(hashes(1)) == 1
    assert find(feed, hashes(2)) == [Source.DRAM, Source.MISS]


def test_a_feed_that_is_read_wraps_around_and_an_unread_one_ends(kv):
    manager = kv.manager("--pool-size=128mb")
    blocks = manager.connect().namespace("model", 8)
    read, unread = blocks.open_feed(), blocks.open_feed()
    for seed in range(2):
        keys = [key * 7 for key in hashes(10000, seed)]  # 2.25 MB of the feed's 4 MiB
        save(blocks, keys)
        assert find(read, keys) == find(unread, keys) == [Source.DRAM] * 10000
        empty_pool(manager)
        assert sorted(read.read()) == sorted(keys)
    for call in unread.read, lambda: unread.start_find(keys):
        with pytest.raises(UnavailableError, match="were not read"):
            call()


def test_a_feed_ends_with_its_manager(manager):
    blocks = manager.connect().namespace("model", 8)
    feed = blocks.open_feed()
    find(feed, hashes(1))
    manager.kill()
    with pytest.raises(UnavailableError, match="is it running"):
        blocks.open_feed()
    manager.start()
    save(blocks, hashes(1))
    with pytest.raises(UnavailableError, match="with its connection"):
        feed.read()
    assert find(blocks.open_feed(), hashes(1)) == [Source.DRAM]


def test_a_tenant_has_its_part_of_the_feeds(kv):
    manager = kv.manager(*(f"--tenant=t{i}:user:{4000 + i}:1mb" for i in range(31)))
    blocks = manager.connect().namespace("model", 8)
    *allowed, extra = (blocks.open_feed() for _ in range(256 // 32 + 1))
    for feed in allowed:
        find(feed, hashes(1))
    with pytest.raises(Error, match="already has 8 feeds"):
        find(extra, hashes(1))
    allowed[0].close()
    assert find(extra, hashes(1)) == [Source.MISS]
