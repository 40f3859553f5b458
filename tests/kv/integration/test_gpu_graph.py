"""gpu-check's kernel graph, and what it reports about the copies beside it."""

import json

import pytest
from fakegpu import build_driver
from test_gpu import KIB, gpu_check, library  # noqa: F401
from test_gpu import site as gpu_site
from test_gpu_driver import python

from orbitkv.cli import _cuda, _gpu_check, _gpu_graph

site = gpu_site
FLAGS = ["--device=0", "--replays=3"]


@pytest.mark.any_driver
def test_every_size_is_measured_by_the_manager_and_in_process(site):
    status, report = gpu_check(site.manager(), *FLAGS)
    graph = report["graph"]
    assert (status, report["errors"]) == (0, [])
    assert 5 <= graph["median_ms"] <= 8
    assert [row["test"] for row in graph["results"]] == [
        f"{kib} KiB" for kib in (8, 16, 16, 32, 72, 256)
    ]
    for row in graph["results"]:
        for copier in ("manager", "in_process"):
            assert list(row[copier]) == ["save", "restore"]
            assert all(min(each.values()) > 0 for each in row[copier].values())


def test_the_batch_call_copies_the_pieces_of_the_manager(site):
    assert gpu_check(site.manager(), *FLAGS, "--piece-kib=128")[0] == 0
    copies = site.driver.count(f"{128 * KIB}-bytes")
    assert copies >= 4 * 16 and copies % 16 == 0  # 2 MiB, in each direction idle and busy


def test_only_copies_that_slow_the_graph_get_a_warning(site, monkeypatch):
    switch = site.driver.folder / "time-sliced"
    measure, by_manager = _gpu_graph.Graph.measure, _gpu_check._Trip.by_manager

    def slow_restores(trip):
        return by_manager(trip)._replace(restore=lambda: (switch.touch(), trip.restore()))

    def measure_afresh(*arguments):
        switch.unlink(missing_ok=True)
        return measure(*arguments)

    monkeypatch.setattr(_gpu_check._Trip, "by_manager", slow_restores)
    monkeypatch.setattr(_gpu_graph.Graph, "measure", measure_afresh)
    status, report = gpu_check(site.manager(), *FLAGS, "--piece-kib=128")
    (row,) = report["graph"]["results"]
    ratios = [each["p99_ratio"] for who in ("manager", "in_process") for each in row[who].values()]
    assert (status, ratios) == (0, [1, 2, 1, 1])
    (warning,) = (each for each in report["warnings"] if "decode step" in each)
    assert "2.00 times as long beside the manager's restores, and 1.00 times" in warning


@pytest.mark.parametrize(
    ("ours", "own", "figure"),
    [
        ((1.3, 1.4), (1.28, 1.3), None),
        ((1.02, 1.4), (1.02, 1.1), "p99"),
        ((1.0, 1.0), (0.9, 0.8), None),
        ((1.1, 1.1), None, "median"),
    ],
)
def test_a_warning_needs_a_clear_difference(ours, own, figure):
    def cost(ratios):
        return ratios and {"save": {"median_ratio": ratios[0], "p99_ratio": ratios[1]}}

    row = {"test": "8 KiB", "manager": cost(ours), "in_process": cost(own)}
    found = [f"step's {figure} time" in each for each in _gpu_graph.slowdown_warnings(row)]
    assert found == ([True] if figure else [])


@pytest.mark.parametrize("reason", ["wsl", "variable", "manager"])
def test_no_batch_call_is_made_where_it_is_unsafe(site, monkeypatch, reason):
    manager = site.manager(*["--disable-gpu-batch"] * (reason == "manager"))
    site.driver.set(*["wsl"] * (reason == "wsl"))
    if reason == "variable":
        monkeypatch.setenv("ORBITKV_DISABLE_GPU_BATCH", "true")
    address = f"--manager={manager.host}:{manager.http_port}"
    status, report = gpu_check(manager, *FLAGS, address, "--piece-kib=128")
    (row,) = report["graph"]["results"]
    assert (status, row["in_process"], row["manager"]["save"]["median_ratio"]) == (0, None, 1)


def test_a_failure_keeps_the_other_results(site):
    site.driver.set("no-jit")
    status, report = gpu_check(site.manager(), *FLAGS, "--piece-kib=128")
    assert (status, report["results"][-1]["test"]) == (1, "128 KiB")
    (error,) = report["errors"]
    assert "beside a kernel graph: cuModuleLoadData failed" in error


def test_a_crash_keeps_the_other_results(site, monkeypatch):
    def crash(batch):
        raise SystemExit

    monkeypatch.setattr(_cuda.Batch, "run", crash)
    manager = site.manager()
    with pytest.raises(SystemExit):
        gpu_check(manager, *FLAGS, "--piece-kib=128")
    report = json.loads((manager.driver.folder / "report.json").read_text())
    assert report["results"][-1]["test"] == "128 KiB"
    assert report["errors"] == ["the kernel graph's check did not end"]


def test_large_host_memory_is_pinned_and_copied_in_parts(site, monkeypatch):
    monkeypatch.setattr(_cuda, "_PIN_BYTES", 768 * KIB)
    status, report = gpu_check(site.manager(), "--device=0", "--piece-kib=128")
    assert (status, report["errors"]) == (0, [])
    assert site.driver.count(f"{768 * KIB}-bytes") > 0
    assert site.driver.count(f"{2048 * KIB}-bytes") == site.driver.count("pageable-copy")


def test_a_wait_for_a_hung_gpu_ends(site, monkeypatch):
    monkeypatch.setattr(_cuda, "_EVENT_TIMEOUT_S", 0.05)
    gpu = _cuda.Gpu(0)
    buffer = _cuda.GpuBuffer(gpu, KIB)
    with site.driver.holding(), gpu.event() as event:
        buffer.start_write(bytes(KIB))
        gpu.call("cuEventRecord", event, gpu.stream)
        with pytest.raises(_cuda.Error, match="did not finish its work"):
            gpu.await_event(event)
    buffer.close()


def test_the_graph_runs_with_cuda_12(site, tmp_path):
    flags = ["gpu-check", f"--socket={site.manager().socket}", "--mib=2", "--report=-", *FLAGS]
    driver = site.new_driver(library=build_driver(tmp_path, 12))
    check = python(driver, f"exit(orbitkv.cli.main({[*flags, '--piece-kib=128']}))")
    assert check.returncode == 0, check.stderr
    (row,) = json.loads(check.stdout)["graph"]["results"]
    assert row["in_process"]["restore"]["median_ratio"] == 1
