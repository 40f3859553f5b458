"""The Helm charts, judged by Helm, by Kubernetes' schemas and by nodes that get their arguments."""

import base64
import http.client
import os
import re
import ssl
import subprocess
from pathlib import Path

import kubernetes_validate
import pytest
import yaml
from certs import Certificates
from cluster import LONGEST_LEASE, free_ports
from harness import ROOT, Node, wait_for

DEPLOY = Path(ROOT, "deploy")
PLAIN = {"ocache": "kubernetes/ocache.yaml", "orbitkv": "kv/daemonset.yaml"}
POD = {
    "image": {"repository": "registry.example/cache", "tag": "1"},
    "imagePullSecrets": [{"name": "pull"}],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "affinity": {"podAntiAffinity": {}},
}
EVERYTHING = {
    "ocache": {
        **POD,
        "replicas": 2,
        "replicationFactor": 2,
        "storage": {"size": "1Gi", "className": "fast"},
        "maxDiskUsage": "256MiB",
        "resp": {"enabled": True},
        "secrets": {"tokens": "a", "tls": "b", "gossip": "c"},
        "extraArgs": ["-ttl=24h"],
    },
    "orbitkv": {**POD, "ipv6": True, "config": {"ORBITKV_HTTP_TLS_CERT": "/etc/orbitkv/tls.crt"}},
}


def helm(*args, values=None):
    command = [Path(ROOT, ".deps/bin/helm"), *args, "--values=-"]
    text = yaml.safe_dump(values or {})
    return subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=120, check=False
    )


def render(chart, values=None, release=None):
    done = helm("template", release or chart, DEPLOY / "helm" / chart, values=values)
    assert done.returncode == 0, done.stderr
    return by_name(done.stdout)


def by_name(text):
    return {f"{m['kind']}/{m['metadata']['name']}": m for m in yaml.safe_load_all(text) if m}


def without(tree, names):
    if isinstance(tree, dict):
        return {name: without(value, names) for name, value in tree.items() if name not in names}
    return [without(item, names) for item in tree] if isinstance(tree, list) else tree


@pytest.mark.parametrize("chart", PLAIN)
def test_helm_and_kubernetes_accept_it(chart):
    done = helm("lint", "--strict", DEPLOY / "helm" / chart)
    assert done.returncode == 0, done.stdout
    for manifest in render(chart, EVERYTHING[chart], "other").values():
        assert manifest["metadata"]["name"].startswith("other")
        kubernetes_validate.validate(manifest, "1.33", strict=True)
    manifest["spec" if "spec" in manifest else "metadata"]["mistyped"] = 1
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(manifest, "1.33", strict=True)


@pytest.mark.parametrize("chart", PLAIN)
def test_the_defaults_are_the_plain_manifests(chart):
    helm_only = ("app.kubernetes.io/instance", "checksum/config", "image", "imagePullPolicy")
    plain = by_name((DEPLOY / PLAIN[chart]).read_text())
    assert without(render(chart), helm_only) == without(plain, helm_only)
    about = yaml.safe_load((DEPLOY / "helm" / chart / "Chart.yaml").read_text())
    version = re.search(r"^  version: '(.+)'", Path(ROOT, "meson.build").read_text(), re.M)[1]
    assert about["version"] == about["appVersion"] == version


@pytest.mark.parametrize(
    ("chart", "values", "says"),
    [
        ("ocache", {"replicaCount": 2}, "replicaCount"),
        ("ocache", {"replicationFactor": 6}, "replicationFactor"),
        ("ocache", {"storage": {"size": "20GiB"}}, "size"),
        ("orbitkv", {"config": {"POOL_SIZE": "1gb"}}, "POOL_SIZE"),
    ],
)
def test_wrong_values_are_refused(chart, values, says):
    done = helm("template", chart, DEPLOY / "helm" / chart, values=values)
    assert done.returncode != 0 and says in done.stderr


def mount_secrets(folder, pod):
    """Writes the Secrets below `folder` as the kubelet would. Returns the CA's file."""
    pki = Certificates(folder).issue("node")
    secrets = {
        "a": {"tokens": b"secret\n"},
        "b": {
            "tls.crt": pki.read("node.pem"),
            "tls.key": pki.read("node.key"),
            "ca.crt": pki.read("ca.pem"),
        },
        "c": {"keys": base64.b64encode(os.urandom(32))},
    }
    mounts = {m["name"]: m["mountPath"] for m in pod["containers"][0]["volumeMounts"]}
    for volume in pod["volumes"]:
        for name, content in secrets[volume["secret"]["secretName"]].items():
            file = Path(f"{folder}{mounts[volume['name']]}", name)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
            file.chmod(volume["secret"]["defaultMode"])
    return pki.path("ca.pem")


@pytest.mark.cluster
def test_nodes_with_all_secrets_form_a_cluster(tmp_path):
    pod = render("ocache", EVERYTHING["ocache"])["StatefulSet/ocache"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    tls = ssl.create_default_context(cafile=mount_secrets(tmp_path, pod))
    env = {e["name"]: f"{tmp_path}{e['value']}" for e in container["env"] if "value" in e}
    gossip = [f"127.0.0.1:{port}" for port in free_ports(2)]

    def node(i):
        text = " ".join(container["args"]).replace("/etc/", f"{tmp_path}/etc/")
        text = text.replace("$(POD_NAME)", f"n{i}").replace("$(POD_ZONE)", "")
        text = re.sub(r"-(disk|listen-\w+|advertise-addr)=\S+", "", text)
        text = text.replace("=:7000", f"={gossip[i]}")
        text = text.replace("ocache-nodes:7000", ",".join(gossip)).replace("$(POD_NAMESPACE)", "ns")
        return Node(tmp_path / f"n{i}", *text.split(), *LONGEST_LEASE, env=os.environ | env)

    def ask(n, verb, path, body=None, token="secret"):
        connection = http.client.HTTPSConnection(n.host, n.http_port, timeout=60, context=tls)
        try:
            connection.request(verb, path, body, {"Authorization": f"Bearer {token}"})
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    nodes = [node(0), node(1)]
    try:
        for n in nodes:
            n.start(wait_ready=False)
        for n in nodes:
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                get = container[probe]["httpGet"]
                assert get["scheme"] == "HTTPS"
                wait_for(lambda n=n, p=get["path"]: ask(n, "GET", p, token="")[0] == 200, 90, probe)
            two = b'ocache_cluster_nodes{status="active"} 2'
            wait_for(lambda n=n, two=two: two in ask(n, "GET", "/metrics")[1], 90, "a ring of two")
        assert ask(nodes[0], "PUT", "/v1/objects/key", b"value", token="wrong")[0] == 401

        def replicated():
            ask(nodes[0], "PUT", "/v1/objects/key", b"value")
            return ask(nodes[1], "GET", "/v1/objects/key") == (200, b"value")

        wait_for(replicated, 90, "a value to reach the other node")
    finally:
        for n in nodes:
            n.close()
