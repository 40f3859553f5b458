"""The KV cache's DaemonSet, with clients in pods that only mount the socket's folder, and its
Deployment, with vLLM."""

import json
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
import yaml
from pods import ROOT, until

sys.path += [str(ROOT / "python"), str(ROOT / "tests/kv"), str(ROOT / "tests/kv/engine/support")]

import engines
from kvharness import request

# The managers use their nodes' ports.
pytestmark = pytest.mark.xdist_group("managers")

MANAGERS = "daemonset/orbitkv"
ETCD = "http://10.90.0.1:12379"
# Saves under one name and restores under the other, until /tmp/stop exists.
TRAFFIC = """
import os, time
hits = 0
while not os.path.exists("/tmp/stop"):
    number, out = int(time.time() * 4), bytearray(4)
    blocks.save([b"{own}%d" % number], b"%04d" % (number % 10000))
    if blocks.restore([b"{other}%d" % (number - 8)], out):
        assert out == b"%04d" % ((number - 8) % 10000), out
        hits += 1
    time.sleep(0.1)
assert hits > 0
"""
STRANGER = """
import socket, ssl
address = "orbitkv-etcd.{}.svc", 2379
try:
    ssl._create_unverified_context().wrap_socket(socket.create_connection(address, 30)).recv(1)
except ssl.SSLError as error:
    print(error)
"""


@pytest.fixture
def small(ns):
    """The chart's values for these nodes."""
    ns.kubectl("label", "nodes", "--all", "--overwrite", "orbitkv=true")
    return {
        "hostPaths": {"socket": f"/run/{ns.name}", "ssd": f"/var/cache/{ns.name}"},
        "config": {
            "ORBITKV_POOL_SIZE": "128mb",
            "ORBITKV_SSD_CACHE_CAPACITY": "1gb",
            "ORBITKV_SSD_MIN_FREE_PERCENT": "0",  # The nodes share this machine's disk.
            "ORBITKV_DEVICES": "none",
        },
    }


@pytest.fixture
def values(ns, small):
    """The same, with a running etcd outside the chart."""
    small["config"]["ORBITKV_ETCD_ENDPOINTS"] = ETCD
    command = ["etcd", f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}"]
    command.append("--listen-peer-urls=http://127.0.0.1:12380")
    with subprocess.Popen(command, cwd=ns.folder, stderr=subprocess.DEVNULL) as etcd:
        yield small
        etcd.kill()


class Engine:
    def __init__(self, ns, node, tag="current", socket=None):
        self.ns, self.name, self.socket = ns, f"engine-{node}", socket
        folder = {"path": f"/run/{ns.name}", "type": "DirectoryOrCreate"}
        container = {"name": "engine", "image": f"orbitkv:{tag}", "command": ["sleep", "3600"]}
        container["volumeMounts"] = [{"name": "socket", "mountPath": "/run/orbitkv"}]
        volumes = [{"name": "socket", "hostPath": folder}]
        ns.apply(
            "Pod", self.name, spec={"nodeName": node, "containers": [container], "volumes": volumes}
        )
        ns.kubectl("wait", "--for=condition=Ready", f"pod/{self.name}", "--timeout=3m")

    def python(self, program):
        """An engine's own image would not have the variable that ours sets."""
        connect = f"import orbitkv; blocks = orbitkv.connect({self.socket!r}).namespace('m', 4)\n"
        command = ("env", "-u", "ORBITKV_BOOTSTRAP_SOCKET", "python", "-c", connect + program)
        return self.ns.kubectl("exec", self.name, "--", *command).strip()


def save(source, key):
    assert source.python(f"print(blocks.save([{key}], b'data'))") == "1"


def assert_shared(source, reader, key):
    save(source, key)
    assert_restored(reader, key)


def assert_restored(reader, key):
    until(lambda: reader.python(f"print(blocks.lookup([{key}]))") == "1", 90, "the catalog")
    restore = f"out = bytearray(4); blocks.restore([{key}], out); print(out.decode())"
    assert reader.python(restore) == "data"


def test_engines_share_with_the_defaults_and_after_a_rollback_of_the_user(ns, values):
    ns.install("orbitkv", **values)
    ns.rolled_out(MANAGERS)
    ns.enforce("baseline")
    with pytest.raises(AssertionError, match=r"violates PodSecurity.*hostPath"):
        Engine(ns, "node-b")
    ns.enforce("privileged")
    b, c = Engine(ns, "node-b"), Engine(ns, "node-c")
    assert_shared(b, c, b"before")
    ns.upgrade("orbitkv", "runAsUser=2000")
    ns.rolled_out(MANAGERS)
    ns.run("helm", "rollback", "orbitkv")
    ns.rolled_out(MANAGERS)
    assert_shared(b, c, b"after")


