"""Routine operations on the object cache's pods, while DNS answers are cached for 30 s."""

import json
import re
import ssl
import subprocess
import time

import pytest
from certs import Certificates
from cli import Cli
from pods import ROOT, Load, request, until


def steps(heading):
    """The manual's blocks of commands under this heading."""
    text = (ROOT / "deploy/helm/ocache/README.md").read_text()
    section = text.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```sh\n(.*?)^```$", section, re.M | re.S)


def follow(ns, commands):
    ns.run("bash", "-eo", "pipefail", "-c", commands)


def issue(ns, pki, suffix="svc"):
    """Writes the files of a TLS Secret, and returns them."""
    pki.names(*(f"DNS:{host}.{ns.name}.{suffix}" for host in ("ocache", "*.ocache-nodes")))
    pki.issue("node")
    sources = {"tls.crt": "node.pem", "tls.key": "node.key", "ca.crt": "ca.pem"}
    files = {name: pki.read(source).decode() for name, source in sources.items()}
    for name, text in files.items():
        (ns.folder / name).write_text(text)
    return files


def install_with_token(ns):
    (ns.folder / "token").write_text("first\n")
    ns.apply("Secret", "ocache-tokens", stringData={"tokens": "first\n"})
    ns.install("ocache", "--wait", replicationFactor=2, secrets={"tokens": "ocache-tokens"})


def readiness(ns, pod, **access):
    address = ns.pods().get(pod, {}).get("status", {}).get("podIP")
    return request(address, "GET", "/ready", **access)[1] if address else ""


def test_pods_take_the_tokens_of_a_changed_secret_without_a_restart(ns):
    install_with_token(ns)
    pods = ns.ready()
    ns.apply("Secret", "ocache-tokens", stringData={"tokens": "second\n"})

    def statuses(token):
        return {request(ns.address(pod), "GET", "/v1/objects/k", token=token)[0] for pod in pods}

    until(lambda: statuses("second") == {404}, 240, "the new token")
    assert statuses("first") == {401}
    until(lambda: ns.ready() == pods, 60, "the same containers to be ready")


def test_a_secret_with_another_token_stops_the_rollout_until_the_rollback(ns):
    install_with_token(ns)
    old = {name: container for name, container in ns.ready().items() if name != "ocache-2"}
    with Load(ns, token="first") as load:
        ns.apply("Secret", "other-tokens", stringData={"tokens": "second\n"})
        ns.upgrade("ocache", "secrets.tokens=other-tokens")
        until(lambda: "token" in readiness(ns, "ocache-2"), 180, "the cause in /ready")
        removed = time.monotonic() + 630  # The others remove a member after ten minutes.
        while time.monotonic() < removed:
            assert ns.ready() == old
            load.go_on(200)
        ns.run("helm", "rollback", "ocache")
        follow(ns, *steps("If a rollout stops"))


def test_the_manual_replaces_a_token_without_downtime(ns):
    install_with_token(ns)
    add, remove = steps("Replace a token")
    with Load(ns, token="first") as load:
        follow(ns, add)
        load.access = {"token": (ns.folder / "new-token").read_text().strip()}
        follow(ns, add[: add.index("openssl")] + remove)
    assert request(load.service, "GET", "/v1/objects/k0", token="first")[0] == 401


def test_the_manual_turns_on_tokens_and_tls_and_renews_the_certificate(ns):
    pki = Certificates(ns.folder)
    issue(ns, pki)
    ns.install("ocache", "--wait", replicationFactor=2)
    with Load(ns) as before:
        pass
    follow(ns, *steps("Turn on tokens or TLS"))
    pods = ns.ready()
    load = Load(ns, token=(ns.folder / "token").read_text().strip(), ca=pki.path("ca.pem"))
    load.acknowledged = before.acknowledged
    with load:
        renewed = issue(ns, pki)["tls.crt"]
        follow(ns, *steps("Renew the certificate"))
        for pod in pods:
            address = (ns.address(pod), 9001)
            until(lambda a=address: ssl.get_server_certificate(a, timeout=10) == renewed, 240, pod)
    assert ns.ready() == pods


