"""The Helm charts in a real API server on loopback. It admits their pods; nothing runs them."""

import contextlib
import http.client
import io
import json
import os
import ssl
import subprocess
import tarfile
from pathlib import Path

import pytest
import yaml
from certs import Certificates
from cluster import free_ports
from harness import ROOT, wait_for
from test_charts import CHANGED, DEPLOY, EVERYTHING, NAMED_ETCD, PLAIN, PRIVILEGED, helm

pytestmark = pytest.mark.kubernetes

RELEASED = "d9f7bfe3"
CLASSES = "/apis/node.k8s.io/v1/runtimeclasses"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
OPERATOR = {
    "metadata": {"name": "clusterpolicies.nvidia.com"},
    "spec": {
        "group": "nvidia.com",
        "scope": "Cluster",
        "names": {"kind": "ClusterPolicy", "plural": "clusterpolicies"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object"}},
            }
        ],
    },
}


class Api:
    def __init__(self, folder, port, ca):
        self.port, self.tls = port, ssl.create_default_context(cafile=ca)
        server = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(ca)}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": "test"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config = folder / "kubeconfig"
        self.config.write_text(yaml.safe_dump(config))

    def ask(self, verb, path, body=None):
        headers = {"Authorization": "Bearer test", "Content-Type": "application/json"}
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self.port, timeout=60, context=self.tls
        )
        with contextlib.closing(connection):
            connection.request(verb, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def is_ready(self):
        with contextlib.suppress(OSError):
            return self.ask("GET", "/readyz")[0] == 200

    def create(self, path, body):
        status, text = self.ask("POST", path, body)
        assert status == 201, text

    def let_deploy(self, namespace):
        """Gives the user "deployer" the kinds of the chart and of Helm, in one namespace."""
        self.create("/api/v1/namespaces", {"metadata": {"name": namespace}})
        path = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}"
        named, kinds = {"name": "deployer"}, ["configmaps", "secrets", "daemonsets"]
        rule = {"apiGroups": ["", "apps"], "resources": kinds, "verbs": ["*"]}
        self.create(f"{path}/roles", {"metadata": named, "rules": [rule]})
        binding = {"roleRef": {"kind": "Role", **named}, "subjects": [{"kind": "User", **named}]}
        self.create(f"{path}/rolebindings", {"metadata": named, **binding})

    def apply(self, verb, namespace, chart, *flags, values=None):
        """Runs Helm, and returns the specification of a pod that the server has admitted."""
        flags = (f"--kubeconfig={self.config}", "--namespace", namespace, *flags)
        self.ask("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        done = helm(verb, "cache", chart, *flags, values=values)
        assert done.returncode == 0, done.stderr
        kind = "statefulsets" if chart.name == "ocache" else "daemonsets"
        owner = json.loads(self.ask("GET", f"/apis/apps/v1/namespaces/{namespace}/{kind}/cache")[1])
        spec = owner["spec"]["template"]["spec"]
        claims = [{"name": "data", "emptyDir": {}}] if kind == "statefulsets" else []
        pod = {**spec, "volumes": spec.get("volumes", []) + claims}
        path = f"/api/v1/namespaces/{namespace}/pods?dryRun=All&fieldValidation=Strict"
        self.create(path, {"metadata": {"name": "pod"}, "spec": pod})
        return spec


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    folder = tmp_path_factory.mktemp("kubernetes")
    pki = Certificates(folder).issue("node")
    port, *etcd_ports = free_ports(3)
    clients, peers = (f"http://127.0.0.1:{number}" for number in etcd_ports)
    (folder / "tokens").write_text("test,test,test,system:masters\ndeployer,deployer,2\n")
    programs = {
        "etcd": {
            "data-dir": folder / "etcd",
            "listen-client-urls": clients,
            "advertise-client-urls": clients,
            "listen-peer-urls": peers,
        },
        "kube-apiserver": {
            "etcd-servers": clients,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "secure-port": port,
            "tls-cert-file": pki.path("node.pem"),
            "tls-private-key-file": pki.path("node.key"),
            "token-auth-file": folder / "tokens",
            "authorization-mode": "RBAC",
            "service-account-issuer": "test",
            "service-account-key-file": pki.path("node.pem"),
            "service-account-signing-key-file": pki.path("node.key"),
            "service-cluster-ip-range": "10.96.0.0/24,fd00::/112",
            "endpoint-reconciler-type": "none",
            "allow-privileged": "true",
            # Only a controller would create the accounts.
            "disable-admission-plugins": "ServiceAccount",
        },
    }
    with contextlib.ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith(("HELM_", "KUBE"))]:
            patch.delenv(name)
        patch.setenv("HOME", str(folder))
        for name, options in programs.items():
            command = [Path(ROOT, ".deps/bin", name), *(f"--{k}={v}" for k, v in options.items())]
            log = stack.enter_context((folder / f"{name}.log").open("w"))
            process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log, env={}))
            stack.callback(process.kill)
        server = Api(folder, port, pki.path("ca.pem"))
        wait_for(lambda: process.poll() is not None or server.is_ready(), 120, "the API server")
        assert process.poll() is None, Path(log.name).read_text()[-2000:]
        server.create(CLASSES, {"metadata": {"name": "other"}, "handler": "other"})
        yield server


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    folder = tmp_path_factory.mktemp("released")
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASED, "deploy/helm"])
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(folder)
    return folder / "deploy/helm"


