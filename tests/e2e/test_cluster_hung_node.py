"""At factor 1, our clients give up a hung node early, but not one behind a slow link."""

import contextlib
import socket
import socketserver
import sys
import threading
import time

import pytest
from cluster import LONGEST_LEASE, all_see, start_together
from faultload import owners
from harness import ROOT, pattern, wait_for
from history import replicas
from writes import is_steady

sys.path.append(f"{ROOT}/python")

import ocache


class Link(socketserver.ThreadingTCPServer):
    """A relay to a node. It can slow down or hold the connections that carry b"slow" or b"hang"."""

    daemon_threads, request_queue_size = True, 64

    def __init__(self, node):
        super().__init__(("127.0.0.1", 0), None)
        self.node, self.released, self.held = node, threading.Event(), 0
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def close(self):
        self.released.set()
        self.shutdown()
        self.server_close()

    def finish_request(self, client, _):
        address = self.node.host, self.node.port
        with contextlib.suppress(OSError), socket.create_connection(address) as node:
            threading.Thread(target=self._copy, args=[node, client], daemon=True).start()
            self._copy(client, node)

    def _copy(self, source, target):
        pause_s = 0
        with contextlib.suppress(OSError):
            while data := source.recv(1024):
                if b"/slow" in data:
                    pause_s = 0.2
                if b"/hang" in data:
                    self.held += 1
                    if self.held == 1:
                        self.released.wait()
                time.sleep(pause_s)
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def behind_link(tmp_path, kind, *flags):
    """A client, the link to one of two nodes, and a key of that node."""
    with contextlib.ExitStack() as stack:
        near, far = nodes = replicas(tmp_path, 2, *LONGEST_LEASE, *flags)
        link = stack.enter_context(contextlib.closing(Link(far)))
        far.args += ["-advertise-addr", f"127.0.0.1:{link.server_address[1]}"]
        for node in nodes:
            stack.callback(node.close)
        start_together(nodes)
        all_see(nodes, active=2)
        if not flags:
            wait_for(lambda: all(is_steady(n, 2) for n in nodes), 90, "both nodes to be ready")
        keys = owners(near.topology(), [f"{i}/{kind}" for i in range(100)])
        client = stack.enter_context(ocache.Client(f"{near.host}:{near.port}", timeout=30))
        yield client, link, next(key for key, owner in keys.items() if owner == far.node_id)


def test_a_read_goes_to_another_node(tmp_path):
    with behind_link(tmp_path, "hang") as (client, link, key):
        assert client.get(key) is None  # The long wait would pass the client's timeout.
        assert link.held == 2


def test_a_write_that_may_have_arrived_is_not_sent_again(tmp_path):
    with behind_link(tmp_path, "hang") as (client, link, key):
        with pytest.raises(ocache.Unavailable, match="PING within 3000 ms"):
            client.put(key, b"value")
        assert link.held == 1


def test_without_replication_the_client_keeps_waiting(tmp_path):
    with behind_link(tmp_path, "hang", "-rejoin", "keep") as (client, link, key):
        threading.Timer(7, link.released.set).start()
        client.put(key, b"value")
        assert link.held == 1


def test_a_slow_upload_is_not_cut(tmp_path):
    with behind_link(tmp_path, "slow") as (client, link, key), link.node.client() as direct:
        client.put(key, pattern(40_000))  # It takes 8 s.
        assert direct.get(key) == pattern(40_000)
