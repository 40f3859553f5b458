"""Blocks that must be gone have left the SSDs' files and the shared tier."""

import os
import shutil
import struct
import subprocess
import time
from pathlib import Path

import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import PATIENT, restored, wait_members
from kvshared import Node, shared, wait_written
from kvssd import Faults, build_fault_library, empty_pool, record, ssd, wait_idle
from test_cli import run
from test_drop import namespaces

import orbitkv

BLOCK = 8192
ON_SSD = "orbitkv_ssd_resident_blocks"


class Prompt:
    """A chain whose bytes and hashes can be searched for."""

    def __init__(self, model, seed, count=8, label=""):
        self.label = label
        self.model, self.keys = model, hashes(count, f"{model} {seed}")
        self.data = payload(count * BLOCK, f"{model} {seed}")
        self.blocks = [self.data[at : at + BLOCK] for at in range(0, len(self.data), BLOCK)]

    def of(self, manager):
        return manager.connect(instance=self.model).namespace(self.model, BLOCK, model=self.label)

    def save(self, manager):
        assert self.of(manager).save(self.keys, self.data) == len(self.keys)

    def is_served(self, manager):
        return restored(self.of(manager), self.keys) == self.data

    def traces(self, *directories):
        """How many of its blocks' ends and hashes the files have."""
        files = b"".join(read(path) for each in directories for path in each.iterdir())
        parts = [part for block in self.blocks for part in (block[:64], block[-64:])]
        return sum(part in files for part in parts + self.keys)

    def objects(self, node):
        return [key for key in node.keys("/b/") if bytes.fromhex(key[-64:]) in self.keys]


def read(path):
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


def interleave(manager, *prompts):
    """Every segment then has blocks of each."""
    models = [prompt.of(manager) for prompt in prompts]
    for at in range(len(prompts[0].keys)):
        for blocks, prompt in zip(models, prompts, strict=True):
            end = (at + 1) * BLOCK
            assert blocks.save(prompt.keys[: at + 1], prompt.data[:end]) == at + 1
    wait_idle(manager)


def assert_undamaged(manager):
    assert manager.metric("orbitkv_ssd_damaged_segments_total") == 0
    assert manager.metric("orbitkv_ssd_prefetch_failures_total") == 0


def test_a_drop_erases_its_blocks_from_every_host(kv):
    drives = [kv.directory / name for name in "ab"]
    etcd, flags = kv.etcd(), [*PATIENT, "--pooling=off", "--drain-timeout-secs=0"]
    a, b = (kv.member(etcd, drive.name, "a", *ssd(drive), *flags) for drive in drives)
    wait_members(a, b)
    private, other = Prompt("private", 0), Prompt("other", 0)
    for manager in (a, b):
        interleave(manager, private, other)
    assert [private.traces(drive) for drive in drives] == [24, 24]
    private.of(a).drop()
    wait_for(lambda: private.traces(*drives) == 0, "the erasure")
    assert [other.traces(drive) for drive in drives] == [24, 24]

    assert b.stop() == 0
    assert b.start().metric(ON_SSD) == 8 and other.is_served(b)
    assert_undamaged(b)


def test_a_drop_also_erases_evicted_blocks_and_those_of_an_unfinished_write(kv, disk):
    manager = kv.manager(*ssd(disk, capacity="4mb"))
    private, other, torn = Prompt("private", 0), Prompt("other", 0), Prompt("private", 1, 1)
    interleave(manager, private, other)
    for seed in range(60):
        Prompt("filler", seed).save(manager)
        assert other.is_served(manager)
        wait_idle(manager)
        if not any(
            row["ssd_blocks"] for row in namespaces(manager) if "private" in row["instances"]
        ):
            break
    else:
        pytest.fail("nothing was evicted")
    assert private.traces(disk) > 0
    private.of(manager).drop()
    wait_for(lambda: private.traces(disk) == 0, "the erasure")

    manager.kill()
    with min(disk.glob("*.blocks")).open("ab") as file:
        file.write(torn.data)
    manager.start()
    wait_for(lambda: torn.traces(disk) == 0, "the erasure")
    assert other.is_served(manager)
    assert_undamaged(manager)


