"""Plain HTTP with curl, on both ports, over both versions of the protocol."""

import json
import subprocess

import pytest

from harness import http_get

PROTOCOLS = {"1.1": "--http1.1", "2": "--http2-prior-knowledge"}


def curl(url, *args):
    """(status, protocol version, headers, body)"""
    done = subprocess.run(["curl", "-sS", "-i", "-m", "10", "-w", "\n%{http_code} %{http_version}", *args, url],
                          capture_output=True, timeout=20)
    assert done.returncode == 0, done.stderr
    text, _, trailer = done.stdout.rpartition(b"\n")
    head, _, body = text.partition(b"\r\n\r\n")
    headers = {}
    for line in head.decode().split("\r\n")[1:]:
        name, _, value = line.partition(":")
        headers[name.lower()] = value.strip()
    status, version = trailer.decode().split()
    return int(status), version, headers, body


@pytest.fixture(params=["grpc", "http"])
def port(request, node):
    return node.grpc_port if request.param == "grpc" else node.http_port


@pytest.mark.parametrize("version", PROTOCOLS)
@pytest.mark.parametrize("path,body", [("/health", {"status": "ok"}), ("/healthz", {"status": "ok"}),
                                       ("/ready", {"status": "ready"}), ("/readyz", {"status": "ready"})])
def test_health_and_readiness(node, port, version, path, body):
    status, spoken, headers, text = curl(node.url(path, port), PROTOCOLS[version])
    assert (status, spoken) == (200, version)
    assert headers["content-type"] == "application/json"
    assert json.loads(text) == body and text == json.dumps(body, separators=(",", ":")).encode()


@pytest.mark.parametrize("version", PROTOCOLS)
def test_metrics_page(node, port, version):
    status, spoken, headers, text = curl(node.url("/metrics", port), PROTOCOLS[version])
    assert (status, spoken) == (200, version)
    assert b"\nocache_ready 1\n" in text


@pytest.mark.parametrize("version", PROTOCOLS)
@pytest.mark.parametrize("path", ["/", "/nothing", "/health/", "/v1", "/v1/", "/v1/cachex", "/v1/cache/a/b", "/v1/cache-entries/", "/metrics2"])
def test_unknown_path(node, port, version, path):
    status, _, headers, text = curl(node.url(path, port), PROTOCOLS[version])
    assert status == 404
    assert headers["content-type"] == "application/json"
    message = "Not Found: the status page is at /ui" if path == "/" else "Not Found"
    assert json.loads(text) == {"code": 5, "message": message, "details": []}


@pytest.mark.parametrize("version", PROTOCOLS)
def test_head_and_query(node, port, version):
    status, _, headers, text = curl(node.url("/health?probe=1", port), PROTOCOLS[version])
    assert status == 200 and text == b'{"status":"ok"}'
    status, _, headers, text = curl(node.url("/health", port), PROTOCOLS[version], "-I")
    assert status == 200 and headers["content-length"] == "15" and text == b""


def test_wget_style_probe(node):
    assert http_get(node.url("/health"), method="HEAD")[0] == 200


def test_one_connection_for_many_requests(node, port):
    done = subprocess.run(["curl", "-sS", "-m", "10", "-w", "%{num_connects}\n",
                           *[node.url(p, port) for p in ("/health", "/ready", "/nothing", "/health")]],
                          capture_output=True, timeout=20, text=True)
    assert done.returncode == 0
    assert [line[-1] for line in done.stdout.splitlines()] == ["1", "0", "0", "0"]
