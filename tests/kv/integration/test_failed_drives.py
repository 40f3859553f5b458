"""A manager with SSD directories that cannot be used."""

import contextlib
import os
import shutil

import pytest
from kvharness import wait_for
from kvpeers import PATIENT, restored
from kvssd import record, ssd, wait_idle
from test_cli import problems, run
from test_ssd import FAILING, MIB, ON_SSD, model, on_ssd_only, refusal, wait_for_idle_directories

import orbitkv

needs_root = pytest.mark.needs("mounts")


@contextlib.contextmanager
def without(manager, *directories):
    for directory in directories:
        directory.rename(f"{directory}.away")
        directory.touch()
    manager.start()
    yield
    assert manager.stop() == 0
    for directory in directories:
        directory.unlink()
        os.rename(f"{directory}.away", directory)


def filled(kv, count):
    """A stopped manager, and its directories, each of which has blocks."""
    drives = [kv.directory / f"drive{i}" for i in range(count)]
    manager = kv.manager(*ssd(*drives, capacity=f"{16 * count}mb"))
    wait_for_idle_directories(manager)
    for seed in range(count):
        on_ssd_only(manager, 1, seed)
    assert manager.stop() == 0
    assert all(any(drive.glob("*.blocks")) for drive in drives)
    return manager, drives


def read_only(directory):
    return ["unshare", "-m", "sh", "-c", 'mount -o bind,ro "$0" "$0" && exec "$@"', directory]


def test_a_failed_drive_is_reported_and_costs_only_its_blocks(kv):
    manager, drives = filled(kv, 3)
    with without(manager, drives[0]):
        assert (manager.metric(FAILING), manager.metric(ON_SSD)) == (1, 2)
        assert manager.metric("orbitkv_ssd_capacity_bytes") == 48 * MIB
        assert str(drives[0]) in problems(manager)["SSD"]
        status = run(manager, "status")
        assert status.returncode == 1 and str(drives[0]) in status.stdout
        for seed in range(10, 19):  # More than the others hold.
            keys, data = on_ssd_only(manager, 100, seed)
        assert restored(model(manager), keys) == data


def test_a_drive_that_fails_at_run_time_is_named(kv, disk):
    manager = kv.manager(*ssd(disk))
    wait_for_idle_directories(manager)
    assert run(manager, "status").returncode == 0
    shutil.rmtree(disk)
    cause = f"cannot write to '{disk}': No such file or directory"
    assert problems(manager)["SSD"] == cause
    status = run(manager, "status")
    assert status.returncode == 1 and cause in status.stdout


@pytest.mark.parametrize(("count", "failed", "served"), [(2, 1, 1), (3, 2, 0)])
def test_failed_drives_cost_the_others_no_block(kv, count, failed, served):
    manager, drives = filled(kv, count)
    with without(manager, *drives[:failed]):
        assert manager.metric(ON_SSD) == served
    assert manager.start().metric(ON_SSD) == count


def test_a_chain_is_whole_again_when_its_drive_returns(kv):
    manager, drives = filled(kv, 2)
    wait_for_idle_directories(manager.start())
    keys, data = on_ssd_only(manager, 100)
    assert manager.stop() == 0
    for drive in drives:
        with without(manager, drive):
            assert model(manager).lookup(keys) < len(keys)
    assert restored(model(manager.start()), keys) == data


def test_a_mistyped_second_path_evicts_nothing(kv):
    drive = kv.directory / "drive"
    manager = kv.manager(*ssd(drive, capacity="8mb"))
    keys, data = on_ssd_only(manager, 100)  # More than half of the capacity.
    assert manager.stop() == 0
    manager = kv.manager(*ssd(drive, kv.directory / "no/such", capacity="8mb"))
    assert restored(model(manager), keys) == data


@pytest.mark.long
def test_one_drive_of_two_records_a_drop_but_does_not_confirm_it(kv):
    manager, drives = filled(kv, 2)
    with without(manager, drives[0]):
        assert manager.post("/cache/drop?namespace=all")[0] == 503
    assert manager.start().metric(ON_SSD) == 0