def test_an_ssd_that_was_absent_during_a_drop_is_erased_when_it_returns(kv, disk):
    manager = kv.manager(*ssd(disk))
    private, other = Prompt("private", 0), Prompt("other", 0)
    interleave(manager, private, other)
    assert manager.stop() == 0
    unmounted = disk.rename(disk.with_name("unmounted"))
    private.of(manager.start()).drop()
    assert manager.stop() == 0
    shutil.rmtree(disk)
    assert private.traces(unmounted.rename(disk)) == 24
    manager.start()
    wait_for(lambda: private.traces(disk) == 0, "the erasure")
    assert other.is_served(manager)


def test_a_segment_that_cannot_be_edited_is_deleted(kv, disk):
    manager = kv.manager(*ssd(disk))
    private, other = Prompt("private", 0), Prompt("other", 0)
    interleave(manager, private, other)
    (index,) = disk.glob("*.index")
    index.unlink()
    private.of(manager).drop()
    wait_for(lambda: not any(disk.glob("*.blocks")), "the deletion")


def test_a_slow_erasure_fails_no_drop(kv, disk):
    faults = Faults(build_fault_library(kv.directory), kv.directory / "faults")
    manager = kv.manager(*ssd(disk, capacity="16mb"), env=faults.env)
    private, other = Prompt("private", 0, 256), Prompt("other", 0, 256)
    interleave(manager, private, other)
    faults.on("slow_holes")  # All of them take 15 s.
    private.of(manager).drop()
    Prompt("third", 0).of(manager).drop()
    assert manager.metric("orbitkv_ssd_erase_pending") > 0
    faults.off()
    manager.wait_metric("orbitkv_ssd_erase_pending", 0)
    assert private.traces(disk) == 0
    empty_pool(manager)
    assert other.is_served(manager)
    assert_undamaged(manager)


def test_a_drop_deletes_its_objects_from_the_shared_tier(kv):
    node = Node(kv, "objects").start()
    manager = kv.manager(*shared(node))
    private, later, other = Prompt("private", 0), Prompt("private", 1), Prompt("other", 0)
    other.save(manager)
    wait_written(manager)
    node.write("orbitkv/v1/0-not-ours", b"")
    kept = node.keys()
    private.save(manager)
    wait_written(manager)
    assert len(private.objects(node)) == 8
    private.of(manager).drop()
    manager.wait_metric("orbitkv_shared_delete_pending", 0)
    assert node.keys() == kept

    later.save(manager)
    assert manager.stop() == 0
    manager.start().wait_metric("orbitkv_shared_delete_pending", 0)
    empty_pool(manager)
    assert later.is_served(manager) and other.is_served(manager)
    assert manager.post("/cache/drop?namespace=all")[0] == 200
    assert manager.stop() == 0
    assert node.keys() == ["orbitkv/root", "orbitkv/v1/0-not-ours"]


def test_writes_go_on_during_an_erasure(kv, disk):
    faults = Faults(build_fault_library(kv.directory), kv.directory / "faults")
    manager = kv.manager(*ssd(disk), env=faults.env)
    private, other, later = Prompt("private", 0), Prompt("other", 0), Prompt("other", 1)
    interleave(manager, private, other)
    faults.on("stall_holes")
    private.of(manager).drop()
    faults.wait_stalled()
    later.save(manager)  # It goes into the segment that is being erased.
    manager.wait_metric(ON_SSD, 16)
    waited = run(manager, "drop", "--wait", "--timeout=1")
    assert waited.returncode == 1 and "has not erased its SSD" in waited.stderr
    faults.off()
    assert run(manager, "drop", "--wait").returncode == 0
    assert private.traces(disk) == 0
    manager.kill()
    assert other.is_served(manager.start()) and later.is_served(manager)
    assert_undamaged(manager)


def test_an_erasure_is_synced_before_it_is_reported(kv, disk):
    faults = Faults(build_fault_library(kv.directory), kv.directory / "faults")
    manager = kv.manager(*ssd(disk, capacity="16mb"), env=faults.env)
    private, other = Prompt("private", 0, label="llama"), Prompt("other", 0, label="qwen")
    interleave(manager, private, other)
    Prompt("private", 1, 1024, label="llama").save(manager)
    wait_idle(manager)
    # The sync of the drop's state also covers the first 16 deletions.
    assert len(list(disk.glob("*.blocks"))) > 20
    blocks, index = min(disk.glob("*.blocks")), min(disk.glob("*.index"))
    faults.on("journal")
    assert run(manager, "drop", "llama", "--wait").returncode == 0
    journal = faults.journal()
    for path in (blocks, index, disk):
        actions = [action for action, each in journal if each == path]
        assert "change" in actions and actions[-1] == "sync", path
    # A start takes an erased row as proof that its block is gone.
    assert journal.index(("sync", blocks)) < journal.index(("change", index))