@pytest.mark.timeout(1800)
def test_the_charts_etcd_gives_a_cluster_that_outlasts_its_pod(ns, small):
    def managers():
        return {pod: run for pod, run in ns.ready().items() if re.fullmatch(r"orbitkv-\w+", pod)}

    ns.install("orbitkv", **small)
    ns.rolled_out(MANAGERS)
    b, c = Engine(ns, "node-b"), Engine(ns, "node-c")
    assert_shared(b, c, b"before")
    before = managers()
    credentials = ns.kubectl("get", "secret", "orbitkv-etcd", "-o", "jsonpath={.data}")
    assert "ok      etcd" in ns.kubectl("exec", MANAGERS, "--", "orbitkv", "doctor")
    assert "certificate" in b.python(STRANGER.format(ns.name))
    b.python("blocks.drop()")
    save(b, b"unread")
    assert len(before) == 3

    (etcd,) = (pod for pod in ns.pods() if pod.startswith("orbitkv-etcd-"))
    ns.kubectl("delete", "pod", etcd)
    ns.rolled_out("deployment/orbitkv-etcd")
    assert_shared(c, b, b"after")
    assert_restored(c, b"unread")
    until(lambda: managers() == before, 120, "the same managers to be ready")

    ns.upgrade("orbitkv", "hostNetwork=false,hostIPC=false,hostPID=false")
    ns.rolled_out(MANAGERS)
    assert [ns.address(pod).startswith("10.244.") for pod in managers()] == [True] * 3
    assert_shared(b, c, b"between pods")
    assert ns.kubectl("get", "secret", "orbitkv-etcd", "-o", "jsonpath={.data}") == credentials


def test_an_upgrade_from_the_last_release(ns, small, released):
    def etcd():
        return {pod: run for pod, run in ns.ready().items() if pod.startswith("orbitkv-etcd-")}

    ns.install("orbitkv", "--set", "etcd.enabled=true", **small, **released)
    ns.rolled_out(MANAGERS)
    b = Engine(ns, "node-b", released["tag"], "/run/orbitkv/manager.sock")
    c = Engine(ns, "node-c")
    with ThreadPoolExecutor() as pool:
        loads = [
            pool.submit(b.python, TRAFFIC.format(own="b", other="c")),
            pool.submit(c.python, TRAFFIC.format(own="c", other="b")),
        ]
        try:
            assert_shared(b, c, b"before")
            ns.rolled_out("deployment/orbitkv-etcd")
            before = etcd()
            ns.upgrade("orbitkv", "image.tag=current")
            ns.rolled_out(MANAGERS)
            assert etcd() == before, "a restart would empty it"
            assert_shared(b, c, b"after")
            assert_shared(c, b, b"back")
        finally:
            for engine in (b, c):
                ns.kubectl("exec", engine.name, "--", "touch", "/tmp/stop")
        for load in loads:
            load.result()


EXAMPLE = ROOT / "deploy/kv/deployment.yaml"
VLLM = """/engine/env/bin/python -m vllm.entrypoints.cli.main serve /engine/model --dtype float32
    --tokenizer /engine/tokenizer --enforce-eager --max-num-seqs 4 --max-model-len 1024
    --kv-cache-memory-bytes 8388608 --enable-prompt-tokens-details"""
ON_CPU = {
    **engines.NO_COMPILER,
    "PYTHONPATH": "/engine/site:/engine/support:/engine/plugins",
    "VLLM_TARGET_DEVICE": "cpu",
    "VLLM_CPU_OMP_THREADS_BIND": "nobind",
    "VLLM_HOST_IP": "127.0.0.1",
    "VLLM_NO_USAGE_STATS": "1",
    "DO_NOT_TRACK": "1",
    "GLOO_SOCKET_IFNAME": "lo",
    "HF_HUB_OFFLINE": "1",
    "OMP_NUM_THREADS": "1",
    "ORBITKV_POOL_SIZE": "64mb",
    "ORBITKV_PEER_STALL_MS": "30000",
    "ORBITKV_BOOTSTRAP_SOCKET": "",  # Only the manager's image sets it.
}


def add_engine_volume(ns):
    """No registry is at hand, so the manager's image and this volume stand in for an engine's."""
    folder, installed = Path(os.environ["LAB"], ns.name), ROOT / ".deps/engines"
    (folder / "site").mkdir(parents=True)
    (folder / "site/orbitkv").symlink_to("/opt/orbitkv/lib/python3.11/site-packages/orbitkv")
    copies = {"model": engines.tiny_model("qwen3"), "support": engines.SUPPORT}
    copies |= {"plugins": installed / "plugins", "tokenizer": engines.model()}
    for name, source in copies.items():
        unused = shutil.ignore_patterns("*.safetensors") if name == "tokenizer" else None
        shutil.copytree(source, folder / name, ignore=unused)
    ns.run("chmod", "-R", "a+rX", folder)
    ns.run(
        "sh",
        "-c",
        'cp -al "$0" "$1" || cp -a --remove-destination "$0" "$1"',
        installed / "env",
        folder,
    )
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    volume = {"accessModes": ["ReadOnlyMany"], "storageClassName": ""}
    size = {"storage": "1Gi"}
    local = {"local": {"path": str(folder)}, "capacity": size}
    local["nodeAffinity"] = {"required": {"nodeSelectorTerms": [anywhere]}}
    ns.apply("PersistentVolume", ns.name, spec=volume | local)
    claim = {"volumeName": ns.name, "resources": {"requests": size}}
    ns.apply("PersistentVolumeClaim", "engine", spec=volume | claim)


