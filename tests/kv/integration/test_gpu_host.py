"""Several GPUs on one manager: shared and sampled checksums, the order of copies, and sizing."""

import json
import os
import time
from pathlib import Path

import pytest
from kvharness import hashes, payload, wait_for
from kvpeers import PATIENT, join
from test_gpu import (
    DIRECT,
    KIB,
    MIB,
    Engine,
    Ranks,
    gpu_check,
    hold_a_copy,
    library,  # noqa: F401
    wait_idle,
)
from test_gpu import site as gpu_site
from test_manager import flip_a_pool_byte

import orbitkv
from orbitkv.cli import _gpu_check, _gpu_sizing
from orbitkv.cli._gpu_sizing import Restore

site = gpu_site
VERIFIED = "orbitkv_load_verified_bytes_total"


def send(engine, action, keys):
    """Returns once the manager has started the copy."""
    operation = engine.start(action, keys)
    operation.send()
    engine.blocks.lookup(keys)  # Requests are read in their order.
    return operation


def copies_of(manager):
    return json.loads(manager.get("/status")[1])["copies"]


# ---- checksums ----


class Replicas:
    """Eight ranks on two GPUs that load the same eight blocks under one lease."""

    def __init__(self, site):
        self.manager = site.manager()
        self.ranks = [Engine(self.manager, layers=1, gpu=i % 2) for i in range(8)]
        self.keys, self.data = hashes(8), payload(8 * KIB)
        self.others = [Engine(self.manager, layers=1, gpu=i) for i in range(2)]
        assert self.others[0].save(self.keys, self.data) == 8
        assert self.others[0].save([b"other"], bytes(KIB)) == 1
        self.lease = self.ranks[0].blocks.start_query(self.keys)
        assert self.lease.wait() == 8

    def flip(self):
        flip_a_pool_byte(self.manager, self.data[5 * KIB + 100 :][:32])

    def load_together(self):
        """Other loads occupy all threads until every rank has asked. Returns the blocks loaded."""
        busy = []
        with self.manager.driver.holding():
            for engine in self.others * copies_of(self.manager)["threads"]["gpu"]:
                busy.append(engine.start("restore", [b"other"]))
                hold_a_copy(busy[-1], self.manager)
            loads = [send(rank, "restore", self.keys) for rank in self.ranks]
        self.other_bytes = sum(each.wait() for each in busy) * KIB
        return [load.wait() for load in loads]


def test_ranks_that_load_together_verify_once(site):
    group = Replicas(site)
    assert group.load_together() == [8] * 8
    assert [rank.pages.read() for rank in group.ranks] == [group.data] * 8
    # A load that was held for a second verifies its one block again.
    assert group.manager.metric(VERIFIED) - group.other_bytes >= 8 * KIB
    assert group.manager.metric(VERIFIED) - 2 * group.other_bytes <= 8 * KIB


def test_a_flipped_bit_fails_every_rank_that_shares_its_check(site):
    group = Replicas(site)
    group.flip()
    assert group.load_together() == [5] * 8
    group.lease.close()
    wait_idle(group.manager)


@pytest.mark.parametrize("before", [0, 1, 7])
@pytest.mark.any_driver
def test_a_flipped_bit_fails_every_later_rank_of_the_lease(site, before):
    group, loaded = Replicas(site), []
    for number, rank in enumerate(group.ranks):
        if number == before:
            group.flip()
        loaded.append(rank.start("restore", group.keys).wait())
    assert loaded == [8] * before + [5] * (8 - before)


def test_a_rank_does_not_trust_a_check_from_before_it_asked(site):
    group = Replicas(site)
    with group.manager.driver.holding():
        first = group.ranks[0].start("restore", group.keys)
        hold_a_copy(first, group.manager)  # It has verified the blocks by now.
        group.flip()
        later = [send(rank, "restore", group.keys) for rank in group.ranks[1:]]
    assert [load.wait() for load in later] == [5] * 7


def test_a_copy_that_ends_long_after_its_check_is_verified_again(site):
    group = Replicas(site)
    with group.manager.driver.holding():
        load = group.ranks[0].start("restore", group.keys)
        hold_a_copy(load, group.manager)
        group.flip()
        assert load.wait(1.1) is None
    assert load.wait() == 5