def test_the_padding_on_ssd_has_no_bytes_of_an_earlier_block(kv, disk):
    manager, private = kv.manager(*ssd(disk)), Prompt("private", 0)
    private.save(manager)
    wait_idle(manager)
    private.of(manager).drop()
    wait_for(lambda: private.traces(disk) == 0, "the erasure")
    assert manager.connect().namespace("odd", 5000).save(hashes(8), bytes(8 * 5000)) == 8
    wait_idle(manager)
    assert b"".join(map(read, disk.glob("*.blocks"))) == bytes(8 * BLOCK)


def test_a_models_drop_finds_an_older_identity_after_a_crash(kv, disk):
    manager = kv.manager(*ssd(disk))
    old, other = Prompt("old", 0, label="llama"), Prompt("other", 0, label="qwen")
    interleave(manager, old, other)
    manager.kill()
    dropped = run(manager.start(), "drop", "llama", "--wait")
    assert dropped.returncode == 0 and "erased and synced" in dropped.stdout, dropped.stderr
    assert (old.traces(disk), other.traces(disk)) == (0, 24)
    assert b"llama" not in read(disk / "orbitkv.models")


def test_a_models_drop_finds_its_blocks_in_the_shared_tier_and_lists_the_unnamed(kv):
    node = Node(kv, "objects").start()
    writer = kv.manager(*shared(node))
    old, other = Prompt("old", 0, label="llama"), Prompt("other", 0, label="qwen")
    unnamed = Prompt("unnamed", 0)
    for prompt in (old, other, unnamed):
        prompt.save(writer)
    (name,) = (row["name"] for row in namespaces(writer) if "model" not in row)
    assert writer.stop() == 0
    manager = kv.manager(*shared(node))
    Prompt("new", 0, label="llama").save(manager)
    dropped = run(manager, "drop", "llama", "--wait")
    assert dropped.returncode == 1 and dropped.stderr.count("  orbitkv drop ") == 1
    assert f"  orbitkv drop {name}\n" in dropped.stderr
    assert [len(prompt.objects(node)) for prompt in (old, other, unnamed)] == [0, 8, 8]
    assert len(node.keys("/n/")) == 1
    dropped = run(manager, "drop", name, "--wait")
    assert dropped.returncode == 0 and "not covered: the object cache" in dropped.stdout
    assert unnamed.objects(node) == []


def test_a_models_drop_finds_blocks_that_have_migrated(kv, disk):
    etcd, old = kv.etcd(), Prompt("old", 0, label="llama")
    holder = kv.member(etcd, "holder", ["holder"], *ssd(disk), *PATIENT)
    leaver = kv.member(etcd, "leaver", ["holder"], *PATIENT)
    wait_members(holder, leaver)
    old.save(leaver)
    assert leaver.stop() == 0
    holder.wait_metric(ON_SSD, 8)
    newcomer = kv.member(etcd, "newcomer", ["holder"], *PATIENT)
    dropped = run(newcomer, "drop", "llama", "--wait")
    assert dropped.returncode == 0, dropped.stderr
    assert old.traces(disk) == 0


def age(manager, prompts):
    """Saves so many prompts of other models. Their odd blocks need padding on the SSD."""
    with manager.connect() as cache:
        for seed in range(prompts):
            blocks = cache.namespace(f"filler {seed % 5}", 5000, model="filler")
            assert blocks.save(hashes(64, f"filler {seed} {time.time()}"), bytes(64 * 5000)) == 64
            wait_idle(manager)


