"""A node that restarts with other secrets than its cluster stays out of it."""

import json

import pytest
from certs import Certificates
from cluster import LONG_LEASE
from harness import wait_for
from history import close_all, replicas
from test_tls import curl

OLD, NEW = "old-0123456789abcdef", "new-0123456789abcdef"
KEYS = [f"{i}/key" for i in range(12)]


class Secrets:
    """Three nodes, each of which can be given a token, TLS or neither."""

    def __init__(self, directory, factor):
        self.directory = directory
        self.pki = Certificates(directory)
        self.pki.issue("node")
        args = ("-workers", "1", "-replication-factor", str(factor), *LONG_LEASE)
        args += ("-join-timeout", "3s")
        self.nodes = replicas(directory, 3, *args)
        self.plain = {node: list(node.args) for node in self.nodes}
        self.secret = {}

    def start(self, node, secret):
        node.args = list(self.plain[node])
        self.secret[node] = secret
        if secret in ("tls", "tls without ca"):
            node.args += ["-tls-cert", self.pki.path("node.pem")]
            node.args += ["-tls-key", self.pki.path("node.key")]
            node.env = {"SSL_CERT_FILE": self.pki.path("ca.pem")} if secret == "tls" else {}
        elif secret is not None:
            path = self.directory / secret
            path.touch(0o600)
            path.write_text(secret + "\n")
            node.args += ["-auth-token-file", str(path)]
        node.start(wait_ready=False)

    def restart(self, node, secret):
        assert node.stop() == 0
        self.start(node, secret)

    def reason(self, node, path="/ready"):
        scheme = "https" if "-tls-cert" in node.args else "http"
        return json.loads(curl(node, path, "-k", scheme=scheme)[4]).get("reason")

    def wait_until_ready(self, *nodes, path="/ready"):
        wait_for(lambda: all(self.reason(n, path) is None for n in nodes), 90, "readiness")

    def wait_until_held(self, node, cause):
        def is_held():
            reason = self.reason(node)
            assert reason is not None, "the node is ready"
            return "waiting for node 'node" in reason and cause in reason

        wait_for(lambda: is_held() and cause in node.log(), 60, cause)

    def request(self, node, key, *args):
        """(status, body)"""
        scheme = "https" if "-tls-cert" in node.args else "http"
        token = f"Authorization: Bearer {self.secret[node]}"
        result = curl(node, f"/v1/objects/{key}", "-k", "-H", token, *args, scheme=scheme)
        return result[1], result[4]

    def write(self, node, value):
        for key in KEYS:
            assert self.request(node, key, "-X", "PUT", "-d", value)[0] // 100 == 2

    def read(self, node):
        return {self.request(node, key) for key in KEYS}


@pytest.fixture
def secrets(tmp_path, factor):
    cluster = Secrets(tmp_path, factor)
    yield cluster
    close_all(cluster.nodes)


@pytest.mark.long
@pytest.mark.parametrize(
    ("factor", "before", "after", "cause"),
    [
        (1, OLD, NEW, "it rejects this node's token"),
        pytest.param(3, OLD, NEW, "it rejects this node's token", marks=pytest.mark.long),
        pytest.param(2, None, NEW, "it rejects this node's token", marks=pytest.mark.long),
        pytest.param(2, None, "tls", "does not speak TLS", marks=pytest.mark.long),
        pytest.param(2, "tls", None, "requires TLS", marks=pytest.mark.long),
        pytest.param(
            2, "tls", "tls without ca", "certificate is not accepted", marks=pytest.mark.long
        ),
    ],
)
def test_a_changed_secret_stops_the_rollout_until_it_is_undone(secrets, before, after, cause):
    a, b, c = secrets.nodes
    for node in (a, b, c):
        secrets.start(node, before)
    secrets.wait_until_ready(a, b, c, path="/ready/restart")
    secrets.write(a, "first")
    for node in (c, b):  # the node that stays keeps a majority
        secrets.restart(node, after)
        secrets.wait_until_held(node, cause)
    assert secrets.read(a) == {(200, "first")}
    secrets.write(a, "second")
    assert [secrets.request(node, KEYS[0])[0] for node in (b, c)] == [503, 503]
    secrets.restart(c, before)
    secrets.wait_until_ready(c)  # although b rejects it
    assert {body for status, body in secrets.read(c) if status != 404} == {"second"}


@pytest.mark.long
@pytest.mark.parametrize("factor", [2])
def test_the_nodes_serve_once_the_last_has_the_new_secret(secrets):
    a, b, c = secrets.nodes
    for node in (a, b, c):
        secrets.start(node, OLD)
    secrets.wait_until_ready(a, b, c, path="/ready/restart")
    for node in (b, c):
        secrets.restart(node, NEW)
        secrets.wait_until_held(node, "it rejects this node's token")
    secrets.write(a, "first")
    secrets.restart(a, NEW)
    secrets.wait_until_ready(a, b, c)
    # Keys whose owners were both absent may miss.
    assert {body for status, body in secrets.read(c) if status != 404} == {"first"}
