"""Real etcd and manager processes for tests, on free ports.

    def test_peer_read(kv):
        a, b = kvpeers.join(kv, kv.etcd(), "ab", "ab", *kvpeers.PATIENT)
        keys, data = hashes(4), payload(4 * 256)
        a.connect().namespace("model", 256).save(keys, data)
        a.sync()
        assert b.connect().namespace("model", 256).restore(keys, bytearray(len(data))) == 4
        assert b.metric("orbitkv_remote_fetch_bytes_total") == len(data)

ETCD_BIN, ORBITKV_CACHE_MANAGER_BINARY and OCACHE_BUILD choose the programs. A missing program is a
failure. Start processes from the main thread: each is killed when the thread that started it ends.
"""

import base64
import contextlib
import hashlib
import json
import os
import random
import re
import shutil
import signal
import socket
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

from launch import DEADLINE_S as DEADLINE_S
from launch import ROOT, Process, binary, request, wait_for
from namespaces import private_network
from slow_clock import SlowClock

import orbitkv

DROPS_KEY = "/orbitkv/v1/orbitkv/invalidations"
SANITIZER_REPORT = re.compile(r"(ERROR|WARNING|SUMMARY): \w+Sanitizer|: runtime error: ")


def manager_binary():
    return binary("orbitkv-cache-manager", "ORBITKV_CACHE_MANAGER_BINARY")


def etcd_binary():
    path = os.environ.get("ETCD_BIN") or ROOT / ".deps/bin/etcd"
    assert shutil.which(path), f"{path} is missing: run tools/deps etcd or set ETCD_BIN"
    return str(path)


def mooncake_env():
    """The adapter of a build runs the first python3 on PATH, which must have Mooncake's wheel."""
    return {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "MC_FORCE_TCP": "1",
        # AddressSanitizer handles C++ exceptions only if their library is there at the start.
        "LD_PRELOAD": "libstdc++.so.6",
    }


def hashes(count, seed=""):
    """Chained hashes of 32 bytes. The same seed gives the same chain."""
    chain = [str(seed).encode()]
    for _ in range(count):
        chain.append(hashlib.sha256(chain[-1]).digest())
    return chain[1:]


def payload(nbytes, seed=0):
    return random.Random(seed).randbytes(nbytes)


class Etcd(Process):
    """One etcd member. It keeps its data and its ports over a restart."""

    def __init__(self, directory, name, host, port, peer_urls):
        self.host, self.port = host, port
        self.endpoint = f"http://{host}:{port}"
        options = {
            "name": name,
            "data-dir": directory / name,
            "listen-client-urls": self.endpoint,
            "advertise-client-urls": self.endpoint,
            "listen-peer-urls": peer_urls[name],
            "initial-advertise-peer-urls": peer_urls[name],
            "initial-cluster": ",".join(f"{member}={url}" for member, url in peer_urls.items()),
            "heartbeat-interval": 50,
            "election-timeout": 500,
        }
        flags = [f"--{flag}={value}" for flag, value in options.items()]
        # etcd's HTTP gateway would connect to its own gRPC port through a configured proxy.
        env = {"NO_PROXY": "*", "no_proxy": "*"}
        super().__init__(directory / f"{name}.log", [etcd_binary(), *flags], env)

    def start(self):
        self.spawn()
        return self.wait_ready()

    def wait_ready(self):
        self.wait_until(
            lambda: request(self.host, self.port, "GET", "/health")[0] == 200, "etcd to be healthy"
        )
        return self

    def call(self, method, **fields):
        """Calls the JSON gateway, as in call("lease/revoke", ID=7). Bytes are sent as base64."""
        body = json.dumps(fields, default=lambda value: base64.b64encode(value).decode())
        status, text = request(self.host, self.port, "POST", f"/v3/{method}", body)
        if status == 404 and "page not found" in text:  # etcd 3.3 has other paths.
            path = "/v3beta/" + re.sub(r"^lease/(?=revoke|timetolive|leases)", "kv/lease/", method)
            status, text = request(self.host, self.port, "POST", path, body)
        assert status == 200, text
        return json.loads(text)

    def entries(self, prefix):
        """Returns {key: entry}. An entry has `value` as bytes, `lease` and so on."""
        reply = self.call("kv/range", key=prefix.encode(), range_end=prefix.encode() + b"\xff")
        found = {}
        for entry in reply.get("kvs", []):
            value = base64.b64decode(entry.get("value", ""))
            found[base64.b64decode(entry["key"]).decode()] = {**entry, "value": value}
        return found


