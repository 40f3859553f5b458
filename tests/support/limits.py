"""A pytest plug-in for all suites: it selects what can run here, and ends every test that hangs."""

import faulthandler
import os

import privileges
import pytest

LONG = os.environ.get("OC_LONG") == "1"
# These tests install, build or run large programs.
SLOW_MARKS = {"browser", "engine", "faults", "frameworks", "kubernetes"}
SLOW_FOLDERS = {"arm64", "kubernetes", "packages", "platforms", "soak"}
SLOW_TIMEOUT_S = 7200
GRACE_S = 60
STDERR = pytest.StashKey[int]()


def pytest_configure(config):
    # Later, pytest captures the descriptor, and would lose a traceback with the process.
    config.stash[STDERR] = os.dup(2)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    for mark in item.iter_markers("needs"):
        privileges.require(*mark.args)


def pytest_collection_modifyitems(config, items):
    for item in items:
        marks = {mark.name for mark in item.iter_markers()}
        is_slow = LONG or marks & SLOW_MARKS or item.path.parent.name in SLOW_FOLDERS
        if is_slow and "timeout" not in marks:
            item.add_marker(pytest.mark.timeout(SLOW_TIMEOUT_S))
        if "alone" in marks and "long" not in marks and not is_slow:
            raise pytest.UsageError(f"{item.nodeid}: CI runs no test alone, so mark it long too")
    if not LONG:
        config.hook.pytest_deselected(items=[i for i in items if i.get_closest_marker("long")])
        items[:] = [item for item in items if not item.get_closest_marker("long")]


def pytest_timeout_set_timer(item, settings):
    """pytest-timeout's signal lets a test clean up, but cannot interrupt a call into C."""
    stderr = item.config.stash[STDERR]
    faulthandler.dump_traceback_later(settings.timeout + GRACE_S, exit=True, file=stderr)


def pytest_timeout_cancel_timer():
    faulthandler.cancel_dump_traceback_later()
