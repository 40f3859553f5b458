"""The SSD tier, with real managers and real files."""

import itertools
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from kvharness import SANITIZER_REPORT, hashes, payload, wait_for
from kvpeers import (
    LONG_LEASE,
    NO_STALLS,
    PATIENT,
    assert_readable,
    restored,
    wait_members,
)
from kvssd import empty_pool, record, ssd, tiers, wait_idle
from privileges import private_mounts

KIB, MIB = 1 << 10, 1 << 20
BLOCK = 64 * KIB
READ_BYTES = "orbitkv_ssd_prefetch_bytes_total"
WRITE_BYTES = "orbitkv_ssd_write_bytes_total"
ON_SSD = "orbitkv_ssd_resident_blocks"
SKIPS = "orbitkv_ssd_write_admission_skips_total"
FAILING = "orbitkv_ssd_failing_paths"
BACKENDS = ["--ssd-backend=auto", "--ssd-backend=threads"]


def model(manager, slots=BLOCK):
    return manager.connect().namespace("model", slots)


def saved(blocks, count, seed=0):
    keys, data = hashes(count, seed), payload(count * blocks.block_bytes, seed)
    assert blocks.save(keys, data) == count
    return keys, data


def on_ssd_only(manager, count, seed=0):
    chain = saved(model(manager), count, seed)
    empty_pool(manager)
    return chain


def wait_for_idle_directories(manager):
    """Each directory writes its state at start, and a busy one gets no blocks."""
    model(manager).drop()


def stop_during(manager, faults):
    """Ends the faults once the stop has reached the SSD tier. The stop must then succeed."""
    with manager.clock.slowed(10):  # A stop writes the queue for 5 s.
        manager.process.terminate()
        wait_for(lambda: "flushing the SSD tier" in manager.log(), "the flush to begin")
        faults.off()
        assert manager.wait() == 0


def flip(path, offset):
    with open(path, "r+b") as file:
        byte = os.pread(file.fileno(), 1, offset)
        os.pwrite(file.fileno(), bytes([byte[0] ^ 1]), offset)


def file_bytes(directory):
    """Of the segments. A file may be deleted meanwhile."""
    total = 0
    for path in directory.glob("orbitkv-*"):
        try:
            total += path.stat().st_size
        except FileNotFoundError:
            continue
    return total


def refusal(kv, *flags, **options):
    manager = kv.manager(*flags, start=False, **options)
    manager.spawn()
    assert manager.wait() == 1
    return manager.log()


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("slots", [[1], [5000, 1, 70000], [192 * KIB], [MIB + 1, MIB]])
def test_evicted_blocks_come_back_from_ssd(kv, disk, slots, backend):
    manager = kv.manager(*ssd(disk), backend)
    blocks = model(manager, slots)
    keys, data = saved(blocks, 9)
    empty_pool(manager)
    assert manager.metric(WRITE_BYTES) == len(data)

    assert blocks.lookup(keys) == 9
    assert manager.metric(READ_BYTES) == 0
    assert restored(blocks, [*keys, b"absent"]) == data
    assert restored(blocks, keys[:4]) == data[: 4 * sum(slots)]
    assert tiers(manager) == {"ram": 4, "ssd": 9, "remote": 0, "miss": 1}
    assert manager.metric("orbitkv_ssd_misses_total", reason="not_found") == 1
    wait_idle(manager)
    assert manager.metric(READ_BYTES) == manager.metric(WRITE_BYTES) == len(data)


def test_a_prefix_may_exceed_the_pool_and_is_spread_over_the_directories(kv, tmp_path):
    disks = [tmp_path / "a", tmp_path / "b", tmp_path / "c"]
    manager = kv.manager(*ssd(*disks), "--pool-size=2mb")
    wait_for_idle_directories(manager)
    blocks, keys, data = model(manager), hashes(128), payload(128 * BLOCK)
    for i in range(0, 128, 16):
        assert blocks.save(keys[i : i + 16], data[i * BLOCK : (i + 16) * BLOCK]) == 16
        wait_idle(manager)
    assert restored(blocks, keys) == data
    assert manager.metric(READ_BYTES) >= len(data) - 2 * MIB
    assert all(file_bytes(disk) >= BLOCK for disk in disks)
    wait_idle(manager)