def apply_example(ns):
    text = EXAMPLE.read_text()
    for command in re.findall(r"^#   (.*)", text, re.M):
        ns.run("sh", "-c", command)
    objects = list(yaml.safe_load_all(text))
    vllm, etcd = (
        each["spec"]["template"]["spec"] for each in objects if each["kind"] == "Deployment"
    )
    for pod in (vllm, etcd):
        pod["containers"][0] |= {"image": "orbitkv:current", "resources": {}}
    (engine,) = vllm["containers"]
    env = {each["name"]: each["value"] for each in engine["env"]} | ON_CPU
    engine |= {"args": VLLM.split(), "env": [{"name": n, "value": v} for n, v in env.items()]}
    # The second hides the image's /run/orbitkv.
    engine["volumeMounts"] += [
        {"name": name, "mountPath": f"/{name}"} for name in ("engine", "run")
    ]
    vllm["volumes"].append({"name": "engine", "persistentVolumeClaim": {"claimName": "engine"}})
    vllm["volumes"].append({"name": "run", "emptyDir": {}})
    ns.kubectl("apply", "-f", "-", stdin=yaml.safe_dump_all(objects))


def settled_engines(ns, count):
    """Their names, once the others have ended, and each manager reads from all its peers."""

    def names():
        return sorted(n for n in ns.pods() if not n.startswith("vllm-etcd-"))

    def is_healthy(pod):
        checks = ns.kubectl("exec", pod, "--", "orbitkv", "doctor", check=False)
        return (
            "FAILED" not in checks
            and checks.count("ok      peer") == count - 1
            and "ok      catalog" in checks
        )

    ns.rolled_out("deployment/vllm")
    until(lambda: len(names()) == count and set(names()) <= set(ns.ready()), 480, "the engines")
    until(lambda: all(map(is_healthy, names())), 120, "the managers")
    return names()


def converse(ns, pod, seed):
    """Returns the cached tokens and the answer's probabilities, once the prompt is saved."""
    address = ns.address(pod)
    fields = {"prompt": engines.tokens(seed, 520), "temperature": 0, "max_tokens": 4, "logprobs": 0}
    headers = {"Content-Type": "application/json"}

    def blocks():
        metrics = request(address, 9091, "GET", "/metrics")[1]
        return int(re.search(r"^orbitkv_cache_resident_blocks (\d+)", metrics, re.M)[1])

    before = blocks()
    with closing(HTTPConnection(address, 8000, timeout=300)) as link:
        link.request("POST", "/v1/completions", json.dumps(fields), headers)
        reply = json.load(link.getresponse())
    cached = (reply["usage"].get("prompt_tokens_details") or {}).get("cached_tokens", 0)
    until(lambda: cached or blocks() >= before + 4, 60, "the saves")
    return cached, reply["choices"][0]["logprobs"]["token_logprobs"]


@pytest.mark.timeout(3000)
def test_conversations_outlast_the_pods_of_the_restricted_deployment(ns):
    answers = {}

    def begin(pod, seed):
        cached, answers[seed] = converse(ns, pod, seed)
        assert cached == 0

    def assert_hit(pod, seed):
        assert converse(ns, pod, seed) == (512, pytest.approx(answers[seed], abs=1e-3))

    ns.enforce("restricted")
    add_engine_volume(ns)
    apply_example(ns)
    for seed, pod in enumerate(settled_engines(ns, 2)):
        begin(pod, seed)

    ns.kubectl("rollout", "restart", "deployment/vllm")
    pods = settled_engines(ns, 2)
    for seed, pod in enumerate(pods):
        assert_hit(pod, seed)
        begin(pod, 2 + seed)

    ns.kubectl("scale", "deployment/vllm", "--replicas=1")
    (survivor,) = settled_engines(ns, 1)
    assert_hit(survivor, 3 - pods.index(survivor))

    ns.kubectl("scale", "deployment/vllm", "--replicas=2")
    (killed,) = set(settled_engines(ns, 2)) - {survivor}
    container = ns.ready()[killed]
    ns.kubectl("exec", killed, "--", "sh", "-c", "kill -KILL -1", check=False)  # Its own processes.
    until(lambda: ns.ready().get(killed, container) != container, 480, "a new container")
    settled_engines(ns, 2)
    for seed in answers:
        assert_hit(killed, seed)
