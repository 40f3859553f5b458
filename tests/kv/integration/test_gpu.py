"""GPU memory on the fake driver. Managers and engines each load their own copy of it."""

import ctypes
import itertools
import json
import os
import random
import runpy
import select
import signal
import subprocess
import sys
import tracemalloc
from pathlib import Path
from types import SimpleNamespace

import kvssd
import pytest
from fakegpu import Driver, SystemDriver, build_driver, compile_c
from kvharness import DEADLINE_S, ROOT, Process, hashes, payload, wait_for
from kvpeers import PATIENT, assert_moved, empty_pool, wait_members
from test_cli import problems, run, warnings
from test_manager import flip_a_pool_byte

import orbitkv
from orbitkv import cli
from orbitkv._client import native
from orbitkv.cli._cuda import Gpu, GpuBuffer, gpu_count, why_no_descriptors

KIB, MIB = 1 << 10, 1 << 20
UUID_1 = "GPU-a1a1a1a1-a1a1-a1a1-a1a1-a1a1a1a1a1a1"
DIRECT = "orbitkv_gpu_copy_bytes_total"
STAGING = "orbitkv_gpu_staging_engines"
HANDLES = "orbitkv_gpu_open_handles"


@pytest.fixture(scope="session")
def library(tmp_path_factory):
    """Once it is loaded, this process finds it under the name libcuda.so.1."""
    if os.environ.get("OCACHE_SYSTEM_DRIVER"):
        return None
    folder = build_driver(tmp_path_factory.mktemp("cuda"))
    ctypes.CDLL(str(folder / "libcuda.so.1"))
    return folder