def test_queries_for_the_same_blocks_share_a_read_within_the_budget(kv, disk, faults):
    manager = kv.manager(
        *ssd(disk), f"--query-budget={20 * BLOCK}", "--query-stall-ms=600000", env=faults.env
    )
    keys, _ = on_ssd_only(manager, 16)
    other_keys, _ = on_ssd_only(manager, 16, "other")
    blocks = model(manager)
    faults.on("stall_read")
    queries = [blocks.start_query(chain) for chain in (keys, keys, keys[:3], other_keys)]
    assert blocks.lookup(keys) == 16  # Requests start in order, so the queries have started.
    assert manager.metric("orbitkv_inflight_bytes") == 16 * BLOCK
    queries.pop(2).close()
    faults.off()
    assert [query.wait() for query in queries[:2]] == [16, 16]
    assert manager.metric(READ_BYTES) == 16 * BLOCK
    for query in queries:
        assert query.wait() == 16
        query.close()
    wait_idle(manager)


def test_the_reuse_policy_writes_only_blocks_that_were_restored(kv, disk):
    manager = kv.manager(*ssd(disk), "--ssd-write-policy=reuse")
    blocks = model(manager)
    keys, data = saved(blocks, 8)
    assert restored(blocks, keys[:3]) == data[: 3 * BLOCK]
    empty_pool(manager)
    assert restored(blocks, keys) == data[: 3 * BLOCK]


def test_the_capacity_holds_and_blocks_in_use_stay(kv, disk):
    manager = kv.manager(*ssd(disk, capacity="8mb"))
    blocks = model(manager)
    cold, hot = saved(blocks, 2, "cold"), saved(blocks, 2, "hot")
    for seed in range(40):
        last = saved(blocks, 8, seed)
        empty_pool(manager)
        assert file_bytes(disk) <= 8 * MIB
        assert restored(blocks, hot[0]) == hot[1]
    assert restored(blocks, cold[0]) == b""
    assert restored(blocks, last[0]) == last[1]
    wait_idle(manager)
    assert manager.metric("orbitkv_ssd_resident_bytes") > 7 * MIB
    assert manager.metric("orbitkv_ssd_evictions_total") > 0

    assert manager.stop() == 0
    smaller = kv.manager(*ssd(disk, capacity="2mb"))
    wait_for(lambda: file_bytes(disk) <= 2 * MIB, "the old segments to go")
    assert restored(model(smaller), last[0]) == last[1]


# ---- restarts ----


def test_a_stop_writes_the_queue(kv, disk, faults):
    kv.control_clock()
    manager = kv.manager(*ssd(disk), env=faults.env)
    faults.on("stall_write")
    keys, data = saved(model(manager), 1)
    faults.wait_stalled()
    more_keys, more_data = saved(model(manager), 1, "queued")
    stop_during(manager, faults)
    assert "queued_blocks=1" in manager.log()
    assert restored(model(manager.start()), keys + more_keys) == data + more_data


def test_kill_9_in_mid_write_loses_only_unwritten_blocks(kv, disk):
    manager, written = kv.manager(*ssd(disk)), []
    for turn in range(6):
        blocks = model(manager)
        written.append(saved(blocks, 8, turn))
        wait_idle(manager)
        cut_keys, cut_data = saved(blocks, 128, f"cut {turn}")
        manager.kill()
        blocks = model(manager.start())
        assert all(restored(blocks, keys) == data for keys, data in written)
        assert cut_data.startswith(restored(blocks, cut_keys))
        assert manager.metric("orbitkv_ssd_prefetch_failures_total") == 0
        assert tiers(manager)["ssd"] >= 8 * len(written)


