"""The programs of bench/kv report what happened, and end when they are told to."""

import contextlib
import json
import os
import runpy
import socket
import subprocess
import sys
import time
from types import SimpleNamespace

import pytest
from kvharness import ROOT, wait_for


@pytest.fixture(autouse=True)
def script_folder(monkeypatch):
    """Python puts a script's folder on the path, but runpy does not."""
    monkeypatch.syspath_prepend(ROOT / "bench/kv")


@pytest.fixture
def run():
    return SimpleNamespace(**runpy.run_path(str(ROOT / "bench/kv/run")))


def test_moved_blocks_are_not_taken_for_a_failed_transport(kv, run):
    a, b = kv.cluster("a", "b", flags=["--transport=tcp"])
    a.connect().namespace("model", 4096).save([os.urandom(32)], bytes(4096))
    a.sync()
    a.post("/drain?timeout_secs=60")
    wait_for(lambda: b.metric("orbitkv_pooling_received_bytes_total"), "the block to move")
    assert not run.fell_back(b, "tcp")
    assert run.fell_back(b, "shm")


def test_an_interrupt_ends_the_plain_transfer(run, monkeypatch):
    def interrupt(*_):
        time.sleep(0.2)  # The sender fills the buffers.
        raise KeyboardInterrupt

    monkeypatch.setattr(socket.socket, "recv_into", interrupt)
    here = SimpleNamespace(host="127.0.0.1", place=SimpleNamespace(entered=contextlib.nullcontext))
    with pytest.raises(KeyboardInterrupt):
        run.plain_tcp_seconds(here, here, 64 << 20)


def test_capacity_says_how_to_build_the_simulator(tmp_path):
    command = [sys.executable, ROOT / "bench/kv/capacity", "--build", tmp_path]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "./check deps build" in done.stderr


def test_too_few_rounds_are_refused_before_an_engine_starts():
    command = [sys.executable, ROOT / "bench/kv/vllm", "events", "--rounds=1"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "needs --rounds 2 or more" in done.stderr


@pytest.mark.needs("network")
def test_capacity_counts_only_the_traffic_of_the_catalog(kv):
    capacity = runpy.run_path(str(ROOT / "bench/kv/capacity"))
    assert capacity["measure"](kv, 2, 1)["bytes_per_s"] < 50_000  # The simulator gives 21,000.


@pytest.mark.needs("network")
def test_the_agents_engines_can_drive_the_connector(tmp_path):
    turns = [{"session": 0, "hash_ids": list(range(blocks))} for blocks in (2, 4)]
    trace = tmp_path / "trace.jsonl"
    trace.write_text("".join(json.dumps(turn) + "\n" for turn in turns))
    build = os.environ.get("OCACHE_BUILD", ROOT / "build")
    options = [f"--build={build}", "--pool-blocks=300", "--ssd-blocks=1200", "--deadline-ms=60000"]
    command = [sys.executable, ROOT / "bench/kv/agents", trace, *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert "2 requests with 6 blocks" in done.stdout, done.stderr
