"""Blocks that must be gone have left the SSDs' files and the shared tier."""

import shutil

import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import PATIENT, restored, wait_members
from kvshared import Node, shared, wait_written
from kvssd import empty_pool, ssd, wait_idle
from test_drop import namespaces

BLOCK = 8192
ON_SSD = "orbitkv_ssd_resident_blocks"


class Prompt:
    """A chain whose bytes and hashes can be searched for."""

    def __init__(self, model, seed, count=8):
        self.model, self.keys = model, hashes(count, f"{model} {seed}")
        self.data = payload(count * BLOCK, f"{model} {seed}")
        self.blocks = [self.data[at : at + BLOCK] for at in range(0, len(self.data), BLOCK)]

    def of(self, manager):
        return manager.connect(instance=self.model).namespace(self.model, BLOCK)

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
        return [key for key in node.keys() if key.rpartition("/")[2] in map(bytes.hex, self.keys)]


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