@pytest.mark.long
@pytest.mark.parametrize("member", [False, True], ids=["standalone", "member"])
def test_it_serves_100000_blocks_after_kill_9(kv, disk, member):
    """A member serves its own engines before its old lease has expired."""
    flags = ssd(disk, capacity="1gb")
    disk.mkdir()
    kv.callback(shutil.rmtree, disk)  # After the manager's end, or that rewrites its state file.
    if member:
        etcd, ttl = kv.etcd(), "--membership-ttl-secs=600"
        kv.member(etcd, "a", ["a"], ttl)
        manager = kv.member(etcd, "b", ["a"], ttl, f"--addr=127.0.0.1:{kv.reserve_port()}", *flags)
    else:
        manager = kv.manager(*flags)
    blocks, keys = model(manager, 8), hashes(100_000)
    data = payload(8 * len(keys))
    for i in range(0, len(keys), 10_000):
        assert blocks.save(keys[i : i + 10_000], data[8 * i : 8 * (i + 10_000)]) == 10_000
        wait_idle(manager)
    manager.kill()
    manager.start(ready=not member)
    wait_for(lambda: blocks.lookup(keys[:1]), "the SSD to be served")
    assert manager.metric(ON_SSD) == len(keys)
    assert model(manager, 8).lookup(keys) == len(keys)
    assert restored(model(manager, 8), keys[-1000:]) == data[-8000:]


def test_a_directory_has_one_manager(kv, disk, tmp_path):
    first = kv.manager(*ssd(disk))
    keys, data = on_ssd_only(first, 4)
    (tmp_path / "alias").symlink_to(disk)
    assert "in use by another manager" in refusal(kv, *ssd(tmp_path / "alias"))
    assert "given twice" in refusal(kv, *ssd(tmp_path / "x", tmp_path / "x"))
    assert "No such file" in refusal(kv, *ssd(tmp_path / "not" / "mounted"))
    assert restored(model(first), keys) == data


def test_other_files_are_left_alone(kv, disk, tmp_path):
    disk.mkdir()
    names = ["notes", "orbitkv-1.blocks", "orbitkv-0000000000000000.index.bak", "orbitkv.log"]
    for name in names:
        (disk / name).write_text(name)
    (tmp_path / "target").write_text("target")
    (disk / "orbitkv-0000000000000001.blocks").symlink_to(tmp_path / "target")
    (disk / "orbitkv-0000000000000002.index").mkdir()
    manager = kv.manager(*ssd(disk, capacity="1mb"))
    for seed in range(3):
        on_ssd_only(manager, 16, seed)
        assert manager.stop() == 0
        manager.start()
    assert [(disk / name).read_text() for name in names] == names
    assert (disk / "orbitkv-0000000000000001.blocks").read_text() == "target"
    assert (disk / "orbitkv-0000000000000002.index").is_dir()


def test_a_newer_format_is_refused_and_kept(kv, disk):
    manager = kv.manager(*ssd(disk))
    on_ssd_only(manager, 4)
    assert manager.stop() == 0
    (disk / "orbitkv.state").write_bytes(record(b"OKVS", 2, b""))
    before = {path: path.read_bytes() for path in disk.iterdir()}
    assert "another format than version 1" in refusal(kv, *ssd(disk))
    assert {path: path.read_bytes() for path in disk.iterdir()} == before


# ---- peers ----


def test_a_chain_whose_beginning_is_on_an_absent_peer_outlasts_a_restart(kv, tmp_path):
    etcd = kv.etcd()
    a, b = (kv.member(etcd, n, "a", *PATIENT, *ssd(tmp_path / n)) for n in "ab")
    keys, data = hashes(8), payload(8 * BLOCK)
    for manager in a, b:
        assert model(manager).save(keys[:4], data[: 4 * BLOCK]) == 4
        wait_idle(manager)
    assert b.stop() == 0
    assert a.stop() == 0
    beginning = list((tmp_path / "a").glob("orbitkv-*"))
    assert model(a.start()).save(keys, data) == 8
    wait_idle(a)
    assert a.stop() == 0
    for path in beginning:  # As after the eviction of a duplicate.
        path.unlink()
    wait_members(a.start(), b.start())
    a.sync()
    assert restored(model(b), keys) == data