def test_ranks_with_different_slots_share_no_check(site):
    group, data = Replicas(site), payload(16 * KIB, 1)
    for number, rank in enumerate(group.ranks):
        rank.blocks = rank.cache.namespace("sharded", [KIB, KIB])
        rank.layout = orbitkv.Layout([orbitkv.Piece(rank.pages, KIB)], first_slot=number % 2)
    assert group.ranks[0].blocks.save(group.keys, data) == 8
    flip_a_pool_byte(group.manager, data[7 * KIB :][:32])  # the second slot of block 3
    assert group.load_together() == [8, 3] * 4


@pytest.mark.parametrize("staged", [pytest.param(False, marks=pytest.mark.any_driver), True])
@pytest.mark.parametrize(
    ("flags", "least", "most"), [([], 1, 1), (["--verify-percent=20"], 0.1, 0.3)]
)
def test_restores_verify_their_share(site, staged, flags, least, most):
    site.driver.set(*["no-export"] * staged)
    manager = site.manager(*flags)
    engine = Engine(manager, count=1000, layers=1)
    engine.round_trip()
    assert least <= manager.metric(VERIFIED) / engine.nbytes <= most  # 8 standard deviations


def test_sampling_leaves_out_no_block_from_a_peer(kv, transport):
    a, b = join(kv, kv.etcd(), "ab", "a", *PATIENT, "--verify-percent=1")
    here, there = (manager.connect().namespace("model", KIB) for manager in (a, b))
    keys, data = hashes(8), payload(8 * KIB)
    here.save(keys, data)
    a.sync()
    flip_a_pool_byte(a, data[5 * KIB :][:32])
    assert there.restore(keys, bytearray(len(data))) == 5


# ---- the order of copies ----


def test_the_saves_of_a_worker_overlap(site):
    manager = site.manager()
    engine = Ranks(site, manager, count=1)
    engine.call("begin", [["a", "b"], [9, 3]])
    with manager.driver.holding():
        engine.call("compute", 0, 4)
        wait_for(lambda: manager.driver.count("held") == 3, "the saves of three layers at once")
    engine.call("finish")
    assert engine.call("load", ["a", "b"], [5, 63]) == [[], [5, 63]]


def test_saves_leave_a_thread_to_loads(site):
    manager = site.manager()
    engine, threads = Engine(manager, layers=1), copies_of(manager)["threads"]["gpu"]
    assert engine.save(hashes(2), payload(2 * KIB)) == 2
    with manager.driver.holding():
        saves = [send(engine, "save", hashes(1, i)) for i in range(2 * threads)]
        load = send(engine, "restore", hashes(2))
        wait_for(lambda: manager.driver.count("held") == threads, "all threads to be busy")
        assert manager.driver.count(f"{KIB}-bytes") == threads - 1
    assert (load.wait(), {save.wait() for save in saves}) == (2, {1})


@pytest.mark.long
def test_a_slow_save_is_not_taken_for_a_hung_gpu_while_loads_end(site):
    manager = site.manager("--gpu-threads=1", "--pool-size=128mb", start=False)
    manager.driver.set_times(0, 0, 32 * MIB)
    engine = Engine(manager.start(), count=2, layers=1, piece=8 * MIB, timeout=1)
    assert engine.save([b"a"], bytes(KIB)) == 1
    loads = [send(engine, "restore", [b"a"]) for _ in range(4)]
    began_s, save = time.monotonic(), engine.start("save", hashes(6), [1] * 6)
    while save.poll() is None:
        assert loads.pop(0).wait() == 1
        loads.append(send(engine, "restore", [b"a"]))
    assert time.monotonic() - began_s > 20  # the time for one copy at this timeout
    assert (save.wait(), engine.registration.staging_reason) == (6, None)
    assert [load.wait() for load in loads] == [1] * 4


