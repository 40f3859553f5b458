"""Helm releases and a checking client, in the Kubernetes that `./cluster with` starts."""

import collections
import http.client
import json
import os
import random
import ssl
import subprocess
import threading
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CHARTS = ROOT / "deploy/helm"


def until(condition, seconds, what):
    """Polls slowly, because each kubectl costs much CPU time."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"waited {seconds} s for {what}"
        time.sleep(2)


class Namespace:
    """Its commands run in `folder`, with this namespace as their default."""

    def __init__(self, folder):
        self.name, self.folder = f"test-{os.urandom(3).hex()}", folder
        config = folder / "kubeconfig"
        config.write_bytes(Path(os.environ["LAB"], "state/kubeconfig").read_bytes())
        self.env = os.environ | {"KUBECONFIG": str(config)}
        (folder / "deploy").symlink_to(ROOT / "deploy")
        self.kubectl("create", "namespace", self.name)
        self.kubectl("config", "set-context", "--current", "--namespace", self.name)
        self.run("cluster", "add-volumes", env=os.environ)

    def run(self, *words, stdin="", check=True, env=None):
        done = subprocess.run(
            words,
            input=stdin,
            text=True,
            capture_output=True,
            timeout=900,
            check=False,
            cwd=self.folder,
            env=env or self.env,
        )
        if not check:
            return done.stdout + done.stderr
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def kubectl(self, *words, **options):
        return self.run("kubectl", *words, **options)

    def enforce(self, level):
        label = f"pod-security.kubernetes.io/enforce={level}"
        self.kubectl("label", "--overwrite", "namespace", self.name, label)

    def apply(self, kind, name, **fields):
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(manifest))

    def install(self, chart, *flags, charts=CHARTS, tag="current", **values):
        values |= {
            "image": {"tag": tag},
            "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}},
        }
        if charts / chart == CHARTS / "ocache" and "tokens" not in values.get("secrets", {}):
            values["requireTokens"] = False
        self.run("helm", "install", chart, charts / chart, "-f-", *flags, stdin=json.dumps(values))

    def upgrade(self, chart, setting):
        self.run("helm", "upgrade", chart, CHARTS / chart, "--reuse-values", "--set", setting)

    def rolled_out(self, what="statefulset/ocache"):
        self.kubectl("rollout", "status", what, "--timeout=8m")

    def pods(self):
        items = json.loads(self.kubectl("get", "pods", "-o", "json"))["items"]
        return {pod["metadata"]["name"]: pod for pod in items}

    def ready(self):
        """{name: the id of its container}, which changes with every kind of restart."""
        return {
            name: status["containerID"]
            for name, pod in self.pods().items()
            for status in pod["status"].get("containerStatuses", [])
            if status["ready"] and "deletionTimestamp" not in pod["metadata"]
        }

    def address(self, pod):
        return self.pods()[pod]["status"].get("podIP")

    def close(self):
        """pytest shows the logs if the test has failed."""
        print(self.kubectl("get", "pods", "-o", "wide"))
        for pod in self.pods():
            print(pod, self.kubectl("logs", pod, "--tail=40", check=False), sep="\n")
        self.kubectl("delete", "statefulset,daemonset", "--all", "--cascade=orphan")
        self.kubectl("delete", "deployment", "--all")
        self.kubectl("delete", "pods", "--all", "--grace-period=1")
        self.kubectl("delete", "namespace", self.name, "--wait=false")


def request(address, verb, path, body=None, token=None, ca=None):
    """(status, body) over a new connection. The status is 0 if there is no answer."""
    if ca is None:
        link = http.client.HTTPConnection(address, 9001, timeout=10)
    else:
        tls = ssl.create_default_context(cafile=ca)
        tls.check_hostname = False
        link = http.client.HTTPSConnection(address, 9001, timeout=10, context=tls)
    try:
        link.request(verb, path, body, {"Authorization": f"Bearer {token}"} if token else {})
        reply = link.getresponse()
        return reply.status, reply.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)
    finally:
        link.close()


class Load(threading.Thread):
    """Writes rising numbers through the Service and reads them back, without retries.

    Leaving the `with` block fails the test after any error, miss or old value.
    """

    def __init__(self, namespace, **access):
        super().__init__(daemon=True)
        self.service = namespace.kubectl("get", "service/ocache", "-ojsonpath={.spec.clusterIP}")
        self.access, self.stopped = access, threading.Event()
        self.acknowledged, self.counts, self.faults = {}, collections.Counter(), []

    def ask(self, verb, key, body=None):
        return request(self.service, verb, f"/v1/objects/k{key}", body, **self.access)

    def fault(self, kind, detail):
        self.counts[kind] += 1
        self.faults.append(f"{time.strftime('%X')} {kind}: {detail}")

    def write(self, key):
        number = time.monotonic_ns()
        status, body = self.ask("PUT", key, str(number))
        if 200 <= status < 300:
            self.acknowledged[key] = number
        else:
            self.fault("failed write", body)

    def read(self, key):
        status, body = self.ask("GET", key)
        if status == 404:
            self.fault("miss", key)
        elif status != 200:
            self.fault("failed read", body)
        elif int(body) < self.acknowledged[key]:
            self.fault("old value", key)
        else:
            self.counts["right"] += 1

    def run(self):
        while not self.stopped.wait(0.05):
            self.write(random.randrange(100))
            if self.acknowledged:
                self.read(random.choice(list(self.acknowledged)))

    def go_on(self, reads):
        goal = self.counts.total() + reads
        until(lambda: self.counts.total() >= goal, 300, f"{reads} more reads")

    def __enter__(self):
        until(lambda: request(self.service, "GET", "/health", **self.access)[0], 60, "kube-proxy")
        self.start()
        self.go_on(100)
        return self

    def __exit__(self, error, *_):
        try:
            if error is None:
                self.go_on(500)  # about as long as DNS answers are cached
        finally:
            self.stopped.set()
            self.join()
        print("load:", dict(self.counts), *self.faults[:20], sep="\n")
        assert not self.faults, dict(self.counts)