def test_a_peer_reads_blocks_that_are_only_on_ssd_also_after_a_restart(kv, disk):
    etcd = kv.etcd()
    b = kv.member(etcd, "b", ["b"], *PATIENT)
    a = kv.member(
        etcd, "a", ["b"], *PATIENT, *ssd(disk), "--pool-size=4mb", "--drain-timeout-secs=0"
    )
    wait_members(a, b)
    slots = [BLOCK - 100, 100]
    keys, data = hashes(150), payload(150 * BLOCK)
    for i in range(0, 150, 30):
        assert model(a, slots).save(keys[i : i + 30], data[i * BLOCK : (i + 30) * BLOCK]) == 30
        empty_pool(a)
    for restart in (False, True):
        if restart:
            assert a.stop() == 0
            a.start()  # No engine opens the namespace there.
            wait_members(a, b)
        a.sync()
        assert restored(model(b, slots), keys) == data
        assert a.metric(READ_BYTES) >= len(data)
        empty_pool(b)
        wait_idle(a)
    assert b.metric("orbitkv_remote_fetch_bytes_total") >= 2 * len(data)


def test_a_long_request_of_a_peer_is_read_in_parts_and_only_once(kv, disk):
    etcd, pool = kv.etcd(), "--pool-size=160mb"
    a = kv.member(etcd, "a", ["a"], *PATIENT, *ssd(disk), pool)
    b = kv.member(etcd, "b", ["a"], *PATIENT, pool)
    wait_members(a, b)
    keys, data = saved(model(a, MIB), 70)
    empty_pool(a)
    a.sync()
    assert restored(model(b, MIB), keys) == data
    wait_idle(a, b)
    assert a.metric(READ_BYTES) == len(data)


def test_a_prefix_may_span_the_pool_the_ssd_and_a_peer(kv, disk):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], *PATIENT, *ssd(disk))
    b = kv.member(etcd, "b", ["a"], *PATIENT)
    wait_members(a, b)
    keys, data = hashes(12), payload(12 * BLOCK)

    def save_every_third(manager, first):
        for i in range(first, 12, 3):
            assert model(manager).save([keys[i]], data[i * BLOCK : (i + 1) * BLOCK]) == 1

    save_every_third(a, 0)
    empty_pool(a)
    save_every_third(b, 1)
    save_every_third(a, 2)
    b.sync()
    blocks = model(a)
    assert blocks.lookup(keys) == 12
    assert restored(model(a), keys) == data
    assert a.metric(READ_BYTES) == 4 * BLOCK
    assert a.metric("orbitkv_remote_fetch_bytes_total") >= 4 * BLOCK
    assert tiers(a) == {"ram": 4, "ssd": 4, "remote": 4, "miss": 0}
    wait_idle(a, b)


def test_the_catalog_follows_the_ssd_and_a_peer_replaces_a_corrupt_copy(kv, disk):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], *PATIENT, *ssd(disk, capacity="2mb"))
    b = kv.member(etcd, "b", ["a"], *PATIENT)
    wait_members(a, b)
    for seed in range(4):
        keys, data = on_ssd_only(a, 16, seed)
    a.sync()
    assert 16 <= a.metric("orbitkv_catalog_store_entries") == a.metric(ON_SSD) < 32
    assert model(b).save(keys, data) == 16
    b.sync()
    flip(max(disk.glob("*.blocks")), 0)
    assert restored(model(a), keys) == data
    assert a.metric("orbitkv_ssd_prefetch_failures_total", reason="checksum") == 1
    wait_idle(a, b)


def test_a_peer_gives_up_on_a_stalled_ssd(kv, disk, faults):
    kv.control_clock()
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], LONG_LEASE, *ssd(disk), env=faults.env)
    b = kv.member(etcd, "b", ["a"], NO_STALLS, LONG_LEASE, "--peer-progress-timeout-ms=600")
    wait_members(a, b)
    keys, data = on_ssd_only(a, 4)
    a.sync()
    faults.on("stall_read")
    blocks = model(b)

    def misses_on_the_disk():
        assert restored(blocks, keys) == b""
        return a.metric("orbitkv_ssd_prefetch_inflight") > 0

    wait_for(misses_on_the_disk, "the source to read")
    wait_idle(b)
    faults.off()
    wait_idle(a)
    assert_readable(a, b, keys, data)
    wait_idle(a, b)


