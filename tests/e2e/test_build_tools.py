"""The scripts behind ./quickstart and ./check, on hosts that differ from this one."""

import os
import shutil
import subprocess
import sys

import pytest
from container import CONTAINER
from launch import ROOT

GIB = 1 << 30
PYTEST = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]


def run(*command, status=0, **variables):
    env = os.environ | {"OC_JOBS": "", "PYTEST_ADDOPTS": ""} | variables
    done = subprocess.run(
        command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=240, check=False
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"{text}\n")
    path.chmod(0o755)


PARENT = """
import launch, subprocess, sys
child = subprocess.Popen([*launch.with_parent(), "sh", "-c", "echo >&2; exec sleep 300"], stderr=-1)
sys.exit(child.stderr.readline() != b"\\n")
"""


def test_a_server_ends_with_its_test_if_setpriv_is_too_old(tmp_path):
    """`run` returns only when the child has closed its standard output too."""
    write(tmp_path / "setpriv", "#!/bin/sh\nexit 1")
    path = f"{tmp_path}:{os.environ['PATH']}"
    assert (
        run(sys.executable, "-c", PARENT, PATH=path, PYTHONPATH=str(ROOT / "tests/support")) == ""
    )


@pytest.mark.parametrize(
    ("cgroup", "files", "available_gib", "jobs"),
    [
        ("0::/", {"cpu.max": "max 100000", "memory.max": "max"}, 2000, 8),
        ("0::/", {"cpu.max": "365000 100000"}, 2000, 4),
        ("0::/", {"cpu.max": "10000 100000"}, 2000, 1),
        ("0::/job/step", {"job/cpu.max": "200 100", "job/step/cpu.max": "500 100"}, 2000, 2),
        ("0::/", {"memory.max": 6 * GIB}, 2000, 3),
        ("0::/", {"pids.max": 2048}, 2000, 2),
        ("7:pids:/", {"pids/pids.max": 4096}, 2000, 4),
        ("0::/", {}, 10, 5),
        ("", {}, 0, 1),
        (
            "4:cpu,cpuacct:/docker/unseen",
            {"cpu,cpuacct/cpu.cfs_quota_us": 300, "cpu,cpuacct/cpu.cfs_period_us": 100},
            2000,
            3,
        ),
        ("4:cpu:/", {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100}, 2000, 8),
        ("5:memory:/", {"memory/memory.limit_in_bytes": (1 << 63) - 4096}, 2000, 8),
        ("5:memory:/a b", {"memory/a b/memory.limit_in_bytes": 4 * GIB}, 2000, 2),
    ],
)
def test_jobs_with_192_visible_cores(tmp_path, cgroup, files, available_gib, jobs):
    write(tmp_path / "nproc", "#!/bin/sh\necho ${OMP_NUM_THREADS:-192}")
    write(tmp_path / "proc/self/cgroup", cgroup)
    write(tmp_path / "proc/meminfo", f"MemAvailable: {available_gib << 20} kB")
    for name, text in files.items():
        write(tmp_path / "sys/fs/cgroup" / name, text)
    path = f"{tmp_path}:{os.environ['PATH']}"
    assert run("tools/jobs", tmp_path, PATH=path, OMP_NUM_THREADS="1") == f"{jobs}\n"


def test_jobs_can_be_overridden():
    assert run("tools/jobs", OC_JOBS="48") == "48\n"
    for bad in ("0", "-1", "many", "2 3"):
        assert "OC_JOBS must be a number" in run("tools/jobs", OC_JOBS=bad, status=2)


@pytest.fixture
def unprivileged(tmp_path):
    """A PATH on which dpkg knows no package and sudo refuses."""
    for name, script in {"dpkg-query": "exit 1", "id": "echo 1000", "sudo": "exit 1"}.items():
        write(tmp_path / name, f"#!/bin/sh\n{script}")
    return f"{tmp_path}:{os.environ['PATH']}"


def test_dependencies_from_elsewhere_need_no_sudo(unprivileged):
    assert run("tools/deps", "build", PATH=unprivileged) == ""


def test_a_missing_package_comes_with_its_command(unprivileged, tmp_path):
    names = ["gcc", "libjansson-dev"]
    hidden = {"PKG_CONFIG_LIBDIR": str(tmp_path), "PKG_CONFIG_PATH": ""}
    message = run("tools/deps-system", *names, PATH=unprivileged, status=1, **hidden)
    assert "apt-get install --no-install-recommends libjansson-dev\n" in message
    assert "conda env create -f environment.yml" in message


@pytest.mark.parametrize("place", [".deps", "index"])
def test_another_archive_of_llhttp_is_refused(tmp_path, place):
    (tmp_path / "tools").mkdir()
    script = shutil.copy(ROOT / "tools/fetch-llhttp", tmp_path / "tools")
    write(tmp_path / place / "httptools-0.9.0.tar.gz", "other bytes")
    offline = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path / "index")}
    message = run(sys.executable, script, tmp_path / "out", status=1, **offline)
    assert "d484ebb7e3a3" in message  # The hash that was expected.
    assert f"copy the archive to {tmp_path}/.deps/" in message
    assert not (tmp_path / "out").exists()


@pytest.mark.long
@pytest.mark.needs("network", "mounts")
def test_a_denied_privilege_is_a_skip_for_users_and_a_failure_in_ci(tmp_path):
    report = tmp_path / "report.xml"
    tests = [
        "tests/kv/integration/test_security.py::test_an_open_port_without_tls_gets_a_warning",
        "tests/kv/integration/test_ssd.py::test_a_full_disk_evicts",
    ]
    run(*CONTAINER, "--", *PYTEST, f"--basetemp={tmp_path}/t", f"--junitxml={report}", *tests)
    rows = run("tools/check-results", report, OC_REQUIRE_ALL="")
    assert rows.count("skipped\t") == 2
    assert "unavailable here: network namespaces" in rows
    assert run("tools/check-results", report, OC_REQUIRE_ALL="1", status=1).count("failed\t") == 2


@pytest.mark.long
def test_tests_reach_their_node_in_spite_of_a_proxy(tmp_path):
    test = "tests/e2e/test_ttl.py::test_T1_expires_at_the_right_second[2-10]"
    proxy = dict.fromkeys(("http_proxy", "https_proxy"), "http://127.0.0.1:1")
    output = run(*PYTEST, f"--basetemp={tmp_path}/t", test, no_proxy="", NO_PROXY="", **proxy)
    assert "1 passed" in output