@pytest.mark.parametrize("chart", PLAIN)
def test_it_installs_with_every_value(api, chart):
    for name, values in {"plain": {}, "all": EVERYTHING[chart], "changed": CHANGED[chart]}.items():
        api.apply("install", f"{chart}-{name}", DEPLOY / "helm" / chart, values=values)
    for i, context in enumerate(PRIVILEGED):
        values = {"securityContext": context}
        api.apply("install", f"{chart}-{i}", DEPLOY / "helm" / chart, values=values)


@pytest.mark.parametrize("chart", PLAIN)
def test_it_upgrades_the_last_release_with_its_values(api, released, chart):
    before = api.apply("install", chart, released / chart, values=EVERYTHING[chart])
    for flag in ("--reuse-values", "--reset-then-reuse-values"):
        after = api.apply("upgrade", chart, DEPLOY / "helm" / chart, flag)
        assert "runtimeClassName" not in after
        for field in ("args", "env", "ports", "securityContext", "volumeMounts"):
            assert after["containers"][0].get(field) == before["containers"][0].get(field)


def test_the_runtime_class_is_chosen_with_the_gpu_operator(api, released):
    chart = DEPLOY / "helm/orbitkv"

    def chosen(verb, namespace, **values):
        values.setdefault("runtimeClassName", "auto")
        return api.apply(verb, namespace, chart, values=values).get("runtimeClassName")

    with pytest.raises(AssertionError, match=r"RuntimeClass .*nvidia.* not found"):
        chosen("install", "forced", runtimeClassName="nvidia")
    api.create(CLASSES, {"metadata": {"name": "nvidia"}, "handler": "nvidia"})
    assert chosen("install", "class-only") is None
    # That user may not create the objects of an etcd.
    deployer, alone = "--kube-token=deployer", "--set=etcd.enabled=false"
    for namespace in ("plain", "limited", "older"):
        api.let_deploy(namespace)
    assert "runtimeClassName" not in api.apply("install", "plain", chart, deployer, alone)

    api.create(DEFINITIONS, OPERATOR)
    wait_for(lambda: "ClusterPolicy" in api.ask("GET", "/apis/nvidia.com/v1")[1], 60, "the kind")
    assert chosen("install", "operator") == chosen("upgrade", "operator") == "nvidia"
    assert chosen("install", "refused", runtimeClassName="") is None
    assert chosen("upgrade", "class-only") is None

    with pytest.raises(AssertionError, match="get RuntimeClasses, set runtimeClassName"):
        api.apply("install", "limited", chart, deployer, alone, "--set=runtimeClassName=auto")
    assert "runtimeClassName" not in api.apply("install", "limited", chart, deployer, alone)
    api.apply("upgrade", "limited", chart, deployer, alone, "--set=runtimeClassName=nvidia")
    # After an upgrade from 0.7.0, only the ConfigMap has that chart's default etcd.
    api.apply("install", "older", released / "orbitkv", deployer, values=NAMED_ETCD)
    upgraded = api.apply("upgrade", "older", chart, deployer, "--reset-values")
    assert "runtimeClassName" not in upgraded
    config = json.loads(api.ask("GET", "/api/v1/namespaces/older/configmaps/cache")[1])["data"]
    assert config["ORBITKV_ETCD_ENDPOINTS"] == "http://etcd:2379", "it keeps the etcd that it had"

    assert api.ask("DELETE", f"{CLASSES}/nvidia")[0] == 200  # as the Operator's NRI plugin does
    assert chosen("upgrade", "older") is None
    assert chosen("install", "nri") is None
    assert chosen("upgrade", "operator") is None
