"""Chains keep their beginnings on every tier, with real managers and real files."""

import random
import struct
import time
from pathlib import Path
from urllib.parse import quote

import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import restored
from kvssd import empty_pool, record, ssd, wait_idle
from privileges import private_mounts

from orbitkv import Chain

KIB, MIB = 1 << 10, 1 << 20
BLOCK = 4 * KIB
UNREACHABLE = "orbitkv_cache_unreachable_bytes"
ON_SSD = "orbitkv_ssd_resident_blocks"


def model(manager, block_bytes=BLOCK):
    return manager.connect().namespace("model", block_bytes)


def prefill(blocks, keys, step, data=None, after_step=lambda: None):
    size = blocks.block_bytes
    data = data or bytes(len(keys) * size)
    for i in range(0, len(keys), step):
        part = Chain(keys[i : i + step], parent=keys[i - 1] if i else b"")
        blocks.save(part, data[i * size : (i + step) * size])
        after_step()


def present(blocks, keys):
    return sum(blocks.lookup([key]) for key in keys)


def unreachable(manager):
    return [manager.metric(UNREACHABLE, tier=tier) for tier in ("ram", "ssd")]


def test_requests_that_share_their_saves_each_lose_their_end(kv):
    manager = kv.manager("--pool-size=4mb")
    blocks, prompts = model(manager), [hashes(192, i) for i in range(4)]
    for at in range(0, 192, 8):
        step = Chain()
        for keys in prompts:
            step.add(Chain(keys[at : at + 8], parent=keys[at - 1] if at else b""))
        assert blocks.save(step, bytes(32 * BLOCK)) == 32
    # The engine has the beginning of this one on its GPU.
    assert restored(blocks, prompts[0][-8:]) == bytes(8 * BLOCK)
    prefill(blocks, hashes(512, "other"), 64)
    usable = [blocks.lookup(keys) for keys in prompts]
    assert usable == [present(blocks, keys) for keys in prompts]
    assert (usable[0], sum(usable)) == (192, 512)
    assert unreachable(manager) == [0, 0]


def test_a_prompt_that_exceeds_the_pool_keeps_its_beginning(kv):
    manager = kv.manager("--pool-size=2mb")
    blocks, keys = model(manager), hashes(1000)
    prefill(blocks, keys, 50)
    assert blocks.lookup(keys) == 512
    assert manager.metric("orbitkv_save_blocks_total", outcome="no_room") == 488


def test_a_chain_that_was_cut_does_not_stop_the_others_in_its_save(kv):
    manager = kv.manager("--pool-size=4mb")
    blocks, cut, whole = model(manager), hashes(610, "cut"), hashes(200, "whole")
    prefill(blocks, cut[:10], 10)
    prefill(blocks, hashes(1024, "other"), 1024)
    step = Chain(cut[10:], parent=cut[9])
    step.add(Chain(whole))
    assert blocks.save(step, bytes(800 * BLOCK)) == 0
    assert (present(blocks, cut), blocks.lookup(whole)) == (0, 200)


def test_a_save_that_brings_back_an_evicted_prefix_stores_its_branches(kv):
    manager = kv.manager("--pool-size=1mb")
    blocks, first, branch = model(manager), hashes(4, "first"), hashes(3, "branch")
    prefill(blocks, first[:2], 2)
    prefill(blocks, hashes(256, "other"), 256)
    assert present(blocks, first) == 0
    step = Chain(first)
    step.add(Chain(branch[:1], parent=first[1]))
    assert blocks.save(step, bytes(5 * BLOCK)) == 5
    assert blocks.save(Chain(branch[1:], parent=branch[0]), bytes(2 * BLOCK)) == 2
    assert (blocks.lookup(first), blocks.lookup(first[:2] + branch)) == (4, 5)