def test_a_save_gives_way_to_sixteen_batches_of_loads(site):
    manager = site.manager("--gpu-threads=1")  # The log then has the order of the batches.
    engine = Engine(manager, count=1, layers=1, piece=8 * MIB)
    assert engine.save([b"a"], bytes(KIB)) == 1
    small = Engine(manager, layers=1)
    with manager.driver.holding():
        load = engine.start("restore", [b"a"] * 30, [0] * 30)
        hold_a_copy(load, manager)
        save = send(small, "save", hashes(1))
    assert (load.wait(), save.wait()) == (30, 1)
    sizes = [w for w in (manager.driver.folder / "log").read_text().split() if "-bytes" in w]
    assert 16 < sizes[1:].index(f"{KIB}-bytes") <= 16 + 8, "the load's next job was queued first"


def order_of_loads(site, *batches, sent=None):
    """They all arrive during the first one's first batch. Returns the load of each batch."""
    manager = site.manager("--gpu-threads=1")
    sizes = [6 * MIB + n * KIB for n in range(len(batches))]  # These tell them apart in the log.
    engines = [Engine(manager, count=1, layers=1, piece=size) for size in sizes]
    assert all(engine.save([b"a"], bytes(KIB)) == 1 for engine in engines)
    loads = [e.start("restore", [b"a"] * n, [0] * n) for e, n in zip(engines, batches, strict=True)]
    with manager.driver.holding() as wait_for_copy:
        for index in sent or range(len(loads)):
            loads[index].send()
            assert engines[index].blocks.lookup([b"a"]) == 1  # The manager has taken the load.
            wait_for_copy()
    assert tuple(load.wait() for load in loads) == batches
    words = [w for w in (manager.driver.folder / "log").read_text().split() if "-bytes" in w]
    return "".join(str(sizes.index(int(w.split("-")[0]))) for w in words[len(batches) :])


@pytest.mark.parametrize(
    ("batches", "expected"),
    [
        ((10, 4, 3), "00000000001111222"),
        ((9, 9, 2), "02200000000111111111"),
        ((5, 1, 1, 1, 1, 1, 1), "01234000056"),
    ],
    ids=["oldest first", "a short one passes", "none starves"],
)
def test_the_order_of_a_gpus_loads(site, batches, expected):
    assert order_of_loads(site, *batches) == expected


def test_a_load_is_as_old_as_its_start_in_the_engine(site):
    assert order_of_loads(site, 3, 3, 3, sent=(0, 2, 1)) == "000111222"


# ---- options ----


def test_threads_follow_the_cpus_and_the_flags(site):
    etcd, cpu = site.kv.etcd(), min(os.sched_getaffinity(0))
    few = site.manager(*PATIENT, etcd=etcd, node=("a", "a"), wrap=["taskset", "-c", cpu])
    least = {"copy": 1, "gpu": 4, "transfer": 2, "verify": 2}
    assert (copies_of(few)["cpus"], copies_of(few)["threads"]) == (1, least)
    most = {"copy": 64, "gpu": 16, "transfer": 32, "verify": 64}
    flags = [f"--{kind}-threads={count}" for kind, count in most.items()]
    many = site.manager(*PATIENT, *flags, etcd=etcd, node=("b", "a"))
    assert copies_of(many)["threads"] == most
    assert len(list(Path(f"/proc/{many.pid}/task").iterdir())) > sum(most.values()) + most["gpu"]


@pytest.mark.parametrize("kind", ["tcp", "shm"])
def test_a_read_uses_the_most_threads(kv, kind):
    flags = ["--copy-threads=64", "--transfer-threads=32", "--verify-threads=64"]
    a, b = join(
        kv, kv.etcd(), "ab", "a", *PATIENT, *flags, f"--transport={kind}", "--pool-size=128mb"
    )
    here, there = (manager.connect().namespace("model", 256 * KIB) for manager in (a, b))
    keys, data, out = hashes(128), payload(32 * MIB), b.clients[-1].allocate(32 * MIB)
    assert here.save(keys, data) == 128
    a.sync()
    assert there.restore(keys, out) == 128
    assert bytes(out) == data


