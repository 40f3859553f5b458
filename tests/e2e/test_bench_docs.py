"""The manual's benchmark commands have valid arguments, and name a build with their programs."""

import os
import re
import resource
import runpy
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from harness import ROOT, binary

COMMANDS = [
    command
    for folder in ("docs", "src")
    for page in sorted(Path(ROOT, folder).rglob("*.md"))
    for command in re.findall(r"bench/(?:run|replication) [^`\n]+", page.read_text())
]


def run(directory, script, *words):
    command = [sys.executable, Path(ROOT, script), *words]
    env = {"PATH": str(directory), "TMPDIR": str(directory)}
    return subprocess.run(
        command, cwd=directory, env=env, capture_output=True, text=True, timeout=60
    )


@pytest.mark.parametrize("command", COMMANDS)
def test_a_documented_command_lacks_only_its_build(tmp_path, command):
    error = run(tmp_path, *shlex.split(command)).stderr
    assert "error: build-check/gcc lacks src/apps/ocache" in error


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("bench/run --only idle,forward", "lacks tests/cluster/ring_node: run ./check"),
        ("bench/run --only idle,scale", "tests/sim/sim_swim: run ./check"),
        ("bench/run --only idle,smal", "no benchmark 'smal'"),
        ("bench/replication", "lacks tests/sim/replica/sim_replica_rest: run ./check"),
    ],
)
def test_a_run_that_cannot_finish_does_not_begin(tmp_path, command, message):
    (tmp_path / "src/apps").mkdir(parents=True)
    (tmp_path / "src/apps/ocache").touch()
    done = run(tmp_path, *command.split(), "--build", ".")
    assert (done.returncode, done.stdout) == (2, "")
    assert message in done.stderr


def test_a_run_without_figures_says_what_it_skipped(tmp_path):
    build = Path(binary()).resolve().parents[2]
    done = run(tmp_path, "bench/run", "--build", build, "--only", "tls")
    assert done.returncode == 0, done.stderr
    assert "skipped: TLS: h2load is not installed" in done.stdout


def comes_from_disk(path):
    before = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock
    size = len(path.read_bytes())
    return (resource.getrusage(resource.RUSAGE_THREAD).ru_inblock - before) * 512 >= size


def test_a_cold_restart_drops_only_its_own_files_from_the_page_cache(tmp_path):
    ours, other = tmp_path / "data/segments/1", tmp_path / "other"
    ours.parent.mkdir(parents=True)
    for path in ours, other:
        path.write_bytes(os.urandom(1 << 20))
    control = tmp_path / "control"
    control.write_bytes(os.urandom(1 << 20))
    with control.open() as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    on_disk = comes_from_disk(control)
    cold = runpy.run_path(str(Path(ROOT, "bench/run")))["drop_caches"](tmp_path / "data")
    assert (cold, comes_from_disk(ours), comes_from_disk(other)) == (on_disk, on_disk, False)


@pytest.mark.cluster
def test_a_cluster_that_is_interrupted_while_it_starts_ends_its_nodes(tmp_path):
    bench, started = runpy.run_path(str(Path(ROOT, "bench/replication"))), []

    def interrupt(node, _timeout_s):
        started.append(node.process)
        sys.exit(143)

    bench["Node"].wait_ready = interrupt
    with pytest.raises(SystemExit):
        bench["Cluster"](bench["Run"](Path(binary()).resolve().parents[2], tmp_path, 0), 2, 1)
    assert started[0].poll() is not None
    assert list(tmp_path.iterdir()) == []
