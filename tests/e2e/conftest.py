"""Fixtures: `node` is a running ocache shared by a module's tests (each test uses keys of its own), and
`new_node` starts one for a test that changes or ends it."""

import os
import sys

import pytest

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

from cluster import release_ports  # noqa: E402
from harness import Node, drop_stubs  # noqa: E402

# All tests of the modules whose names begin so have the mark `cluster`.
CLUSTER_MODULES = ("test_absence", "test_cli_cluster", "test_cli_ring", "test_cluster", "test_forward", "test_go_ring",
                   "test_gossip", "test_netns", "test_partition", "test_replication")


def pytest_configure(config):
    config.addinivalue_line("markers", "cluster: of gossip, ring or routing; ./check --no-cluster leaves it out")
    config.addinivalue_line("markers", "alone: a long test that needs an idle machine")
    config.addinivalue_line("markers", "browser: needs a browser, which only ./check --long installs")
    config.addinivalue_line("markers", "kubernetes: needs an API server, which only ./check --long installs")
    config.addinivalue_line("markers", "frameworks: needs the clients that only ./check --long installs")
    config.addinivalue_line("markers", "faults: clusters in trouble, for minutes; ./check faults and ./check --long")


def pytest_itemcollected(item):
    if item.path.name.startswith(CLUSTER_MODULES):
        item.add_marker("cluster")
    if {"valkey_port", "goredis"} & set(item.fixturenames):
        item.add_marker("other_registry")


def pytest_collection_modifyitems(items):
    # On a new machine it compiles for a minute; were it the last, the other workers would idle.
    items.sort(key=lambda item: item.path.name != "test_go_client.py")


def pytest_sessionfinish(session, exitstatus):
    drop_stubs()


@pytest.fixture(scope="module", autouse=True)
def claimed_ports():
    yield
    release_ports()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    n = Node(tmp_path_factory.mktemp("data"))
    n.start()
    yield n
    # A module's tests have left the node able to stop in order.
    try:
        assert n.stop() == 0, n.log()
    finally:
        n.close()


@pytest.fixture
def client(node):
    with node.client() as c:
        yield c


@pytest.fixture
def new_node(tmp_path):
    """new_node(*options, directory=…) -> a started node; everything is ended with the test."""
    nodes = []

    def make(*args, directory=None, start=True, env=None, **kwargs):
        n = Node(directory or tmp_path / "data", *args, env=env)
        nodes.append(n)
        if start:
            n.start(**kwargs)
        return n
    yield make
    for n in nodes:
        n.close()


@pytest.fixture
def key(request):
    """A key prefix that no other test uses."""
    return request.node.name + "/"