class Site:
    def __init__(self, kv, library):
        self.kv, self.library, self.numbers = kv, library, itertools.count()
        self.driver = self.new_driver()  # of this process

    def new_driver(self, *switches, library=None):
        folder = self.kv.directory / f"gpu-{next(self.numbers)}"
        if self.library is None:
            return SystemDriver(folder, *switches)
        return Driver(library or self.library, folder, *switches)

    def require_descriptors(self):
        if self.library is None and (reason := why_no_descriptors(Gpu(0))):
            pytest.skip(f"the GPU has no descriptors: {reason}")

    def manager(self, *flags, switches=(), library=None, etcd=None, node=None, **options):
        """It numbers the GPUs in the opposite order to the engines."""
        driver = self.new_driver(*switches, library=library)
        order = {"CUDA_VISIBLE_DEVICES": "1,0"} if self.library else {}
        options["env"] = {**driver.env, **order, **options.get("env", {})}
        if etcd:
            manager = self.kv.member(etcd, *node, *flags, **options)
        else:
            manager = self.kv.manager(*flags, **options)
        manager.driver = driver
        return manager

    def script(self, name, *arguments, switches=()):
        paths = f"{ROOT}/python:{ROOT}/tests/kv"
        env = {**self.new_driver(*switches).env, "PYTHONPATH": paths}
        command = [sys.executable, Path(__file__).with_name(name), *arguments]
        log = self.kv.directory / f"engine-{next(self.numbers)}.log"
        process = self.kv.own(Process(log, command, env))
        process.spawn(stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.kv.enter_context(process.process.stdin)
        self.kv.enter_context(process.process.stdout)
        return process


@pytest.fixture
def site(kv, library, monkeypatch):
    site = Site(kv, library)
    for name in ("FAKE_CUDA_DIR", "CUDA_VISIBLE_DEVICES") if library else ():
        monkeypatch.setenv(name, site.driver.env[name])
    return site


class Engine:
    """`count` blocks, each with one piece in every layer, in one registered allocation."""

    def __init__(self, manager, count=8, layers=3, piece=KIB, gpu=0, **options):
        self.count, self.nbytes = count, count * layers * piece
        self.cache = manager.connect(**options)
        self.blocks = self.cache.namespace("model", layers * piece)
        self.pages = GpuBuffer(Gpu(gpu % gpu_count()), self.nbytes)
        self.registration = self.cache.register(self.pages)
        pieces = [orbitkv.Piece(self.pages, piece, offset=i * count * piece) for i in range(layers)]
        self.layout = orbitkv.Layout(pieces)

    def start(self, action, keys, ids=None):
        return getattr(self.blocks, f"start_{action}")(keys, self.layout, ids or range(len(keys)))

    def save(self, keys, data, ids=None):
        self.pages.start_write(data)
        with self.start("save", keys, ids) as save:
            return save.wait()

    def load(self, keys, ids=None):
        self.pages.start_write(bytes(self.nbytes))
        with self.blocks.start_query(keys) as query:
            query.wait()
            with self.start("restore", keys, ids) as restore:
                return restore.wait()

    def round_trip(self, seed=0):
        """The writes before the save and before the restore are still queued when those start."""
        keys, data = hashes(self.count, seed), payload(self.nbytes, seed)
        ids = random.Random(seed).sample(range(self.count), self.count)
        assert self.save(keys, data, ids) == self.count
        assert self.load(keys, ids) == self.count
        assert self.pages.read() == data


def wait_idle(manager):
    for gauge in ("pool_pinned_bytes", "inflight_bytes", "query_reserved_bytes"):
        manager.wait_metric(f"orbitkv_{gauge}", 0)


def hold_a_copy(operation, manager):
    """Call it while the manager's driver is held."""
    before = manager.driver.count("held")
    wait_for(lambda: operation.poll() is None and manager.driver.count("held") > before, "a copy")


# ---- the driver ----


@pytest.mark.parametrize("major", [12, 13])
def test_our_declarations_match_nvidias_header(major):
    sources = [*ROOT.glob("src/kv/cuda/*.c"), *ROOT.glob("src/kv/device/gpu*.c")]
    includes = [f"-I{ROOT}/src", f"-I{ROOT}/include"]
    compile_c(major, "-fsyntax-only", "-DOC_CUDA_HEADER", *includes, *sources)


def test_the_host_cannot_touch_fake_gpu_memory(site):
    assert site.script("gpu_engine.py", site.manager().socket, "touch").wait() == -signal.SIGSEGV


@pytest.mark.parametrize("kind", ["13", "12", "without batches", "refusing batches"])
def test_every_driver_generation_copies_directly(site, tmp_path, kind):
    builds = {"12": [12], "without batches": [12, "-DFAKE_CUDA_NO_BATCH"]}
    library = build_driver(tmp_path, *builds[kind]) if kind in builds else None
    switches = ["no-batch"] if kind == "refusing batches" else []
    manager = site.manager(library=library, switches=switches)
    engine = Engine(manager)
    engine.round_trip()
    assert engine.registration.staging_reason is None
    assert manager.metric(DIRECT) == 2 * engine.nbytes
    assert manager.metric("orbitkv_gpu_host_registered_bytes") == 64 * MIB
    counts = manager.driver.counts()
    assert (counts["batch"], counts["pageable-copy"]) == (0 if "batches" in kind else 2, 0)
    assert counts["time-slice"] == 0


@pytest.mark.parametrize(("switches", "result"), [([], "pinned"), (["little-ram"], "pageable")])
def test_a_pool_above_the_drivers_limit_is_pinned_whole_or_not_at_all(site, switches, result):
    program, driver = site.kv.directory / "large_pool", site.new_driver(*switches)
    sources = [Path(__file__).with_name("large_pool.c"), *ROOT.glob("src/kv/cuda/*.c")]
    base = Path(os.environ.get("OCACHE_BUILD") or ROOT / "build", "src/base/liboc_base.a")
    libraries = [base, site.library / "libcuda.so.1", "-pthread"]
    compile_c(13, f"-I{ROOT}/src", f"-I{ROOT}/include", *sources, *libraries, "-o", program)
    done = subprocess.run([program], env=driver.env, capture_output=True, timeout=DEADLINE_S)
    assert (done.returncode, done.stdout.decode().strip()) == (0, result), done.stderr
    assert driver.count("copy" if switches else "pageable-copy") == 0
    # Tests that read the sizes of copies rely on this: a border does not show in the log.
    assert {event for event in driver.counts() if event.endswith("-bytes")} == {"2048-bytes"}


# ---- copies ----


@pytest.mark.parametrize("staged", [pytest.param(False, marks=pytest.mark.any_driver), True])
@pytest.mark.parametrize(("count", "layers", "piece"), [(1, 1, 1), (1500, 5, 7), (5, 2, 2 * MIB)])
def test_blocks_come_back_as_saved(site, staged, count, layers, piece):
    site.driver.set(*["no-export"] * staged)
    manager = site.manager()
    engine = Engine(manager, count, layers, piece, gpu=1)
    engine.round_trip()
    assert manager.metric(DIRECT) == (0 if staged else 2 * engine.nbytes)
    wait_idle(manager)


def test_host_and_gpu_buffers_share_blocks(site):
    manager = site.manager()
    cache = manager.connect()
    blocks, pages = cache.namespace("model", [KIB, 3 * KIB]), GpuBuffer(Gpu(0), 16 * KIB)
    data, out = payload(16 * KIB), bytearray(16 * KIB)
    pages.start_write(data)
    assert blocks.save(hashes(4), pages) == blocks.restore(hashes(4), out) == 4
    assert out == data
    assert manager.driver.count("open") == 0, "a tensor that is not registered is staged"

    assert blocks.save(hashes(3, "host"), data[4 * KIB :]) == 3
    with cache.register(pages):
        assert blocks.restore(hashes(4, "host"), pages) == 3
    assert pages.read() == data[4 * KIB :] + data[12 * KIB :]
    assert manager.metric(DIRECT) == 12 * KIB
    assert manager.driver.open_handles() == 0, "the memory may be freed now"
    pages.close()


def test_neighbouring_ranges_become_one_copy(site):
    manager = site.manager()
    engine = Engine(manager, count=64, layers=1, piece=4 * KIB)
    keys, data = hashes(64), payload(engine.nbytes)
    assert engine.save(keys, data) == 64
    order = random.Random(0).sample(range(64), 64)
    assert engine.load([keys[i] for i in order], order) == 64
    assert engine.pages.read() == data
    assert manager.driver.count("copy") == 2


@pytest.mark.parametrize("action", ["save", "restore"])
def test_a_copy_waits_for_the_engines_stream_and_then_for_its_event(site, action):
    manager = site.manager()
    engine, keys = Engine(manager), hashes(8)
    data = payload(engine.nbytes)
    if action == "restore":
        engine.save(keys, data)
    batches = manager.driver.count("batch")
    with manager.driver.holding():
        with site.driver.holding():
            engine.pages.start_write(data if action == "save" else bytes(engine.nbytes))
            operation = engine.start(action, keys)
            assert operation.wait(0.05) is None
            assert manager.driver.count("batch") == batches
        hold_a_copy(operation, manager)
        assert engine.blocks.lookup(keys) == (0 if action == "save" else 8)
        assert operation.poll() is None
    assert operation.wait() == 8
    assert action == "restore" or engine.load(keys) == 8
    assert engine.pages.read() == data


@pytest.mark.any_driver
def test_a_damaged_block_is_a_miss(site):
    manager = site.manager()
    engine, keys = Engine(manager, layers=1), hashes(8)
    data = payload(engine.nbytes)
    engine.save(keys, data)
    flip_a_pool_byte(manager, data[5 * KIB + 100 :][:32])
    assert engine.load(keys) == 5
    assert engine.pages.read()[: 5 * KIB] == data[: 5 * KIB]
    assert manager.metric("orbitkv_cache_block_corruptions_total") == 1


def test_bad_gpu_buffers_name_the_cause(site):
    manager = site.manager()
    engine = Engine(manager)
    interface = engine.pages.__cuda_array_interface__
    other = GpuBuffer(Gpu(1), KIB)

    def array(**changes):
        return SimpleNamespace(__cuda_array_interface__={**interface, **changes})

    def save(*buffers):
        layout = orbitkv.Layout([orbitkv.Piece(buffer, KIB) for buffer in buffers])
        return engine.blocks.start_save(hashes(1), layout, [0]).wait()

    bad = {
        "not on a GPU": lambda: engine.cache.register(bytearray(8)),
        "not in GPU memory": lambda: engine.cache.register(array(data=(4096, False))),
        "not in GPU memory|past the end": lambda: engine.cache.register(array(shape=(25 * KIB,))),
        "not contiguous": lambda: engine.cache.register(array(shape=(8,), strides=(2,))),
        "read-only": lambda: engine.blocks.restore(hashes(8), array(data=(4096, True))),
        "all in host memory": lambda: save(engine.pages, engine.pages, bytes(KIB)),
        "all on one GPU": lambda: save(engine.pages, other, other),
    }
    for cause, call in bad.items():
        with pytest.raises(orbitkv.InvalidArgumentError, match=cause):
            call()
    engine.layout.block_count += 1  # Only the C library is left to notice.
    with pytest.raises(orbitkv.InvalidArgumentError, match="block 8 lies past the end"):
        engine.start("save", hashes(1), [8]).wait()
    engine.round_trip()


def test_tensors_of_one_allocation_share_its_handle(site):
    manager = site.manager()
    engine = Engine(manager)
    interface = {"shape": (8,), "typestr": "<f2", "data": (engine.pages.address + KIB, False)}
    part = engine.cache.register(SimpleNamespace(__cuda_array_interface__=interface))
    engine.registration.close()
    engine.round_trip()
    assert (manager.metric(DIRECT), manager.driver.count("open")) == (2 * engine.nbytes, 1)
    part.close()
    assert manager.driver.open_handles() == 0
    engine.round_trip(1)
    assert manager.metric(DIRECT) == 2 * engine.nbytes


def test_closing_a_c_client_closes_its_handles(site):
    manager, lib, pages = site.manager(), native.library(), GpuBuffer(Gpu(0), KIB)
    client, memory = ctypes.c_void_p(), ctypes.c_void_p()
    config = native.Config(manager.socket.encode(), None, 30000)
    assert lib.orbitkv_connect(config, client, None) == 0
    assert lib.orbitkv_device_register(client, pages.address, KIB, 4, memory, None) == 3
    assert lib.orbitkv_device_register(client, pages.address, KIB, 0, memory, None) == 0
    lib.orbitkv_close(client)
    assert manager.driver.counts() == {"open": 1, "close": 1}


# ---- staging ----


@pytest.mark.parametrize(
    ("flags", "switches", "cause"),
    [
        (["--devices=none"], [], "GPU-a0a0a0a0-a0a0-a0a0-a0a0-a0a0a0a0a0a0 is not among"),
        ([f"--devices={UUID_1}"], [], "is not among the manager's --devices"),
        ([], ["exclusive"], "is not among the manager's --devices"),
        ([], ["no-import"], "cannot open a CUDA IPC handle: CUDA_ERROR_INVALID_VALUE"),
        ([], ["short-import"], "goes past the end of a GPU allocation"),
        ([], ["fail"], "cannot copy from the GPU: CUDA_ERROR_ILLEGAL_ADDRESS"),
    ],
)
def test_memory_that_the_manager_cannot_use_is_staged(site, flags, switches, cause):
    manager = site.manager(*flags, switches=switches)
    engine = Engine(manager, piece=64 * KIB)
    engine.round_trip()
    assert cause in engine.registration.staging_reason
    assert manager.metric(DIRECT) == 0
    assert cause in json.loads(manager.get("/status")[1])["staging"]["reason"]
    assert manager.metric(STAGING) == (flags != ["--devices=none"])
    assert run(manager, "doctor").returncode == ("fail" in switches)
    engine.registration.close()
    assert manager.driver.open_handles() == 0
    wait_idle(manager)
    wait_for(lambda: not json.loads(manager.get("/status")[1])["staging"], "staging to end")
    assert manager.metric(STAGING) == 0
    assert manager.get("/health")[0] == (503 if "fail" in switches else 200)


def test_the_manager_reports_an_engine_that_falls_back_to_staging(site):
    manager, cause = site.manager(), "cannot export the memory by CUDA IPC"
    Engine(manager).round_trip()
    unregistered = GpuBuffer(Gpu(0), KIB)
    assert manager.connect().namespace("other", KIB).save(hashes(1), unregistered) == 1
    assert warnings(manager) == dict.fromkeys(["ready", "GPU", "socket", "engines", "DRAM"])

    site.driver.set("vmm")
    engine = Engine(manager, piece=128 * KIB, instance="sleeper")
    engine.round_trip(1)
    assert manager.metric(STAGING) == 1
    assert cause in warnings(manager)["staging"]
    assert "WARNING staging: 1 engine" in run(manager, "doctor").stdout
    assert manager.log().count(cause) == 1
    instances = json.loads(manager.get("/instances")[1])["instances"]
    assert [each["id"] for each in instances if cause in each.get("staging", "")] == ["sleeper"]
    engine.cache.close()
    manager.wait_metric(STAGING, 0)


def test_staging_lasts_until_the_last_staged_registration_closes(site):
    manager = site.manager()
    site.driver.set("no-export")
    engine = Engine(manager)
    for seed in range(2):
        other = engine.cache.register(GpuBuffer(Gpu(0), KIB))
        engine.round_trip(seed)
        engine.registration.close()
        engine.blocks.lookup(hashes(1))  # The manager has then read the earlier messages.
        assert manager.metric(STAGING) == 1
        other.close()
        manager.wait_metric(STAGING, 0)
        engine.registration = engine.cache.register(engine.pages)


def test_a_restore_survives_the_loss_of_the_managers_context(site):
    manager = site.manager()
    engine, keys = Engine(manager), hashes(8)
    data = payload(engine.nbytes)
    engine.save(keys, data)
    manager.driver.set("fail")
    assert engine.load(keys) == 8
    assert engine.pages.read() == data
    assert manager.metric("orbitkv_gpu_copy_failures_total") == 1


def test_a_lost_context_fails_the_health_check_until_a_restart(site):
    manager = site.manager()
    manager.driver.set("fail")
    Engine(manager, gpu=1).round_trip()
    (manager.driver.folder / "fail").unlink()
    assert (manager.get("/health")[0], manager.get("/ready")[0]) == (503, 200)
    assert (manager.metric("orbitkv_gpus"), manager.metric("orbitkv_gpus_lost")) == (1, 1)
    assert f"{UUID_1}: its CUDA context is lost" in problems(manager)["GPU"]
    assert "CUDA context is lost" in manager.log()
    other = Engine(manager, gpu=0)
    other.round_trip(1)
    assert other.registration.staging_reason is None
    assert manager.stop() == 0
    assert manager.start().get("/health")[0] == 200


@pytest.mark.browser
def test_the_page_shows_gpu_problems(site):
    manager = site.manager(switches=["full"])
    engine = Engine(manager, instance="first")  # It stages only while its registration lives.
    engine.round_trip()
    text_of = runpy.run_path(str(ROOT / "tests/e2e/browser.py"))["text_of"]
    page = text_of(f"http://{manager.host}:{manager.http_port}/ui")
    assert '<p id="warnings" class="notice" role="alert">GPU: cannot use a GPU' in page
    assert "Staging: 1 engine" in page and "first (staging)" in page


def test_a_pool_that_cannot_be_pinned_still_works(site):
    manager = site.manager(switches=["no-pin"])
    Engine(manager).round_trip()
    assert manager.metric("orbitkv_gpu_host_registered_bytes") == 0
    assert "the pool is not pinned" in manager.log()
    assert "the pool is not pinned" in warnings(manager)["GPU"]


# ---- flags ----


@pytest.mark.parametrize(
    ("env", "switches", "cause"),
    [
        ({"LD_LIBRARY_PATH": ""}, [], None),
        ({"LD_LIBRARY_PATH": "", "NVIDIA_VISIBLE_DEVICES": "void"}, [], None),
        ({"LD_LIBRARY_PATH": "", "NVIDIA_VISIBLE_DEVICES": "all"}, [], "the runtime class nvidia"),
        ({"CUDA_VISIBLE_DEVICES": ""}, [], None),
        ({"CUDA_VISIBLE_DEVICES": "GPU-x"}, [], "CUDA_ERROR_NO_DEVICE"),
        ({"CUDA_VISIBLE_DEVICES": "GPU-x", "NVIDIA_VISIBLE_DEVICES": "void"}, [], "NO_DEVICE"),
        ({"CUDA_VISIBLE_DEVICES": "GPU-x", "NVIDIA_VISIBLE_DEVICES": ""}, [], "NO_DEVICE"),
        ({"CUDA_VISIBLE_DEVICES": "GPU-x", "NVIDIA_VISIBLE_DEVICES": "none"}, [], None),
        ({}, ["full"], "cannot create a CUDA context: CUDA_ERROR_OUT_OF_MEMORY (2) (GPU 1)"),
    ],
)
def test_a_missing_gpu_is_reported_where_it_was_expected(site, env, switches, cause):
    manager = site.manager(env=env, switches=switches)
    assert (cause or "running without a GPU") in manager.log()
    assert manager.metric("orbitkv_gpu_missing") == bool(cause)
    found = warnings(manager)
    assert cause in found["GPU"] if cause else "GPU" not in found

    strict = site.manager("--devices=all", env=env, switches=switches, start=False)
    strict.spawn()
    assert strict.wait() > 0
    assert "--devices: cannot" in strict.log()


@pytest.mark.parametrize(
    ("names", "count"), [("auto", 2), ("all", 2), (f"0,{UUID_1}", 1), (f"1,{UUID_1}", 2)]
)
def test_devices_selects_gpus_by_number_or_uuid(site, names, count):
    assert site.manager(f"--devices={names}").metric("orbitkv_gpus") == count


@pytest.mark.parametrize(
    ("names", "visible", "cause"),
    [
        ("2", "0,1", "'2' is not among the 2 visible GPUs"),
        (UUID_1, "0", "is not among the 1 visible GPUs"),
        ("0", "", "cannot initialize the NVIDIA driver: CUDA_ERROR_NO_DEVICE"),
        ("0,auto", "0", "'auto' is not a GPU's number or UUID"),
    ],
)
def test_a_named_gpu_must_exist(site, names, visible, cause):
    manager = site.manager(f"--devices={names}", env={"CUDA_VISIBLE_DEVICES": visible}, start=False)
    manager.spawn()
    assert manager.wait() > 0
    assert cause in manager.log()


# ---- faults ----


@pytest.mark.parametrize("action", ["idle", "save", "restore"])
def test_the_handles_of_a_killed_engine_are_closed(site, action):
    manager = site.manager()
    blocks = manager.connect().namespace("model", 4 * KIB)
    blocks.save([b"restore"], bytes(4 * KIB))
    for _ in range(2):  # The replacement has the same name.
        with manager.driver.holding() as wait_for_a_copy:
            engine = site.script("gpu_engine.py", manager.socket, action)
            manager.wait_metric(HANDLES, 1)
            if action != "idle":
                wait_for_a_copy()
            engine.kill()
            wait_for(lambda: "engine" not in manager.get("/instances")[1], "the session to close")
        manager.wait_metric(HANDLES, 0)
        assert manager.driver.open_handles() == 0
        wait_idle(manager)
        assert blocks.lookup([b"save"]) == 0


@pytest.mark.any_driver
def test_the_handles_of_a_killed_engine_are_closed_without_a_sweep(kv, site):
    kv.control_clock()
    manager = site.manager()
    engine = site.script("gpu_engine.py", manager.socket, "idle")
    manager.wait_metric(HANDLES, 1)
    with kv.clock.slowed(DEADLINE_S):  # The wait below gives it one second of its own time.
        engine.kill()
        manager.wait_metric(HANDLES, 0)


@pytest.mark.parametrize("ending", ["resume", "kill"])
def test_a_restore_does_not_end_while_a_stopped_manager_can_write(site, ending):
    manager = site.manager()
    engine, keys = Engine(manager), hashes(8)
    engine.save(keys, payload(engine.nbytes))
    impatient = Engine(manager, timeout=0.2, lazy=True)
    restores = []

    def a_copy_is_held():
        """On a loaded machine, a restore can time out before the manager has seen it."""
        if not restores or restores[-1].poll() is not None:
            restores.append(impatient.start("restore", keys))
        return manager.driver.count("held")

    with manager.driver.holding():
        wait_for(a_copy_is_held, "a copy")
        manager.pause()
    assert restores[-1].wait(0.8) is None, "the timeout has passed, but the write can still come"
    getattr(manager, ending)()
    assert restores[-1].wait() is not None
    impatient.pages.start_write(b"\x55" * engine.nbytes)
    assert impatient.pages.read() == b"\x55" * engine.nbytes
    if ending == "kill":
        manager.start()
    wait_idle(manager)
    assert impatient.pages.read() == b"\x55" * engine.nbytes
    wait_for(lambda: engine.blocks.save([b"probe"], bytes(3 * KIB)), "a connection")
    engine.round_trip(1)
    assert engine.registration.staging_reason is None


def test_a_save_on_a_hung_gpu_is_a_miss_and_later_copies_are_staged(site):
    manager = site.manager()
    engine, keys = Engine(manager, timeout=0.2, lazy=True), hashes(8, "hung")

    def gave_up():
        """On a loaded machine, the short timeout can end a save first."""
        assert engine.save(keys, payload(engine.nbytes)) == 0
        return engine.registration.staging_reason

    with manager.driver.holding():
        assert "hangs" in wait_for(gave_up, "a save to outlast the deadline")
        wait_for(lambda: engine.save(hashes(8), payload(engine.nbytes)) == 8, "a staged save")
    wait_idle(manager)
    patient = Engine(manager)
    assert patient.blocks.lookup(keys) == 0
    assert patient.load(hashes(8)) == 8 and patient.pages.read() == payload(engine.nbytes)


def test_a_manager_stops_cleanly_during_a_copy(site):
    manager = site.manager()
    engine = Engine(manager)
    with manager.driver.holding():
        save = engine.start("save", hashes(8))
        hold_a_copy(save, manager)
        manager.process.terminate()
        wait_for(lambda: not Path(manager.socket).exists(), "the manager to begin its stop")
    assert manager.wait() == 0
    assert save.wait() == 0
    assert manager.driver.open_handles() == 0


def test_an_abort_at_any_point_releases_the_lease(site):
    manager = site.manager("--pool-size=1mb")
    engine, keys = Engine(manager, count=4, layers=2, piece=128 * KIB), hashes(3)
    engine.save(keys, payload(engine.nbytes))
    for steps, order in itertools.product(range(5), [1, -1]):
        operations = [engine.blocks.start_query(keys)]
        if steps >= 1:
            assert operations[0].wait() == 3
        if steps >= 2:
            operations.append(engine.start("restore", keys))
        if steps == 3:
            with manager.driver.holding():
                hold_a_copy(operations[1], manager)
        if steps == 4:
            assert operations[1].wait() == 3
        for operation in operations[::order] * 2:
            operation.close()
        assert engine.blocks.lookup(keys) == 3  # The releases were sent before this.
        wait_idle(manager)
    engine.round_trip(1)


# ---- two managers ----


def two_engines(site, catalog, **shape):
    etcd = site.kv.etcd()
    a, b = (site.manager(*PATIENT, etcd=etcd, node=(node, catalog)) for node in "ab")
    wait_members(a, b)
    return etcd, a, b, Engine(a, **shape), Engine(b, gpu=1, **shape)


@pytest.mark.any_driver
def test_peer_gate(site, transport):
    """The ticket rules of this gate are in test_peers.py. Here its bytes go from GPU to GPU."""
    etcd, a, b, here, there = two_engines(site, ["a"], count=4, layers=1)
    keys, data = hashes(4), payload(4 * KIB)
    assert here.save(keys, data) == 4
    a.sync()
    assert there.load(keys) == 4
    assert there.pages.read() == data
    assert_moved(b, transport, len(data))

    empty_pool(a)
    a.sync()
    b.sync()
    assert here.load(keys) == 4
    assert here.pages.read() == data
    assert a.metric("orbitkv_remote_fetch_bytes_total") == len(data)

    assert here.save(hashes(1, "only at a"), data) == 1
    a.sync()
    # A deleted record would be written again, which ends the fence.
    etcd.call("kv/put", key=b"/orbitkv/v1/orbitkv/placement", value=b"unreadable")
    wait_for(lambda: not a.is_ready() and not b.is_ready(), "both managers to be fenced")
    assert there.load(hashes(1, "only at a")) == 0
    copied = b.metric(DIRECT)
    assert there.load(keys) == 4
    assert there.pages.read() == data
    assert b.metric(DIRECT) - copied == len(data)


@pytest.mark.any_driver
def test_process_gate(site, transport):
    etcd, a, b, source, consumer = two_engines(site, ["a", "b"], count=32, layers=1, piece=256)
    keys, data = hashes(32), payload(32 * 256)
    assert source.save(keys, data) == 32
    a.sync()
    assert consumer.load(keys) == 32
    assert consumer.pages.read() == data
    fetched = b.metric("orbitkv_remote_fetch_bytes_total")
    assert fetched >= len(data)
    assert_moved(b, transport, fetched)

    etcd.kill()
    wait_for(lambda: not b.is_ready(), "remote admission to end")
    copied = b.metric(DIRECT)
    assert consumer.load(keys) == 32
    assert consumer.pages.read() == data
    assert b.metric(DIRECT) - copied == len(data)
    assert b.metric("orbitkv_remote_fetch_bytes_total") == fetched


# ---- the vLLM connector's worker ----

PAGE = 512


class Ranks:
    """Processes of gpu_worker.py, one on each GPU."""

    def __init__(self, site, manager, count=2, layers=4, switches=(), options=None):
        extra = json.dumps(options or {})
        self.ranks = [
            site.script("gpu_worker.py", manager.socket, rank, layers, extra, switches=switches)
            for rank in range(count)
        ]
        self.slots = self.call("join", count)
        self.blocks = manager.connect().namespace("model", self.slots)

    def call(self, *words, only=slice(None)):
        """Every rank must give the same result."""
        results = []
        for rank in self.ranks[only]:
            rank.process.stdin.write(json.dumps(words).encode() + b"\n")
            rank.process.stdin.flush()
        for rank in self.ranks[only]:
            assert select.select([rank.process.stdout], [], [], 2 * DEADLINE_S)[0], rank.log()
            results.append(json.loads(rank.process.stdout.readline() or pytest.fail(rank.log())))
        assert results.count(results[0]) == len(results)
        return results[0]

    def step(self, layers, *saves, hooks=True):
        self.call("begin", *saves)
        self.call("compute", 0, layers, hooks)
        self.call("finish")


@pytest.mark.any_driver
def test_two_ranks_save_layer_by_layer_and_load(site):
    manager = site.manager()
    engine = Ranks(site, manager)
    assert engine.slots == [PAGE] * 8
    engine.call("begin", [["a", "b"], [9, 3]], [["c"], [4]])
    engine.call("compute", 0, 3)
    manager.wait_metric(DIRECT, 2 * 3 * 3 * PAGE)  # before the last layer has been computed
    engine.call("compute", 3, 4, only=slice(1))
    engine.call("finish", only=slice(1))
    assert engine.blocks.lookup([b"a"]) == 0, "one rank has not saved its last layer"
    engine.call("compute", 3, 4, only=slice(1, 2))
    engine.call("finish", only=slice(1, 2))
    assert engine.call("load", ["a", "b", "c", "d"], [5, 63, 0, 7]) == [[7], [5, 63, 0]]
    assert manager.metric(DIRECT) == 2 * 2 * 3 * 4 * PAGE
    assert manager.metric(HANDLES) == 2


@pytest.mark.any_driver
def test_a_hit_in_the_pool_passes_loads_that_wait_for_a_disk(site, disk, faults):
    manager = site.manager(*kvssd.ssd(disk), f"--query-budget={8 * PAGE}", env=faults.env)
    engine, cache = Ranks(site, manager, count=1), manager.connect()
    engine.step(4, [["a", "b", "c"], [1, 2, 3]])
    kvssd.empty_pool(manager)
    part = orbitkv.Keys(cache.namespace("model", engine.slots), [b"a", b"b", b"c"], prefix=True)
    with cache.start_lease([part], sliding=True) as lease:
        assert lease.wait() == 3
        faults.on("stall_read")
        engine.call("begin_slow_loads", 9, ["c"], [7])
        faults.wait_stalled()
        assert engine.call("load", ["a"], [5]) == [[], [5]]


@pytest.mark.any_driver
def test_a_worker_fails_each_block_that_lacks_a_part(site):
    engine = Ranks(site, site.manager(), count=1)
    engine.step(4, [list("abcde"), [1, 2, 3, 4, 5]])
    engine.call("halve_blocks")
    failed, _ = engine.call("load", ["ab", "cd", "ef", "gh"], [10, 11, 12, 13])
    assert failed == [12, 13]


def test_small_layers_are_saved_together(site):
    engine = Ranks(site, site.manager(), layers=8, options={"min_save_bytes": 6 * PAGE})
    engine.step(8, [["a", "b"], [9, 3]])
    sizes = [nbytes // (2 * PAGE) for _, nbytes, _ in engine.call("take_transfers")]
    assert sizes == [3, 3, 2]
    assert engine.call("load", ["a", "b"], [5, 63]) == [[], [5, 63]]


def test_a_load_starts_at_once_after_new_memory_has_been_cleared(site):
    engine = Ranks(site, site.manager())
    engine.step(4, [["a", "b"], [9, 3]])
    for _ in range(2):
        engine.call("hold_gpu", True)
        engine.call("begin_load_at_once", ["a", "b"], [5, 63])
        assert not engine.call("has_load_ended", 0.1)
        engine.call("hold_gpu", False)
        assert engine.call("has_load_ended", DEADLINE_S)
        engine.call("hold_gpu", True)
        engine.call("begin_load_at_once", ["a", "b"], [6, 7])
        assert engine.call("has_load_ended", DEADLINE_S)
        engine.call("hold_gpu", False)
        engine.call("sleep")
        engine.call("wake")


@pytest.mark.any_driver
def test_two_ranks_load_layer_by_layer(site):
    manager = site.manager()
    engine = Ranks(site, manager)
    engine.step(4, [["a", "b"], [9, 3]])

    engine.call("hold_loads_after", 2)
    engine.call("begin_load", ["a", "b"], [5, 63])
    assert [engine.call("attend", layer) for layer in (0, 1)] == [[5, 63]] * 2
    engine.call("hold_loads_after", None)
    assert [engine.call("attend", layer) for layer in (2, 3)] == [[5, 63]] * 2
    assert engine.call("end_load") == []

    engine.call("begin_load", ["a", "missing"], [1, 2])
    assert engine.call("attend", 0) == [1]
    assert engine.call("end_load") == [1]

    engine.call("hold_loads_after", 3)
    engine.call("begin_load", ["a", "b"], [7, 8])
    assert [engine.call("attend", layer) for layer in range(3)] == [[7, 8]] * 3
    assert engine.call("end_load") == [7], "the last layer did not wait for its blocks"
    engine.call("hold_loads_after", None)
    wait_idle(manager)


@pytest.mark.any_driver
def test_every_block_of_a_chunked_prompt_is_saved_with_and_without_layer_hooks(site):
    manager, layers = site.manager(), 40
    engine = Ranks(site, manager, layers=layers)
    assert (len(engine.slots), sum(engine.slots)) == (2 * 32, 2 * layers * PAGE)
    keys, ids = [f"k{i}" for i in range(21)], list(range(21))
    for at in range(0, 21, 3):
        engine.step(layers, [keys[at : at + 3], ids[at : at + 3]], hooks=at % 2 == 0)
    # Four steps save slot by slot. The three without hooks save all slots at once.
    transfers = engine.call("take_transfers")
    assert len(transfers) == 4 * 32 + 3
    assert sum(nbytes for _, nbytes, _ in transfers) == 21 * layers * PAGE
    assert manager.metric("orbitkv_save_blocks_total") == 2 * 3 * len(transfers)
    assert manager.metric("orbitkv_save_blocks_total", outcome="stored") == 2 * 3 * len(transfers)
    assert engine.call("load", keys, ids[::-1]) == [[], ids[::-1]]
    wait_idle(manager)


@pytest.mark.any_driver
def test_layerwise_saves_complete_in_a_full_pool(site):
    manager = site.manager("--pool-size=1mb")
    engine = Ranks(site, manager)
    old, data = hashes(256, "old"), bytearray(MIB)
    assert engine.blocks.save(old, data) == engine.blocks.restore(old, data) == 256
    keys, ids = [f"k{i}" for i in range(64)], list(range(64))
    engine.step(4, [keys, ids])
    assert engine.call("load", keys, ids) == [[], ids]


@pytest.mark.parametrize("exportable", [True, False])
def test_the_worker_hits_after_sleep_and_wake_at_new_addresses(site, exportable):
    manager = site.manager()
    engine = Ranks(site, manager, count=1, switches=[] if exportable else ["no-export"])
    engine.step(4, [["a", "b"], [1, 2]])
    engine.call("sleep")
    assert manager.driver.open_handles() == 0
    engine.call("wake")
    assert engine.call("load", ["a", "b"], [8, 6]) == [[], [8, 6]]
    assert manager.metric(DIRECT) == (2 * 2 * 4 * PAGE if exportable else 0)
    warnings = engine.ranks[0].log().count("which is slower: cannot export the memory by CUDA IPC")
    assert warnings == (not exportable)


# ---- orbitkv gpu-check ----


def gpu_check(manager, *flags):
    """Returns the exit status and the report."""
    report = manager.driver.folder / "report.json"
    usual = ["--socket", manager.socket, "--mib=2", "--rounds=1", f"--report={report}"]
    return cli.main(["gpu-check", *usual, "--replays=0", *flags]), json.loads(report.read_text())


def test_gpu_check_verifies_both_paths_on_every_gpu(site, capsys):
    manager = site.manager()
    status, report = gpu_check(manager, "--piece-kib=128")
    assert (status, {each["mib"] for each in report["results"]}) == (0, {2})
    out = capsys.readouterr().out
    assert (out.count("Fake GPU"), out.count("CUDA IPC"), out.count("bytes correct")) == (2, 2, 8)
    # Each GPU alone in three direct rows, and then the chosen size on one GPU and on both.
    assert manager.metric(DIRECT) == (6 + 1 + 2) * 4 * 2 * MIB
    assert manager.driver.open_handles() == 0


def test_gpu_check_asks_a_manager_that_needs_a_token(site, tmp_path):
    tokens = tmp_path / "tokens"
    tokens.write_text("0123456789abcdef\n[others]\n")
    manager = site.manager(f"--http-token-file={tokens}")
    manager.credentials = {"token": "0123456789abcdef"}
    assert "line 2 of the token file" in manager.log()
    address = f"--manager={manager.host}:{manager.http_port}"
    _, report = gpu_check(manager, address, "--piece-kib=256", f"--token-file={tokens}")
    assert UUID_1 in report["manager"]["gpus"]["devices"]


def test_gpu_check_reports_real_piece_sizes_on_all_gpus_at_once(site):
    manager = site.manager("--pool-size=3mb")  # It cannot hold 2 MiB for each GPU.
    status, report = gpu_check(manager, f"--manager={manager.host}:{manager.http_port}")
    assert (status, report["errors"]) == (0, [])
    together = [(each["test"], each["mib"]) for each in report["results"] if each["gpus"] == [0, 1]]
    assert together == [(f"{kib} KiB", 1) for kib in (8, 16, 16, 32, 72, 256)]
    for kib in (8, 16, 32, 72, 256, 1024):
        assert manager.driver.count(f"{kib * KIB}-bytes") > 0
    assert report["gpus"][1]["uuid"] == UUID_1
    assert UUID_1 in report["manager"]["gpus"]["devices"]
    assert report["manager"]["gpu_copy_bytes_total"] == manager.metric(DIRECT)
    assert report["host"]["cuda"].startswith("13.")


def before_a_restore(monkeypatch, number, action):
    start, numbers = orbitkv.Namespace.start_restore, itertools.count(1)

    def start_restore(*arguments):
        if next(numbers) == number:
            action()
        return start(*arguments)

    monkeypatch.setattr(orbitkv.Namespace, "start_restore", start_restore)


def test_gpu_check_fails_if_blocks_are_lost_once_in_a_pool_with_room(site, monkeypatch):
    manager = site.manager()
    # A run has two restores. Nine runs come before the one on both GPUs.
    before_a_restore(monkeypatch, 19, lambda: manager.post("/cache/memory/cleanup"))
    status, report = gpu_check(manager, "--piece-kib=128")
    assert status == 1
    assert "2 GPUs at once, 2 MiB a copy, pieces of 128 KiB: only 0 of 2" in report["errors"][0]


def test_gpu_check_compares_the_bytes_in_every_round(site, monkeypatch):
    before_a_restore(monkeypatch, 5, lambda: site.driver.set("garble"))
    status, report = gpu_check(site.manager(), "--device=0", "--rounds=3", "--piece-kib=128")
    assert (status, [each["test"] for each in report["results"]]) == (1, ["plain copy"])
    assert "WRONG BYTES" in report["errors"][0]


def test_gpu_check_needs_no_more_host_memory_for_more_gpus(site):
    manager = site.manager()
    tracemalloc.start()
    try:
        assert gpu_check(manager, "--mib=8", "--piece-kib=128")[0] == 0
        assert tracemalloc.get_traced_memory()[1] < 4 * 8 * MIB
    finally:
        tracemalloc.stop()


def test_gpu_check_prints_a_report_without_a_manager(site, capsys):
    assert cli.main(["gpu-check", f"--socket={site.kv.sockets}/none", "--report=-"]) == 1
    (error,) = json.loads(capsys.readouterr().out)["errors"]
    assert f"{site.kv.sockets}/none" in error


@pytest.mark.parametrize(
    ("switch", "flags", "cause"),
    [
        ("garble", [], "WRONG BYTES"),
        ("no-import", [], "CUDA IPC does not work"),
        ("no-pin", ["--device=7"], "there is no GPU 7"),
        ("no-pin", ["--mib=6"], "only 4 of 6 blocks were saved"),
    ],
)
def test_gpu_check_names_what_is_wrong(site, capsys, switch, flags, cause):
    status, report = gpu_check(site.manager("--pool-size=4mb", switches=[switch]), *flags)
    assert status == 1
    assert cause in capsys.readouterr().err and cause in report["errors"][0]