def test_a_changed_identity_misses_in_every_tier(kv, disk):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["a"], *PATIENT, *ssd(disk))
    b = kv.member(etcd, "b", ["a"], *PATIENT)
    wait_members(a, b)
    base = {"dtype": "bf16", "weights": "v1", "adapter": "none", "layout": "NHD", "rank": "0"}
    changes = {"dtype": "fp16", "weights": "v2", "adapter": "sql", "layout": "HND", "rank": "1"}
    others = [(str({**base, part: value}), [BLOCK]) for part, value in changes.items()]
    others.append((str(base), [BLOCK // 2, BLOCK // 2]))
    keys, data = saved(a.connect().namespace(str(base), BLOCK), 4)
    a.sync()
    for manager, tier in ((a, "ram"), (a, "ssd"), (b, "remote")):
        if tier != "ram":
            empty_pool(a)
        cache = manager.connect()
        for identity, slots in others:
            blocks = cache.namespace(identity, slots)
            assert (blocks.lookup(keys), restored(blocks, keys)) == (0, b"")
        assert restored(cache.namespace(str(base), BLOCK), keys) == data
    assert a.metric(READ_BYTES) == 2 * len(data)
    assert b.metric("orbitkv_remote_fetch_bytes_total") >= len(data)


# ---- faults ----


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda path: flip(path, 5 * BLOCK + 7), "checksum"),
        (lambda path: os.truncate(path, 5 * BLOCK + 7), "io_error"),
    ],
)
def test_a_corrupt_block_is_a_miss_and_can_be_saved_again(kv, disk, backend, damage, reason):
    manager = kv.manager(*ssd(disk), backend)
    keys, data = on_ssd_only(manager, 8)
    (segment,) = disk.glob("*.blocks")
    damage(segment)
    blocks = model(manager)
    assert restored(blocks, keys) == data[: 5 * BLOCK]
    assert manager.metric("orbitkv_ssd_misses_total", reason=reason) == 1
    assert blocks.lookup(keys) == 5
    manager.wait_metric("orbitkv_ssd_resident_blocks", 5)  # Those after it are unreachable.
    assert blocks.save(keys, data) == 8
    assert manager.metric("orbitkv_cache_unreachable_bytes", tier="ram") == 0
    empty_pool(manager)
    manager.kill()
    assert restored(model(manager.start()), keys) == data


@pytest.mark.parametrize(
    ("damage", "reason"), [(flip, "checksum"), (os.truncate, "io_error")], ids=["flip", "truncate"]
)
def test_a_batch_that_others_wait_behind_is_verified_too(kv, disk, faults, damage, reason):
    manager = kv.manager(*ssd(disk, capacity="16gb"), "--pool-size=128mb", env=faults.env)
    blocks = model(manager, MIB)
    keys, data = saved(blocks, 64)
    empty_pool(manager)
    (segment,) = disk.glob("*.blocks")
    damage(segment, 13 * MIB + 7)
    faults.on("slow")  # All batches are queued before the first one ends.
    assert restored(blocks, keys) == data[: 13 * MIB]
    assert manager.metric("orbitkv_ssd_misses_total", reason=reason) == 1
    wait_idle(manager)


def test_files_that_swap_their_contents_give_no_wrong_block(kv, disk):
    manager = kv.manager(*ssd(disk))
    keys, _ = on_ssd_only(manager, 4)
    assert manager.stop() == 0
    other_keys, _ = on_ssd_only(manager.start(), 4, "other")
    first, second = sorted(disk.glob("*.blocks"))
    contents = first.read_bytes()
    first.write_bytes(second.read_bytes())
    second.write_bytes(contents)
    assert restored(model(manager), keys) == restored(model(manager), other_keys) == b""
    wait_for(lambda: file_bytes(disk) == 0, "the useless segments to go")


@pytest.mark.parametrize(("pattern", "kept"), [("*.index", 4), ("*.state", 0)])
def test_damaged_metadata_loses_only_the_blocks_that_depend_on_it(kv, disk, pattern, kept):
    manager = kv.manager(*ssd(disk))
    keys, data = on_ssd_only(manager, 4)
    more_keys, _ = on_ssd_only(manager, 1, "more")
    manager.kill()
    (path,) = disk.glob(pattern)
    flip(path, path.stat().st_size - 1)
    assert restored(model(manager.start()), keys + more_keys) == data[: kept * BLOCK]
    assert manager.metric("orbitkv_ssd_damaged_segments_total") == 1
    keys, data = on_ssd_only(manager, 4, "new")
    manager.kill()
    assert restored(model(manager.start()), keys) == data


