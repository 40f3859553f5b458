"""Fixtures: `kv` starts etcd and managers for one test, and `manager` is a standalone manager."""

import os
import sys
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parent
sys.path[:0] = [str(TESTS), str(TESTS.parents[1] / "python")]
os.environ["OC_STRICT_CHECKS"] = "1"  # The connector then raises where it would stop caching.
pytest.register_assert_rewrite("kvharness", "kvpeers", "kvplacement", "kvssd", "sharing", "forked")

from kvharness import Deployment  # noqa: E402
from kvssd import Faults, build_fault_library  # noqa: E402
from privileges import require  # noqa: E402


def pytest_configure(config):
    config.addinivalue_line("markers", "integration: starts managers or etcd")
    config.addinivalue_line("markers", "alone: needs an idle machine or most of its memory")
    config.addinivalue_line("markers", "ci: a test of a real engine that CI runs")
    config.addinivalue_line("markers", "any_driver: ./check gpu also runs it on a real GPU")
    config.addinivalue_line("markers", "browser: needs Chromium")
    config.addinivalue_line("markers", "engine: needs the environment that tools/engines installs")


def pytest_itemcollected(item):
    if TESTS / "integration" in item.path.resolve().parents:
        item.add_marker("integration")
    if TESTS / "engine" in item.path.resolve().parents:
        item.add_marker("engine")
        if not item.get_closest_marker("any_driver"):  # Those run in GPU containers too.
            item.add_marker(pytest.mark.needs("network"))


@pytest.fixture
def kv(tmp_path):
    with Deployment(tmp_path) as deployment:
        yield deployment


@pytest.fixture(params=["tcp", "shm", "mooncake"])
def transport(request, kv):
    """Runs a test once with each transport between the members."""
    if request.param == "mooncake":
        require("network", "mooncake")
    kv.use(request.param)
    return request.param


@pytest.fixture
def manager(kv):
    return kv.manager()


@pytest.fixture(scope="session")
def fault_library(tmp_path_factory):
    return build_fault_library(tmp_path_factory.mktemp("faults"))


@pytest.fixture
def faults(kv, fault_library):
    """Ends the faults before `kv` stops the managers."""
    switches = Faults(fault_library, kv.directory / "faults")
    yield switches
    switches.off()


@pytest.fixture
def disk(tmp_path):
    """A directory for an SSD tier."""
    return tmp_path / "ssd"