@pytest.mark.parametrize("read", ["query", "restore"])
def test_a_read_links_the_saves_of_a_client_that_names_no_parent(kv, read):
    manager = kv.manager("--pool-size=1mb")
    blocks, keys = model(manager), hashes(192)
    for i in range(0, 192, 16):
        assert blocks.save(keys[i : i + 16], bytes(16 * BLOCK)) == 16
    if read == "query":
        with blocks.start_query(keys) as lease:
            assert lease.wait() == 192
    else:
        assert restored(blocks, keys) == bytes(192 * BLOCK)
    for i in range(0, 192, 16):  # The beginning is now the oldest part.
        assert restored(blocks, keys[i : i + 16]) == bytes(16 * BLOCK)
    for seed in range(40):
        blocks.save(hashes(8, f"other {seed}"), bytes(8 * BLOCK))
        restored(blocks, hashes(8, f"other {seed}"))
        if blocks.lookup(keys[-1:]) == 0:
            break
    assert 0 < blocks.lookup(keys) == present(blocks, keys) < 192


def test_the_gauge_follows_a_block_that_leaves_and_returns(kv):
    manager = kv.manager()
    blocks, keys = model(manager), hashes(100)
    prefill(blocks, keys, 10)
    assert manager.post(f"/cache/memory/cleanup?hash={quote(keys[29])}")[0] == 200
    assert (blocks.lookup(keys), present(blocks, keys)) == (29, 99)
    wait_for(lambda: unreachable(manager) == [70 * BLOCK, 0], "the GC pass")
    assert blocks.save(Chain(keys[29:30], parent=keys[28]), bytes(BLOCK)) == 1
    wait_for(lambda: unreachable(manager) == [0, 0], "the next GC pass")


def test_large_blocks_move_leased_small_ones_and_change_no_byte(kv):
    manager = kv.manager("--pool-size=4mb")
    small, large = model(manager), model(manager, 40 * BLOCK)
    prompts = [(hashes(128, i), payload(128 * BLOCK, i)) for i in range(8)]
    for at in range(128):
        for keys, data in prompts:
            step = Chain(keys[at : at + 1], parent=keys[at - 1] if at else b"")
            assert small.save(step, data[at * BLOCK : (at + 1) * BLOCK]) == 1
    leases = [small.start_query(keys) for keys, _ in prompts[::4]]
    assert [lease.wait() for lease in leases] == [128, 128]
    large_data = payload(8 * 40 * BLOCK, "large")
    assert large.save(hashes(8, "large"), large_data) == 8
    assert manager.metric("orbitkv_cache_block_evictions_total") <= 9 * 40
    assert manager.metric("orbitkv_pool_moved_bytes_total") > 0
    for keys, data in prompts:
        assert restored(small, keys) == data[: present(small, keys) * BLOCK]
    assert restored(large, hashes(8, "large")) == large_data


def test_a_save_that_pauses_while_it_clears_a_range_stores_every_block(kv):
    manager = kv.manager("--pool-size=96mb")
    small, large = model(manager, MIB), model(manager, 20 * MIB)
    prompts = [(hashes(24, i), payload(24 * MIB, i)) for i in range(4)]
    for at in range(24):
        for keys, data in prompts:
            step = Chain(keys[at : at + 1], parent=keys[at - 1] if at else b"")
            assert small.save(step, data[at * MIB : (at + 1) * MIB]) == 1
    large_data = payload(40 * MIB, "large")
    assert large.save(hashes(2, "large"), large_data) == 2
    assert manager.metric("orbitkv_pool_moved_bytes_total") > 16 * MIB
    assert manager.metric("orbitkv_cache_block_evictions_total") <= 44
    assert manager.metric("orbitkv_pool_alloc_failures_total") == 0
    assert restored(large, hashes(2, "large")) == large_data
    assert all(restored(small, keys) == data for keys, data in prompts[2:])