@pytest.mark.long
@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_a_models_drop_erases_it_from_tiers_that_are_aged_and_full(kv, disk, ending):
    node = Node(kv, "objects").start()
    manager = kv.manager("--pool-size=4mb", *ssd(disk, capacity="16mb"), *shared(node))
    identities = [Prompt(f"identity {n}", 0, label="llama") for n in range(6)]
    other = Prompt("other", 0, label="qwen")
    for prompt in identities:
        interleave(manager, prompt, other)
        age(manager, 20)
        assert other.is_served(manager)
        wait_written(manager)
        getattr(manager, ending)()
        manager.start()
    assert 1024 < manager.metric(ON_SSD) <= 2048, "it has room for 2,048 of the 7,680 saved"
    assert identities[-1].traces(disk) == 24
    assert all(len(prompt.objects(node)) == 8 for prompt in identities)
    assert identities[-1].is_served(manager)  # Its bytes then lie in the pool's free memory.
    dropped = run(manager, "drop", "llama", "--wait")
    assert dropped.returncode == 0, dropped.stderr
    for _ in ("at once", "after the pool's memory has been reused"):
        assert [(p.traces(disk), p.objects(node)) for p in identities] == [(0, [])] * 6
        assert other.is_served(manager)
        age(manager, 16)
    assert not any(prompt.is_served(manager) for prompt in identities)
    assert_undamaged(manager)


@pytest.mark.long
def test_a_full_ssd_takes_other_models_blocks_during_an_erasure(kv, disk):
    faults = Faults(build_fault_library(kv.directory), kv.directory / "faults")
    manager = kv.manager("--pool-size=4mb", *ssd(disk, capacity="16mb"), env=faults.env)
    private, other = Prompt("private", 0, 128), Prompt("other", 0, 128)
    age(manager, 64)
    interleave(manager, private, other)
    faults.on("slow_holes")
    private.of(manager).drop()
    later = [Prompt("later", seed, 64) for seed in range(6)]
    for prompt in later:
        prompt.save(manager)
        wait_idle(manager)
    assert manager.metric("orbitkv_ssd_erase_pending") > 0
    faults.off()
    empty_pool(manager)
    assert all(prompt.is_served(manager) for prompt in later)
    assert_undamaged(manager)


@pytest.mark.long
def test_doctor_warns_before_the_list_of_drops_is_full(kv, disk):
    disk.mkdir(exist_ok=True)
    names = b"".join(n.to_bytes(32, "big") + struct.pack("<Q", 7) for n in range(30000))
    (disk / "orbitkv.state").write_bytes(record(b"OKVS", 1, bytes(8) + names))
    manager = kv.manager(*ssd(disk))
    assert manager.metric("orbitkv_drop_list_entries") == 30000
    assert "WARNING drops: the list of drops has 30000 of 65536" in run(manager, "doctor").stdout
    assert manager.post("/cache/drop?namespace=all")[0] == 200
    assert "WARNING drops" not in run(manager, "doctor").stdout


@pytest.mark.long
def test_a_model_keeps_its_label_while_more_come_and_go_than_the_table_holds(kv, disk):
    manager, old = kv.manager(*ssd(disk)), Prompt("old", 0, label="llama")
    old.save(manager)
    cache = manager.connect()
    for number in range(9000):
        cache.namespace(f"brief {number}", BLOCK, model="brief").close()
    assert manager.stop() == 0
    assert (disk / "orbitkv.models").stat().st_size == 16 + 64 * 8192
    assert run(manager.start(), "drop", "llama", "--wait").returncode == 0
    assert old.traces(disk) == 0


class WallClock:
    """Sets the wall clock of the managers that have `env` ahead, through a preloaded library."""

    def __init__(self, kv):
        library, self._path = kv.directory / "wall_clock.so", kv.directory / "wall_clock"
        source = Path(__file__).parents[1] / "wall_clock.c"
        subprocess.run(
            ["cc", "-D_GNU_SOURCE", "-shared", "-fPIC", "-o", library, source], check=True
        )
        self._path.write_bytes(bytes(8))
        options = os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0"
        self.env = {"LD_PRELOAD": str(library), "WALL_CLOCK": str(self._path)}
        self.env["ASAN_OPTIONS"] = options

    def set_hour(self, hour):
        with self._path.open("r+b") as file:
            file.write(struct.pack("=q", hour * 3600))
        time.sleep(0.6)  # A manager reads it four times a second.


def test_an_idle_manager_erases_what_no_engine_has_used_for_the_maximum_age(kv, disk):
    clock = WallClock(kv)
    manager = kv.manager(*ssd(disk), "--max-age=10h", env=clock.env)
    idle, loaded, saved, pinned = (Prompt("model", seed) for seed in range(4))
    interleave(manager, idle, loaded, saved, pinned)
    empty_pool(manager)
    clock.set_hour(6)
    assert loaded.is_served(manager)
    saved.save(manager)
    assert idle.of(manager).lookup(idle.keys) == 8
    assert retain(manager, pinned) == 8
    clock.set_hour(11)
    wait_for(lambda: idle.traces(disk) + pinned.traces(disk) == 0, "the erasure")
    assert manager.metric("orbitkv_cache_expired_blocks_total") == 16
    assert manager.metric("orbitkv_cache_resident_blocks") == manager.metric(ON_SSD) == 16

    for hour, blocks in ((15, 16), (17, 0)):
        assert manager.stop() == 0
        clock.set_hour(hour)
        assert manager.start().metric(ON_SSD) == blocks
    wait_for(lambda: loaded.traces(disk) + saved.traces(disk) == 0, "the erasure")
    assert_undamaged(manager)