@pytest.mark.parametrize(
    ("count", "first", "then"), [(3, [0], []), (3, [0], [1]), (3, [0], [1, 2]), (4, [0], [2, 3])]
)
def test_a_drop_holds_whichever_drives_return(kv, count, first, then):
    manager, drives = filled(kv, count)
    with without(manager, *(drives[i] for i in first)):
        model(manager).drop()
    with without(manager, *(drives[i] for i in then)):
        assert manager.metric(ON_SSD) == 0


@needs_root
def test_a_read_only_drive_still_shows_its_state_its_format_and_its_lock(kv):
    _, drives = filled(kv, 2)
    flags, wrap = ssd(*drives), read_only(drives[0])
    manager = kv.manager(*flags, wrap=wrap)
    assert (manager.metric(FAILING), manager.metric(ON_SSD)) == (1, 1)
    assert "in use by another manager" in refusal(kv, *ssd(drives[0]), wrap=wrap)
    assert manager.stop() == 0
    (drives[0] / "orbitkv.state").write_bytes(record(b"OKVS", 2, b""))
    assert "another format" in refusal(kv, *flags, wrap=wrap)


@pytest.mark.long
@needs_root
def test_without_its_only_drive_a_manager_serves_but_confirms_no_drop(kv):
    _, (drive,) = filled(kv, 1)
    manager = kv.manager(*ssd(drive), wrap=read_only(drive))
    assert problems(manager)["DRAM"] is None
    status, text = manager.post("/cache/drop?namespace=all")
    assert status == 503 and "SSD directories" in text


@pytest.mark.parametrize("obstacle", ["locked", "missing"])
def test_a_manager_from_run_takes_its_directory_into_use_later(kv, obstacle):
    drive = kv.directory / "volume/ssd"
    drive.parent.mkdir()
    old = kv.manager(*ssd(drive))
    kept, data = on_ssd_only(old, 8)
    assert old.connect().namespace("dropped", 4).save([b"key"], b"data") == 1
    wait_idle(old)
    if obstacle == "missing":
        assert old.stop() == 0
        drive.parent.rename(kv.directory / "unmounted")

    new = kv.manager(*ssd(drive), "--started-by-run")
    status = run(new, "status")
    assert status.returncode == 1 and str(drive) in status.stdout
    assert model(new).save(kept[:3], data[: len(data) // 8 * 3]) == 3
    dropped = new.connect().namespace("dropped", 4)
    with pytest.raises(orbitkv.Error, match="SSD directories"):
        dropped.drop()  # Its only record would end with the container.
    if obstacle == "missing":
        (kv.directory / "unmounted").rename(drive.parent)
    else:
        assert old.stop() == 0
    new.wait_metric(FAILING, 0)
    assert (new.metric(ON_SSD), new.metric("orbitkv_cache_resident_blocks")) == (8, 3)
    assert dropped.lookup([b"key"]) == 0
    later, more = on_ssd_only(new, 4, seed=1)
    assert (restored(model(new), kept), restored(model(new), later)) == (data, more)


def test_a_directory_that_returns_brings_its_drops_and_announces_its_blocks(kv):
    etcd, drive = kv.etcd(), kv.directory / "drive"
    old = kv.manager(*ssd(drive))
    keys, data = on_ssd_only(old, 8)
    old.connect().namespace("dropped", 4).drop()
    peer = kv.member(etcd, "peer", ["peer"], *PATIENT)
    new = kv.member(etcd, "new", ["peer"], *ssd(drive), "--started-by-run", *PATIENT)
    assert peer.connect().drop_mark() == 1
    new.connect().namespace("other", 4).drop()
    assert old.stop() == 0
    new.wait_metric(FAILING, 0)
    new.sync()
    assert restored(model(peer), keys) == data
    dropped = peer.connect().namespace("dropped", 4)
    wait_for(dropped.last_drop, "the peer to learn of the drop")
