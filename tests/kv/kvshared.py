"""Real object cache nodes as the shared tier of managers."""

import json
import shutil
import socket
import socketserver
import subprocess
import threading
import time
from contextlib import suppress
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote

from kvharness import DEADLINE_S, SANITIZER_REPORT, wait_for
from launch import Ocache
from launch import binary as ocache_binary

TIERS = ("ram", "ssd", "remote", "shared", "miss")


class Node(Ocache):
    """An ocache process. It keeps its data and its gRPC port over a restart."""

    def __init__(self, kv, name, *flags):
        self.port, self.disk = kv.reserve_port(), kv.directory / name
        self.address = f"{self.host}:{self.port}"
        super().__init__(self.disk, kv.directory / f"{name}.run", "-memory", "32MiB", *flags)
        kv.callback(shutil.rmtree, self.disk, ignore_errors=True)
        kv.callback(self._check_log)
        kv.own(self)

    def _check_log(self):
        assert not SANITIZER_REPORT.search(self.log())

    def start(self, ready=True):
        self.launch()
        if ready:
            self.wait_ready()
        return self

    def keys(self, part=""):
        """The keys that contain `part`."""
        found, token = [], ""
        while True:
            page = json.loads(self.http("GET", f"/v1/cache?continuation_token={quote(token)}")[1])
            found += [key for key in page.get("keys", []) if part in key]
            if not page.get("hasMore"):
                return found
            token = page["continuationToken"]

    def read(self, key):
        connection = HTTPConnection("127.0.0.1", self.ports["http"], timeout=DEADLINE_S)
        try:
            connection.request("GET", f"/v1/objects/{key}")
            response = connection.getresponse()
            return response.read() if response.status == 200 else None
        finally:
            connection.close()

    def write(self, key, value):
        assert self.http("PUT", f"/v1/objects/{key}", value)[0] in (200, 201, 204)

    def delete(self, key):
        assert self.http("DELETE", f"/v1/objects/{key}")[0] in (200, 204)


class SlowLink(socketserver.ThreadingTCPServer):
    """A relay to a node. Large answers share `bytes_per_s`, and wait while `lock` is held."""

    daemon_threads, request_queue_size = True, 64

    def __init__(self, kv, node, bytes_per_s):
        super().__init__(("127.0.0.1", 0), None)
        self.address, self.node = f"127.0.0.1:{self.server_address[1]}", node
        self.bytes_per_s, self.lock, self.free_s = bytes_per_s, threading.Lock(), 0
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        kv.callback(self.server_close)
        kv.callback(self.shutdown)

    def finish_request(self, client, _):
        with socket.create_connection(tuple(self.node.address.split(":"))) as node:
            threading.Thread(target=self._copy, args=[node, client], daemon=True).start()
            self._copy(client, node)

    def _pace(self, nbytes):
        """It makes up for late wake-ups, which would slow the link down on a loaded machine."""
        with self.lock:
            self.free_s = max(self.free_s, time.monotonic() - 0.2) + nbytes / self.bytes_per_s
            if (wait_s := self.free_s - time.monotonic()) > 0:
                time.sleep(wait_s)

    def _copy(self, source, target):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                if len(data) > 8192:
                    self._pace(len(data))
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


def object_cluster(kv, size, factor, *flags):
    """Returns once every node has its keys."""
    nodes, seeds = [], []
    for i in range(size):
        own = ["-cluster-enabled", "-node-id", f"o{i}", "-cluster-addr", "127.0.0.1:0", *seeds]
        nodes.append(Node(kv, f"o{i}", *own, "-replication-factor", factor, *flags).start(False))
        seeds = ["-seeds", f"127.0.0.1:{nodes[0].ports['gossip']}"]

    def settled(node):
        cli = Path(ocache_binary()).with_name("ocachecli")
        command = [cli, "--addr", node.address, "cluster", "topology", "--json"]
        done = subprocess.run(command, capture_output=True, timeout=DEADLINE_S, check=False)
        members = json.loads(done.stdout or "{}").get("replication", {}).get("members", [])
        states = [(m["role"], m["presence"], m["health"]) for m in members]
        return states == [("full", "ready", "up")] * size

    for node in nodes:
        node.wait_ready()
    wait_for(lambda: all(map(settled, nodes)), "the object cluster to form")
    return nodes


def shared(*nodes, timeout_ms=30000, flush_ms=40000):
    """Flags. With the long limits, a loaded machine causes no misses."""
    addresses = ",".join(node.address for node in nodes)
    limits = [f"--shared-cache-timeout-ms={timeout_ms}", f"--shared-cache-flush-ms={flush_ms}"]
    return [f"--shared-cache={addresses}", *limits]


def wait_written(*managers):
    for manager in managers:
        manager.wait_metric("orbitkv_shared_write_queue_pending", 0)


def hits(manager):
    """The tiers that have a count."""
    metrics, name = manager.metrics(), "orbitkv_cache_tier_block_requests_total"
    return {tier: n for tier in TIERS if (n := metrics[f'{name}{{tier="{tier}"}}'])}


def calls(manager, op):
    return manager.metric("orbitkv_shared_call_duration_seconds_count", op=op)