def retain(manager, prompt):
    cache = manager.connect()
    keys = orbitkv.Keys(cache.namespace(prompt.model, BLOCK), prompt.keys)
    return cache.start_retain("pin", [keys], 3600).wait()


def test_blocks_without_a_time_age_from_the_first_start_with_a_maximum_age(kv, disk):
    clock, prompt = WallClock(kv), Prompt("model", 0)
    manager = kv.manager(*ssd(disk))
    prompt.save(manager)
    assert manager.stop() == 0
    assert not any(disk.glob("*.times"))
    manager = kv.manager(*ssd(disk), "--max-age=10h", env=clock.env, start=False)
    for hour, blocks in ((100, 8), (109, 8), (111, 0)):
        clock.set_hour(hour)
        assert manager.start().metric(ON_SSD) == blocks
        manager.wait_metric("orbitkv_ssd_erase_pending", 0)
        manager.kill()
    manager.start()
    wait_for(lambda: prompt.traces(disk) == 0, "the erasure")


@pytest.mark.parametrize("corrected", ["running", "stopped"])
def test_correcting_a_clock_that_booted_a_month_behind_erases_nothing(kv, disk, corrected):
    clock, before, meanwhile = WallClock(kv), Prompt("model", 0), Prompt("model", 1)
    manager = kv.manager(*ssd(disk), "--max-age=10h", env=clock.env)
    before.save(manager)
    assert manager.stop() == 0
    clock.set_hour(-720)
    meanwhile.save(manager.start())
    if corrected == "running":
        clock.set_hour(1)
    assert manager.stop() == 0
    for hour, blocks in ((9, 16), (11, 0)):
        clock.set_hour(hour)
        assert manager.start().metric(ON_SSD) == blocks
        assert manager.stop() == 0


def test_blocks_still_expire_after_a_clock_that_was_a_month_ahead(kv, disk):
    clock = WallClock(kv)
    clock.set_hour(720)
    manager = kv.manager(*ssd(disk), "--max-age=10h", env=clock.env)
    Prompt("model", 0).save(manager)
    for hour, blocks in ((0, 8), (9, 8), (11, 0)):
        assert manager.stop() == 0
        clock.set_hour(hour)
        assert manager.start().metric(ON_SSD) == blocks


def test_migration_makes_no_block_younger(kv, disk):
    etcd, clock = kv.etcd(), WallClock(kv)
    flags = [*PATIENT, "--max-age=10h"]
    a = kv.member(etcd, "a", "b", *flags, env=clock.env)
    b = kv.member(etcd, "b", "b", *ssd(disk), *flags, env=clock.env)
    wait_members(a, b)
    old, young = Prompt("model", 0), Prompt("model", 1)
    old.save(a)
    clock.set_hour(6)
    young.save(a)
    assert a.stop() == 0
    b.wait_metric(ON_SSD, 16)
    assert b.metric("orbitkv_pooling_received_bytes_total") == 16 * BLOCK
    clock.set_hour(11)
    wait_for(lambda: old.traces(disk) == 0, "the erasure")
    assert b.metric("orbitkv_cache_resident_blocks") == 8 and young.is_served(b)


def test_the_shared_tier_loses_new_and_older_objects_at_the_maximum_age(kv):
    node = Node(kv, "objects").start()
    before, after = Prompt("model", 0), Prompt("model", 1)
    manager = kv.manager(*shared(node))
    before.save(manager)
    assert manager.stop() == 0
    assert len(before.objects(node)) == 8
    manager = kv.manager(*shared(node), "--max-age=4s")
    after.save(manager)
    wait_written(manager)
    assert manager.metric("orbitkv_shared_write_bytes_total") == 8 * BLOCK
    wait_for(lambda: node.keys() == ["orbitkv/root"], "the objects to expire")