def test_a_read_from_ssd_pauses_while_it_clears_a_range(kv, disk):
    manager = kv.manager("--pool-size=96mb", *ssd(disk))
    small, large = model(manager, MIB), model(manager, 20 * MIB)
    large_data = payload(20 * MIB, "large")
    assert large.save(hashes(1, "large"), large_data) == 1
    empty_pool(manager)
    prompts = [hashes(24, i) for i in range(4)]
    for at in range(24):
        for keys in prompts:
            assert small.save(Chain([keys[at]], parent=keys[at - 1] if at else b""), bytes(MIB))
    wait_idle(manager)
    assert restored(large, hashes(1, "large")) == large_data
    moved = manager.metric("orbitkv_pool_moved_bytes_total")
    assert moved > 8 * MIB
    assert manager.metric("orbitkv_ssd_prefetch_pauses_total") >= moved // (4 * MIB) - 1
    assert manager.metric("orbitkv_pool_alloc_failures_total") == 0


def test_a_prompt_on_two_disks_loses_its_end_after_a_restart(kv, tmp_path):
    manager = kv.manager(*ssd(tmp_path / "a", tmp_path / "b", capacity="8mb"), "--pool-size=1mb")
    keys, data = hashes(1536), payload(1536 * BLOCK)
    prefill(model(manager), keys, 128, data, lambda: wait_idle(manager))
    manager.kill()
    blocks = model(manager.start())
    for seed in range(6):
        prefill(blocks, hashes(128, f"other {seed}"), 128, after_step=lambda: wait_idle(manager))
    usable = blocks.lookup(keys)
    # Of 2,048 pages, 3 % are for indexes and moves. An eighth of the rest may be dead.
    assert 2048 * 0.97 * 7 / 8 - 6 * 128 < usable == present(blocks, keys) <= 1280
    assert restored(blocks, keys) == data[: usable * BLOCK]
    assert unreachable(manager) == [0, 0]


def test_a_slow_disk_skips_only_tails(kv, disk, faults):
    manager = kv.manager(*ssd(disk), "--pool-size=2mb", env=faults.env)
    blocks, prompts = model(manager), [hashes(200, seed) for seed in range(12)]
    faults.on("slow")
    for keys in prompts:
        prefill(blocks, keys, 20)
    faults.off()
    empty_pool(manager)
    usable = [blocks.lookup(keys) for keys in prompts]
    assert 0 < sum(usable) == manager.metric(ON_SSD)
    assert unreachable(manager) == [0, 0]


@pytest.mark.parametrize("backend", ["auto", "threads"])
def test_blocks_that_are_read_move_out_of_their_segments(kv, disk, backend):
    manager = kv.manager(*ssd(disk, capacity="4mb"), f"--ssd-backend={backend}")
    blocks, rng = model(manager), random.Random(1)
    talks = [(hashes(4, i), payload(4 * BLOCK, i)) for i in range(60)]
    for keys, data in talks:
        assert blocks.save(keys, data) == 4
        prefill(blocks, hashes(10, rng.random()), 10)
    for _ in range(8):
        wait_idle(manager)
        assert all(restored(blocks, keys) == data for keys, data in talks)  # From the pool.
        prefill(blocks, hashes(300, rng.random()), 300)
    wait_idle(manager)
    assert 0 < manager.metric("orbitkv_ssd_moved_bytes_total") <= 2 * 240 * BLOCK
    assert manager.stop() == 0
    blocks = model(manager.start())
    assert all(restored(blocks, keys) == data for keys, data in talks)


def test_the_blocks_after_a_damaged_one_leave_the_ssd_and_the_catalog(kv, disk):
    manager = kv.member(kv.etcd(), "a", ["a"], *ssd(disk))
    blocks, keys, data = model(manager), hashes(40), payload(40 * BLOCK)
    prefill(blocks, keys, 10, data)
    empty_pool(manager)
    (segment,) = disk.glob("*.blocks")
    with open(segment, "r+b") as file:
        file.seek(5 * BLOCK)
        file.write(bytes(BLOCK))
    assert restored(blocks, keys[:10]) == data[: 5 * BLOCK]
    manager.wait_metric(ON_SSD, 5)
    assert unreachable(manager) == [0, 0]
    empty_pool(manager)
    manager.sync()
    assert manager.metric("orbitkv_catalog_store_entries") == 5


