"""Drivers that fail or lack something, the wait for a stream, and the fake driver's own rules."""

import ctypes
import json
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from kvharness import DEADLINE_S, ROOT, hashes, payload, wait_for
from test_gpu import DIRECT, KIB, MIB, Engine, gpu_check, library  # noqa: F401
from test_gpu import site as gpu_site

site = gpu_site


def python(driver, script):
    start = "import ctypes, os, orbitkv, orbitkv.cli\nfrom orbitkv.cli._cuda import *\n"
    env = {**os.environ, **driver.env, "PYTHONPATH": str(ROOT / "python")}
    command = [sys.executable, "-c", start + script]
    return subprocess.run(
        command, env=env, cwd=driver.folder, capture_output=True, text=True, timeout=DEADLINE_S
    )


@pytest.mark.parametrize(
    ("result", "cause"),
    [
        (34, "stub; remove its folder from LD_LIBRARY_PATH"),
        (35, "too old; install one for CUDA 12"),
        (100, "no GPU is visible; check nvidia-smi"),
        (802, "start nvidia-fabricmanager"),
        (803, "differs from the kernel module's; reboot"),
        (804, "too old for this library; upgrade the driver"),
        (999, "check nvidia-smi and dmesg"),
    ],
)
def test_a_driver_that_cannot_start_gets_a_cause_and_a_cure(site, result, cause):
    manager = site.manager(start=False)
    (manager.driver.folder / "init-error").write_text(str(result))
    check = python(manager.driver, "exit(orbitkv.cli.main(['gpu-check', '--report=-']))")
    assert check.returncode == 1
    for text in manager.start().log(), json.loads(check.stdout)["errors"][0]:
        assert cause in text
        assert f"(loaded {str(site.library)[:100]}" in text


@pytest.mark.parametrize("where", ["manager", "both", "staging engine"])
def test_a_gpu_as_in_wsl_gets_no_batch(site, where):
    manager, staged = site.manager(switches=["wsl"]), where == "staging engine"
    site.driver.set(*["wsl"] * (where != "manager"), *["no-export"] * staged)
    engine = Engine(manager)
    engine.round_trip()
    assert manager.metric(DIRECT) == (0 if staged else 2 * engine.nbytes)
    assert manager.get("/health")[0] == 200


def test_staging_does_not_repeat_a_batch_that_has_failed(site):
    manager = site.manager(switches=["fatal-batch"])
    engine = Engine(manager)
    engine.round_trip()
    engine.registration.close()
    engine.round_trip(1)
    Engine(manager).round_trip(2)
    assert (manager.get("/health")[0], site.driver.count("batch")) == (503, 0)


def test_the_footprint_counts_the_drivers_tables(site):
    manager = site.manager("--catalog-budget=1000tb", etcd=site.kv.etcd(), node=("a", "a"))
    assert f"cuda_bytes={2 * 512 * MIB + 256 * KIB} " in manager.log()  # for a pool of 64 MiB


def test_gpu_check_writes_from_page_locked_memory(site):
    status, report = gpu_check(site.manager(), "--device=0", "--piece-kib=256")
    reads = len(report["results"]) - 1  # Each row but the plain copy compares its bytes once.
    assert (status, site.driver.count("pageable-copy")) == (0, reads)


# ---- waiting ----


def test_threads_that_wait_for_a_stream_do_not_poll(site):
    engine = Engine(site.manager())
    queries = ctypes.c_ulong.in_dll(ctypes.CDLL("libcuda.so.1"), "fake_cuda_queries")
    with ThreadPoolExecutor(17) as threads:
        with site.driver.holding():
            engine.pages.start_write(payload(engine.nbytes))
            saves = [engine.start("save", hashes(1, seed)) for seed in range(17)]
            began_s, before = time.monotonic(), queries.value
            waits = [threads.submit(save.wait) for save in saves[1:]]
            assert saves[0].wait(0.3) is None
            # A wait returns to Python every 50 ms.
            assert queries.value - before <= 17 * (2 + (time.monotonic() - began_s) / 0.05)
        assert [wait.result(DEADLINE_S) for wait in waits] == [1] * 16
    assert (saves[0].wait(), site.driver.count("busy-wait")) == (1, 0)


def test_a_stream_that_hangs_keeps_a_limited_number_of_threads(site):
    def threads():
        return len(os.listdir("/proc/self/task"))

    engine, before = Engine(site.manager()), threads()
    with site.driver.holding():
        engine.pages.start_write(payload(engine.nbytes))
        for _ in range(300):
            with engine.start("save", hashes(1)) as abandoned:
                assert abandoned.wait(0.002) is None
        assert before < threads() <= before + 256
        save = engine.start("save", hashes(1))
        assert save.wait(0.002) is None
    assert save.wait() == 1
    wait_for(lambda: threads() <= before, "the threads to end")


def test_a_busy_stream_does_not_delay_another(site):
    manager = site.manager()
    script = f"""
import threading
blocks = orbitkv.connect({manager.socket!r}, timeout=60).namespace("model", 1)
slow, fast = GpuBuffer(Gpu(0), 1 << 20), GpuBuffer(Gpu(1), 1)
slow.start_write(bytes(slow.nbytes))
save = blocks.start_save([b"slow"], orbitkv.Layout([orbitkv.Piece(slow, 1)]), [0])
threading.Thread(target=save.wait, daemon=True).start()
fast.start_write(b"x")
print(blocks.save([b"fast"], fast), blocks.lookup([b"slow"]), flush=True)
os._exit(0)
"""
    driver = site.new_driver()
    driver.set_times(0, 0, 10)
    assert python(driver, script).stdout == "1 0\n"


# ---- the fake driver ----


def test_calls_fail_before_the_start_and_after_a_fork(site):
    script = """
driver, count = ctypes.CDLL("libcuda.so.1"), ctypes.byref(ctypes.c_int())
print(driver.cuDeviceGetCount(count), gpu_count(), flush=True)
if os.fork() == 0:
    print(driver.cuInit(0), driver.cuDeviceGetCount(count), flush=True)
    gpu_count()
os.wait()
print(driver.cuDeviceGetCount(count))
"""
    done = python(site.new_driver(), script)
    assert done.stdout == "3 2\n3 3\n0\n"  # 3 is CUDA_ERROR_NOT_INITIALIZED.
    assert "spawn the process instead" in done.stderr


def test_memory_must_not_be_freed_while_the_manager_has_it_open(site):
    script = f"""
cache, pages = orbitkv.connect({site.manager().socket!r}, timeout=60), GpuBuffer(Gpu(0), 1)
with cache.register(pages):
    cache.namespace("model", 1).save([b"a"], pages)
    pages.close()
"""
    done = python(site.new_driver(), script)
    assert done.returncode == -signal.SIGABRT
    assert "another process has open" in done.stderr
