"""Puts the helpers on the path. The fixtures run the cases of support/traffic_driver.py."""

import contextlib
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).resolve().with_name("support")))

from forked import Forked, passed
from sglang_servers import launching


@pytest.fixture(scope="session")
def forked(tmp_path_factory):
    with contextlib.closing(Forked(tmp_path_factory.mktemp("forked"))) as drivers:
        yield drivers


@pytest.fixture(scope="module")
def call(forked):
    yield forked
    forked.close(keep="vllm")


@pytest.fixture(scope="module")
def sglang_launcher(tmp_path_factory):
    with launching(tmp_path_factory.mktemp("launcher")) as launcher:
        yield launcher


@pytest.fixture
def run(call):
    return lambda case, *args, **arguments: passed(call("run", *args, case=case, **arguments))


@pytest.fixture
def in_turn(call):
    """Starts engines one after another. Returns the results of each one's calls."""

    def in_turn(kind, *engines, through_peer=False, **options):
        result = call("in_turn", kind, options, engines=engines, through_peer=through_peer)
        return passed(result)["results"]

    return in_turn
