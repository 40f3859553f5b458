"""Prometheus's redis_exporter, which `tools/deps frameworks` unpacks from Debian's package."""

import subprocess
import urllib.request
from pathlib import Path

import pytest
from cluster import free_ports
from harness import ROOT, wait_for
from resp import Conn
from test_resp import nodes  # noqa: F401

EXPORTER = Path(ROOT, ".deps", "bin", "prometheus-redis-exporter")

pytestmark = pytest.mark.frameworks


@pytest.fixture(scope="module", autouse=True)
def installed():
    assert EXPORTER.exists(), "run tools/deps frameworks"


def fetch(url):
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return response.read().decode()
    except OSError:
        return None


def scrape(node):
    """Returns the metrics and the exporter's log."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    target = f"redis://127.0.0.1:{node.resp_port}"
    command = [EXPORTER, "-redis.addr", target, "-web.listen-address", address]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as exporter:
        try:
            wait_for(lambda: fetch(f"http://{address}/health"), 30, "the exporter")
            lines = fetch(f"http://{address}/metrics").splitlines()
        finally:
            exporter.kill()
        return dict(line.rsplit(" ", 1) for line in lines), exporter.stderr.read()


def test_the_exporter_shows_the_keys_of_each_node(nodes):  # noqa: F811
    with Conn(nodes[0].resp_port) as c:
        assert c.pipeline([("SET", i, 1, "EX", 999) for i in range(40)]) == ["OK"] * 40
        assert c.pipeline([("SET", i, 1) for i in range(40, 100)]) == ["OK"] * 60
        assert c("DEL", *range(10)) == 10
    keys = expiring = 0
    for node in nodes:
        metrics, log = scrape(node)
        assert metrics["redis_up"] == "1"
        assert "CLUSTER INFO" not in log
        keys += int(metrics['redis_db_keys{db="db0"}'])
        expiring += int(metrics['redis_db_keys_expiring{db="db0"}'])
    assert keys == sum(n.metrics()["ocache_keys_total"] for n in nodes) >= 90
    assert expiring * 3 == keys
