"""The KV cache's DaemonSet, with clients in pods that only mount the socket's folder."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from pods import until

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
    """Its chart's etcd had no credentials."""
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
            ns.upgrade("orbitkv", "image.tag=current")
            ns.rolled_out(MANAGERS)
            assert_shared(b, c, b"after")
            assert_shared(c, b, b"back")
        finally:
            for engine in (b, c):
                ns.kubectl("exec", engine.name, "--", "touch", "/tmp/stop")
        for load in loads:
            load.result()