class Manager(Process):
    """An orbitkv-cache-manager. A restart keeps `socket` and picks new ports."""

    def __init__(self, directory, name, socket_path, flags, *, host="127.0.0.1", env=None, wrap=()):
        self.name, self.socket, self.host = name, str(socket_path), host
        self.ports_file = directory / f"{name}.ports"
        self.node_id = self.grpc_port = self.http_port = self.clock = None
        self.clients = []
        self.credentials = {}  # For request().
        defaults = {
            "--addr": f"{host}:0",
            "--http-addr": f"{host}:0",
            "--pool-size": "64mb",
            "--bootstrap-socket": self.socket,
            "--ports-file": self.ports_file,
        }
        given = {str(flag).split("=")[0] for flag in flags}
        rest = [word for item in defaults.items() if item[0] not in given for word in item]
        env = {"XDG_STATE_HOME": str(directory / "state"), **(env or {})}
        super().__init__(directory / f"{name}.log", [*wrap, manager_binary(), *flags, *rest], env)

    def start(self, ready=True):
        """Returns once it listens and, unless `ready` is false, /ready answers 200."""
        ports = self.spawn_and_read_ports(self.ports_file)
        self.grpc_port, self.http_port = ports.get("grpc", 0), ports["http"]
        if ready:
            self.wait_until(self.is_ready, f"manager {self.name} to be ready")
        return self

    def is_ready(self):
        """Whether it is ready and, in a cluster, registered."""
        status, text = self.get("/ready")
        return status == 200 and "warning" not in text

    def get(self, path):
        return request(self.host, self.http_port, "GET", path, **self.credentials)

    def post(self, path, body=None):
        return request(self.host, self.http_port, "POST", path, body, **self.credentials)

    def reload(self):
        before = self.metric("orbitkv_credential_reloads_total")
        self.process.send_signal(signal.SIGHUP)
        self.wait_metric("orbitkv_credential_reloads_total", before + 1)

    def sync(self):
        """Returns once peers can find the blocks saved so far."""
        status, text = self.post("/cache/sync")
        assert status == 200, text

    def metrics(self):
        """Returns {series: value}, where a series is a name with its labels as printed."""
        status, text = self.get("/metrics")
        assert status == 200, text
        samples = (line.rsplit(" ", 1) for line in text.splitlines() if line and line[0] != "#")
        return {series: float(value) for series, value in samples}

    def metric(self, name, **labels):
        """The sum of the series that have these labels. An unknown name is a failure."""
        named = {s: value for s, value in self.metrics().items() if s.split("{")[0] == name}
        assert named, f"manager {self.name} has no metric {name}"
        wanted = {(label, str(value)) for label, value in labels.items()}
        return sum(v for s, v in named.items() if wanted <= set(re.findall(r'(\w+)="(.*?)"', s)))

    def wait_metric(self, name, value, **labels):
        wait_for(lambda: self.metric(name, **labels) == value, f"{name} to be {value}")

    def connect(self, **options):
        """A client that is closed with the test. The long timeout suits a loaded machine."""
        self.clients.append(orbitkv.connect(self.socket, **{"timeout": 30, **options}))
        return self.clients[-1]

    def finish(self):
        """Stops it. An unexpected exit, a non-zero status or a sanitizer report is a failure."""
        for client in self.clients:
            client.close()
        if self.process is not None:
            assert self.process.poll() is None, f"manager {self.name} exited by itself"
            code = self.stop()
            assert code == 0, f"manager {self.name} exited with status {code}"
        assert not SANITIZER_REPORT.search(self.log()), f"sanitizer report of manager {self.name}"