def test_a_directory_that_is_gone_leaves_the_others_working(kv, tmp_path):
    gone, good = tmp_path / "gone", tmp_path / "good"
    manager = kv.manager(*ssd(gone, good))
    wait_for_idle_directories(manager)
    chains = [on_ssd_only(manager, 4, seed) for seed in range(4)]
    shutil.rmtree(gone)
    blocks = model(manager)
    assert sorted(len(restored(blocks, keys)) for keys, _ in chains) == [0, 0, 4 * BLOCK, 4 * BLOCK]
    assert manager.metric("orbitkv_ssd_misses_total", reason="io_error") == 2
    seeds = itertools.count(4)

    def failing():
        keys, data = on_ssd_only(manager, 4, next(seeds))
        assert restored(blocks, keys) == data
        return manager.metric(FAILING) == 1

    wait_for(failing, "a write to fail")
    assert str(gone) in manager.log()


@pytest.mark.parametrize("backend", BACKENDS)
def test_a_failing_disk_leaves_the_pool_working_and_is_used_again(kv, disk, faults, backend):
    manager = kv.manager(*ssd(disk), backend, env=faults.env)
    old_keys, _ = on_ssd_only(manager, 4)
    faults.on("io_error")
    blocks = model(manager)
    assert restored(blocks, old_keys) == b""
    keys, data = saved(blocks, 4, "new")
    wait_idle(manager)
    assert manager.metric(SKIPS, reason="unavailable") == 4
    assert manager.metric(FAILING) == 1
    faults.off()

    def written():
        assert restored(blocks, keys) == data  # A hit queues a block again.
        return manager.metric(ON_SSD) == 4

    wait_for(written, "the disk to be used again")
    assert manager.metric(FAILING) == 0
    wait_idle(manager)


@pytest.mark.parametrize("pattern", ["orbitkv.state", "orbitkv*"])
def test_a_cleaner_costs_neither_later_blocks_nor_a_drop(kv, disk, pattern):
    manager = kv.manager(*ssd(disk))
    on_ssd_only(manager, 4, "dropped")
    segments = {path: path.read_bytes() for path in disk.glob("orbitkv-*")}
    model(manager).drop()
    on_ssd_only(manager, 4, "earlier")
    for path in disk.glob(pattern):
        path.unlink()
    keys, data = on_ssd_only(manager, 4, "later")
    manager.kill()
    for path, contents in segments.items():  # As if the manager had not yet deleted them.
        if not path.exists():
            path.write_bytes(contents)
    assert restored(model(manager.start()), keys) == data
    assert model(manager).lookup(hashes(4, "dropped")) == 0
    assert "deleted state file" in manager.log()


@pytest.mark.parametrize("when", ["stopping", pytest.param("idle", marks=pytest.mark.long)])
def test_the_state_file_is_restored_without_a_write(kv, disk, when):
    manager = kv.manager(*ssd(disk))
    keys, data = on_ssd_only(manager, 4)
    (disk / "orbitkv.state").unlink()
    if when == "idle":
        wait_for((disk / "orbitkv.state").exists, "the state file")
    assert manager.stop() == 0
    assert restored(model(manager.start()), keys) == data


def test_a_disk_without_free_inodes_evicts_and_records_drops(kv, disk):
    disk.mkdir()
    script = 'mount -t tmpfs -o size=64m,nr_inodes=18 ssd "$0" && exec "$@"'
    wrap = [*private_mounts(), "sh", "-c", script, disk]
    manager = kv.manager(*ssd(disk, capacity="16mb"), wrap=wrap)
    blocks = model(manager)
    for seed in range(24):  # Each fills a segment, which has two files.
        keys, data = on_ssd_only(manager, 4, seed)
        assert restored(blocks, keys) == data
    assert manager.metric(ON_SSD) == 8 * 4  # The directory and the state take two inodes.
    assert manager.metric(FAILING) == 0 and "no free inodes" in manager.log()
    blocks.drop()
    keys, data = on_ssd_only(manager, 4, "after the drop")
    assert restored(blocks, keys) == data
    assert Path(f"/proc/{manager.pid}/root{disk}/orbitkv.state").exists()