def test_turning_on_tls_in_a_rollout_stops_it_until_the_rollback(ns):
    ns.apply("Secret", "tls", stringData=issue(ns, Certificates(ns.folder)))
    ns.install("ocache", "--wait", replicationFactor=2)
    with Load(ns) as load:
        ns.upgrade("ocache", "secrets.tls=tls")
        until(lambda: "TLS" in readiness(ns, "ocache-2", ca=ns.folder / "ca.crt"), 180, "the cause")
        load.go_on(600)
        assert ns.ready().keys() == {"ocache-0", "ocache-1"}
        ns.run("helm", "rollback", "ocache")
        follow(ns, *steps("If a rollout stops"))


@pytest.mark.parametrize("factor", [1, 2])
def test_an_upgrade_from_the_last_release(ns, released, factor):
    ns.install("ocache", "--wait", replicationFactor=factor, **released)
    for address in map(ns.address, ns.pods()):
        until(lambda a=address: is_steady(a, factor), 240, "three active members")
    with Load(ns):
        ns.upgrade("ocache", "image.tag=current")
        ns.rolled_out()
    assert {pod["spec"]["containers"][0]["image"] for pod in ns.pods().values()} == {
        "ocache:current"
    }


def is_steady(address, factor):
    lines = set(request(address, "GET", "/metrics")[1].splitlines())
    wanted = {'ocache_cluster_nodes{status="active"} 3', f"ocache_replication_factor {factor}"}
    wanted.add('ocache_replication_members{health="up"} 3')
    return wanted <= lines and request(address, "GET", "/ready/restart")[0] == 200


@pytest.mark.parametrize("factor", [1, 2, 3])
def test_an_installation_is_one_cluster_and_grows_without_a_restart(ns, factor):
    ns.enforce("restricted")
    ns.install("ocache", replicationFactor=factor)
    until(ns.ready, 240, "the first ready pod")
    with Load(ns):
        ns.rolled_out()
        first = ns.ready()
        ns.upgrade("ocache", "replicas=5")
        until(lambda: len(ns.ready()) == 5, 240, "five pods")
    assert first.items() < ns.ready().items()


def test_pods_that_cannot_verify_each_other_do_not_serve_apart(ns):
    ns.apply("Secret", "tls", stringData=issue(ns, Certificates(ns.folder), "svc.cluster.local"))
    with pytest.raises(AssertionError, match="INSTALLATION FAILED"):
        ns.install("ocache", "--wait", "--timeout=100s", secrets={"tls": "tls"})
    waiting = ns.pods().keys() - ns.ready().keys()
    assert len(waiting) >= 2
    for pod in waiting:
        assert "TLS" in readiness(ns, pod, ca=ns.folder / "ca.crt")


def test_one_pod_starts_and_serves_through_a_forwarded_port(ns):
    ns.install("ocache", "--wait", replicas=1)
    command = ["timeout", "120", "kubectl", "port-forward", "service/ocache", ":9000"]
    with subprocess.Popen(command, env=ns.env, stdout=subprocess.PIPE, text=True) as forward:
        try:
            cli = Cli(re.search(r"127\.0\.0\.1:\d+", forward.stdout.readline())[0])
            cli.ok("--mode", "simple", "put", "key", "value")
            assert "--mode simple" in cli("put", "key", "value").stderr
        finally:
            forward.terminate()


def test_a_pod_that_cannot_start_can_be_evicted(ns):
    ns.install("ocache", extraArgs=["-no-such-flag"])
    for state in ("create", "jsonpath={.status.phase}=Running"):  # A pending pod always can.
        ns.kubectl("wait", f"--for={state}", "pod/ocache-0", "--timeout=3m")
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "ocache-0"}}
    path = f"/api/v1/namespaces/{ns.name}/pods/ocache-0/eviction"
    ns.kubectl("create", "--raw", path, "-f", "-", stdin=json.dumps(eviction))