class Deployment(contextlib.ExitStack):
    """Starts processes. On exit it ends them in reverse order and prints their logs."""

    def __init__(self, directory, logs=True):
        super().__init__()
        self.logs = logs
        self.directory = Path(directory)
        # A socket path has at most 107 bytes, which pytest's folders can exceed.
        self.sockets = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="kv")))
        self._count = 0
        self.transport, self.transport_env = None, {}
        self.clock = None

    def control_clock(self):
        """Later managers share `clock`, whose slowed() lengthens all their timers."""
        self.clock = SlowClock(self.directory)

    def use(self, transport, isolate=True):
        """Later members run with this --transport, unless their flags name one.

        Mooncake uses its TCP. It opens ports on all addresses, so this thread moves into a new
        network namespace, which needs root. Pass isolate=False if you make your own.
        """
        self.transport = transport
        if transport == "mooncake":
            self.transport_env = mooncake_env()
            if isolate:
                self.enter_context(private_network())

    def own(self, process):
        """Kills the process with the test."""
        if self.logs:
            self.callback(lambda: print(f"--- {process.log_path}\n{process.log()[-6000:]}"))
        self.callback(process.kill)
        return process

    def _name(self, stem):
        self._count += 1
        return f"{stem}-{self._count}"

    def reserve_port(self, host="127.0.0.1"):
        """A port that stays reserved for this test. A server with SO_REUSEADDR can listen on it."""
        holder = self.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((host, 0))
        return holder.getsockname()[1]

    def etcd_cluster(self, size, host="127.0.0.1", new=False):
        """Unless it is `new`, managers need not wait for its record of drops to be complete."""
        urls = {self._name("etcd"): f"http://{host}:{self.reserve_port(host)}" for _ in range(size)}
        members = []
        for name in urls:
            # Each member preallocates 128 MB of log files.
            self.callback(shutil.rmtree, self.directory / name, ignore_errors=True)
            member = Etcd(self.directory, name, host, self.reserve_port(host), urls)
            members.append(self.own(member))
            member.spawn()
        for member in members:
            member.wait_ready()
        if not new:
            members[0].call("kv/put", key=DROPS_KEY.encode(), value=b"complete\n")
        return members

    def etcd(self, host="127.0.0.1", new=False):
        return self.etcd_cluster(1, host, new)[0]

    def manager(self, *flags, start=True, **options):
        """A manager with a pool of 64 MiB; `flags` override the defaults.

        Options: `host` to listen on, `env` to add, and `wrap`, a command to run it with.
        """
        name = self._name("manager")
        if self.clock:
            options["env"] = self.clock.env(options.get("env") or {})
        manager = self.own(Manager(self.directory, name, self.sockets / name, flags, **options))
        manager.clock = self.clock
        self.callback(manager.finish)
        return manager.start() if start else manager

    def member(self, etcd, node_id, catalog_nodes, *flags, **options):
        """A manager with a lease of 12 seconds. `etcd` is one member or a list of them."""
        members = etcd if isinstance(etcd, list) else [etcd]
        joining = [
            f"--etcd-endpoints={','.join(member.endpoint for member in members)}",
            f"--node-id={node_id}",
            f"--catalog-nodes={','.join(catalog_nodes)}",
        ]
        if not any(str(flag).startswith("--membership-ttl-secs") for flag in flags):
            joining.append("--membership-ttl-secs=12")
        if self.transport and not any(str(flag).startswith("--transport") for flag in flags):
            joining.append(f"--transport={self.transport}")
        options["env"] = {**self.transport_env, **options.get("env", {})}
        manager = self.manager(*joining, *flags, **options)
        manager.node_id = node_id
        return manager

    def cluster(self, *node_ids, etcd=None, flags=()):
        """Managers that are all catalog hosts, with a new etcd unless one is given."""
        etcd = etcd or self.etcd()
        return [self.member(etcd, node_id, node_ids, *flags) for node_id in node_ids]


def flip_pool_bytes(manager, step_bytes):
    """One bit in each stretch of that size. The pools of its peers are mapped read-only."""
    with open(f"/proc/{manager.pid}/maps") as maps:
        spans = [line.split()[0] for line in maps if "orbitkv-pool" in line and " rw" in line]
    with open(f"/proc/{manager.pid}/mem", "r+b", buffering=0) as memory:
        for span in spans:
            start, end = (int(address, 16) for address in span.split("-"))
            for at in range(start + step_bytes - 5, end, step_bytes):
                os.pwrite(memory.fileno(), bytes([os.pread(memory.fileno(), 1, at)[0] ^ 1]), at)