def test_a_full_disk_evicts(kv, disk):
    disk.mkdir()
    script = 'mount -t tmpfs -o size=8m ssd "$0" && exec "$@"'
    manager = kv.manager(*ssd(disk), wrap=[*private_mounts(), "sh", "-c", script, disk])
    assert manager.metric("orbitkv_ssd_capacity_bytes") < 8 * MIB
    filler = Path(f"/proc/{manager.pid}/root{disk}/filler")
    filler.write_bytes(bytes(5 * MIB))
    blocks = model(manager)
    for seed in range(8):
        keys, data = on_ssd_only(manager, 16, seed)
        assert restored(blocks, keys) == data
    assert manager.metric("orbitkv_ssd_write_failures_total", reason="disk_full") > 0
    assert manager.metric(FAILING) == 0

    subprocess.run(
        ["dd", "if=/dev/zero", f"of={filler}", "bs=4k"], capture_output=True, check=False
    )
    keys, data = saved(blocks, 40, "too many")
    wait_idle(manager)
    assert restored(blocks, keys) == data


def test_a_slow_disk_delays_no_save_and_every_block_is_accounted_for(kv, disk, faults):
    manager = kv.manager(*ssd(disk), "--pool-size=4mb", env=faults.env)
    blocks = model(manager)
    faults.on("stall_write")
    for seed in range(8):
        keys, data = saved(blocks, 32, seed)
    faults.wait_stalled()
    wait_for(lambda: manager.metric("orbitkv_pool_pinned_bytes") <= 4 * MIB // 8, "a free pool")
    faults.off()
    faults.on("slow")
    empty_pool(manager)
    assert manager.metric(SKIPS, reason="evicted") == 8 * 32 - manager.metric(ON_SSD) > 0
    assert restored(blocks, keys) == data
    wait_idle(manager)


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("ending", ["read", "stop"])
def test_a_stalled_read_keeps_its_memory_and_is_never_served(kv, disk, faults, backend, ending):
    kv.control_clock()
    manager = kv.manager(*ssd(disk, timeout_ms=50), backend, "--pool-size=2mb", env=faults.env)
    keys, data = on_ssd_only(manager, 1)
    blocks = model(manager)
    faults.on("stall_read")
    assert restored(blocks, keys) == b""
    faults.wait_stalled()
    assert restored(blocks, keys) == b""
    assert blocks.lookup(keys) == 0
    assert manager.metric("orbitkv_ssd_misses_total", reason="timeout") == 2
    assert manager.metric(FAILING) == 1

    for seed in range(1, 9):
        newest = saved(blocks, 24, seed)
    manager.wait_metric("orbitkv_pool_pinned_bytes", BLOCK)
    assert manager.metric("orbitkv_inflight_bytes") == BLOCK
    if ending == "stop":
        stop_during(manager, faults)
        return
    faults.off()
    wait_idle(manager)
    with kv.clock.slowed(200):
        assert restored(blocks, newest[0]) == newest[1]
        assert restored(blocks, keys) == data
    assert manager.metric("orbitkv_cache_block_corruptions_total") == manager.metric(FAILING) == 0


def test_a_stop_does_not_wait_forever_for_the_disk(kv, disk, faults):
    manager = kv.manager(*ssd(disk, timeout_ms=50), env=faults.env)
    keys, _ = on_ssd_only(manager, 1)
    faults.on("stall_read")
    assert restored(model(manager), keys) == b""
    assert manager.stop() == 1
    assert "did not finish in time" in manager.log()
    assert not SANITIZER_REPORT.search(manager.log())


@pytest.mark.parametrize("fault", ["no_io_uring", "no_direct_io"])
@pytest.mark.parametrize("from_start", [True, False])
def test_fallbacks_work_and_are_counted(kv, disk, faults, fault, from_start):
    if from_start:
        faults.on(fault)
    manager = kv.manager(*ssd(disk), env=faults.env)
    faults.on(fault)
    keys, data = on_ssd_only(manager, 40)
    assert restored(model(manager), keys) == data
    assert manager.metric("orbitkv_ssd_fallbacks_total", reason=fault) >= 2


def test_a_forced_backend_has_no_fallback(kv, disk, faults):
    faults.on("no_io_uring")
    assert "cannot use io_uring" in refusal(kv, *ssd(disk), "--ssd-backend=uring", env=faults.env)