def frames(index):
    """The epoch and the bytes of each frame, checked as the first release checks them."""
    while index:
        length, version = struct.unpack_from("<II", index, 8)
        frame, index = index[:length], index[length:]
        epoch, slots, count = struct.unpack_from("<Q32xII", frame, 32)
        hashes_at = 80 + 8 * slots + 9 * count
        lengths = frame[hashes_at - count : hashes_at]
        assert version == 1 and frame == record(b"OKVI", 1, frame[16:])
        assert all(lengths) and hashes_at + sum(lengths) == length
        yield epoch, frame


def test_a_directory_without_links_opens_whole(kv, disk):
    manager = kv.manager(*ssd(disk))
    keys, data = hashes(30), payload(30 * BLOCK)
    prefill(model(manager), keys, 10, data)
    assert manager.stop() == 0
    (path,) = disk.glob("*.index")
    old = b"".join(frame for epoch, frame in frames(path.read_bytes()) if epoch == 0)
    assert len(old) < path.stat().st_size
    path.write_bytes(old)
    assert restored(model(manager.start()), keys) == data
    assert manager.metric("orbitkv_ssd_damaged_segments_total") == 0


def test_the_capacity_grows_when_the_file_system_has_room_again(kv, disk):
    disk.mkdir()
    script = 'mount -t tmpfs -o size=16m ssd "$0" && head -c 15M /dev/zero >"$0/other" && exec "$@"'
    wrap = [*private_mounts(), "sh", "-c", script, disk]
    manager = kv.manager(*ssd(disk, capacity="8mb"), wrap=wrap)
    assert manager.metric("orbitkv_ssd_capacity_bytes") == MIB
    assert "less free space than --ssd-cache-capacity" in manager.log()
    Path(f"/proc/{manager.pid}/root{disk}/other").unlink()
    manager.wait_metric("orbitkv_ssd_capacity_bytes", 8 * MIB)
    prefill(model(manager), hashes(1536), 1536)
    manager.wait_metric(ON_SSD, 1536)


def test_directories_on_one_file_system_share_its_free_space(kv, disk):
    disk.mkdir()
    script = 'mount -t tmpfs -o size=32m ssd "$0" && head -c 16M /dev/zero >"$0/other" && exec "$@"'
    wrap = [*private_mounts(), "sh", "-c", script, disk]
    manager = kv.manager(*ssd(disk / "a", disk / "b"), wrap=wrap)

    def capacity_mib():
        return round(manager.metric("orbitkv_ssd_capacity_bytes") / MIB)

    assert capacity_mib() == 15  # A 32nd stays free.
    Path(f"/proc/{manager.pid}/root{disk}/other").unlink()
    wait_for(lambda: capacity_mib() == 31, "both directories to grow")


def test_a_directory_keeps_its_blocks_when_another_joins_its_file_system(kv, disk):
    disk.mkdir()
    script = 'mount -t tmpfs -o size=32m ssd "$0" && exec "$@"'
    holder = kv.manager(wrap=[*private_mounts(), "sh", "-c", script, disk])
    mounted = Path(f"/proc/{holder.pid}/root{disk}")
    first = kv.manager(*ssd(mounted / "a"))
    prefill(model(first), hashes(5120), 512)  # 20 MiB
    first.wait_metric(ON_SSD, 5120)
    assert first.stop() == 0
    second = kv.manager(*ssd(mounted / "a", mounted / "b"))
    assert round(second.metric("orbitkv_ssd_capacity_bytes") / MIB) == 31
    assert len(restored(model(second), hashes(5120))) == 20 * MIB


def test_a_slow_read_of_a_large_block_is_no_stall(kv, disk, faults):
    flags = ssd(disk, capacity="1gb", timeout_ms=300)
    manager = kv.manager(*flags, "--ssd-backend=threads", "--pool-size=256mb", env=faults.env)
    blocks, keys, data = model(manager, 80 * MIB), hashes(1), payload(MIB) * 80
    assert blocks.save(keys, data) == 1
    empty_pool(manager)
    faults.on("slow")
    start = time.monotonic()
    assert restored(blocks, keys) == data
    assert time.monotonic() - start > 0.3