@pytest.mark.parametrize("where", ["manager", "engine", "staging engine"])
def test_the_batch_call_can_be_turned_off(site, monkeypatch, where):
    manager = site.manager(*["--disable-gpu-batch"] * (where == "manager"), switches=["bad-batch"])
    site.driver.set("bad-batch", *["no-export"] * (where == "staging engine"))
    if where != "manager":
        monkeypatch.setenv("ORBITKV_DISABLE_GPU_BATCH", "true")
    engine = Engine(manager)
    engine.round_trip()
    assert manager.metric(DIRECT) == (0 if where == "staging engine" else 2 * engine.nbytes)
    monkeypatch.setenv("ORBITKV_DISABLE_GPU_BATCH", "maybe")
    with pytest.raises(orbitkv.InvalidArgumentError, match="must be true or false, not 'maybe'"):
        Engine(manager)


# ---- orbitkv gpu-check ----


def test_gpu_check_finds_a_broken_batch_call(site):
    status, report = gpu_check(site.manager(switches=["bad-batch"]), "--device=0")
    assert (status, report["results"][1]["test"]) == (1, "no batches")
    assert "--disable-gpu-batch" in report["errors"][0]


def test_gpu_check_finds_the_limits_of_a_timed_driver(site):
    manager = site.manager(start=False)
    for driver in (site.driver, manager.driver):
        driver.set_times(0, 1_000_000, 40_000_000)  # A piece of 8 KiB takes 1.2 ms instead of 0.2.
    manager.start()
    flags = ["--device=0", "--mib=2", "--piece-kib=8", "--piece-kib=1024"]
    status, report = gpu_check(manager, *flags, f"--manager={manager.host}:{manager.http_port}")
    sizing = report["sizing"]
    assert status == 0
    assert min(each["restore_gb_s"] for each in report["results"]) <= 0.007  # 8 KiB in 1.2 ms
    assert 0 < sizing["link_gb_s"] <= 0.04
    assert "(measured)" in sizing["text"][-1]


def test_the_sizing_names_pieces_that_are_too_small():
    sizing = _gpu_sizing.size([Restore(8, 0.007, 1), Restore(1024, 0.039, 1)], 0.04, 1, None)
    assert (sizing.slow_pieces_kib, sizing.cores) == ([8], 3)


@pytest.mark.parametrize(
    ("restore", "cpus", "threads", "limit", "advice"),
    [
        (Restore(256, 380, 10), 64, 10, "link", "needs 42 cores"),
        (Restore(256, 19, 10), 2, 4, "cpu", "more cores"),
        (Restore(256, 75, 10), 64, 1, "cpu", "--gpu-threads"),
        (Restore(8, 50, 8), 96, 14, "pieces", "needs 52 cores"),
        (Restore(256, 100, 10), 64, 10, "unknown", "other work"),
        (Restore(256, 19, None), None, None, "unknown", "--manager"),
    ],
)
def test_the_limit_of_eight_links_of_50_gb_s(restore, cpus, threads, limit, advice):
    copies = cpus and {"cpus": cpus, "threads": {"gpu": threads}}
    sizing = _gpu_sizing.size([restore], 400, 8, copies)
    assert sizing.limit == limit
    assert advice in " ".join(sizing.text)


def test_gpu_check_reports_a_pool_on_another_socket(site, tmp_path, monkeypatch):
    """The pool's nodes are real. GPU 0 is on another node of their socket, and GPU 1 is not."""
    manager = site.manager()
    nodes = copies_of(manager)["pool_nodes"]
    for node, socket in {**dict.fromkeys([1, *nodes, 100], 0), 101: 1}.items():
        files = {
            f"node/node{node}/cpulist": f"{2 * node}-{2 * node + 1}\n",
            f"cpu/cpu{2 * node}/topology/physical_package_id": f"{socket}\n",
        }
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True)
            (tmp_path / name).write_text(text)
    monkeypatch.setattr(_gpu_sizing, "_SYSTEM", tmp_path)
    monkeypatch.setattr(_gpu_check, "describe_gpu", lambda gpu: {"numa_node": f"10{gpu.name[-1]}"})
    address = f"--manager={manager.host}:{manager.http_port}"
    status, report = gpu_check(manager, address, "--piece-kib=256")
    (warning,) = report["warnings"]
    assert status == 0
    assert "GPU 1 is on socket 1, but the pool is on socket 0" in warning
    (unknown,) = _gpu_sizing.socket_warnings(report["gpus"], [])
    assert "unknown" in unknown
