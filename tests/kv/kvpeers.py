"""For tests of peers: a requester that speaks the protocol itself, and waits that they share."""

import functools
import hashlib
import importlib.util
import json
import os
import socket
import ssl
import struct
import subprocess
import tempfile
import time
import uuid
from pathlib import Path
from urllib.parse import unquote

import grpc
import h2.connection
import h2.events
from kvharness import ROOT, hashes, payload, wait_for

KIB, MIB = 1 << 10, 1 << 20
Code = grpc.StatusCode
PEER_VERSION = 3
TRANSPORTS = ("tcp", "shm", "mooncake")

LONG_LEASE = "--membership-ttl-secs=600"
NO_STALLS = "--peer-stall-ms=30000"
NO_RETRIES = "--peer-retry-ms=30000"
# For tests of hits. A process that a busy machine pauses for some seconds then causes no miss,
# repeats no call, and moves no Mooncake read to TCP.
PATIENT = (NO_STALLS, NO_RETRIES, LONG_LEASE)
NO_PROGRESS_LIMIT = "--peer-progress-timeout-ms=600000"
# Only the stall time can end a wait for a peer before the test's own deadline.
ONLY_STALLS = ("--peer-retry-ms=600000", NO_PROGRESS_LIMIT)


@functools.cache
def messages():
    protoc = importlib.import_module("grpc_tools.protoc")
    with tempfile.TemporaryDirectory() as out:
        flags = [f"-I{ROOT}/src/proto", f"--python_out={out}"]
        assert protoc.main(["protoc", *flags, "orbitkv_transfer.proto"]) == 0
        path = Path(out, "orbitkv_transfer_pb2.py")
        spec = importlib.util.spec_from_file_location("transfer", path)
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
    return module


def connect(port, tls=None):
    stream = socket.create_connection(("127.0.0.1", port), 60)
    return tls.wrap_socket(stream) if tls else stream


def unary_call(port, path, data, tls=None, texts=None):
    """The reply or a status code, whose message is added to `texts`.

    grpcio would connect from a thread outside our namespace.
    """
    connection, body = h2.connection.H2Connection(), b""
    target = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "peer")]
    connection.initiate_connection()
    connection.send_headers(1, [*target, ("content-type", "application/grpc"), ("te", "trailers")])
    data = struct.pack(">BI", 0, len(data)) + data
    # Of a message beyond the first window, the header is enough for a refusal.
    connection.send_data(1, data[:16384], end_stream=len(data) <= 16384)
    with connect(port, tls) as stream:
        while True:
            stream.sendall(connection.data_to_send())
            received = stream.recv(MIB)
            assert received, "the source closed the connection"
            for event in connection.receive_data(received):
                if isinstance(event, h2.events.DataReceived):
                    body += event.data
                elif status := dict(getattr(event, "headers", ())).get(b"grpc-status"):
                    code = next(code for code in Code if code.value[0] == int(status))
                    if texts is not None:
                        texts.append(unquote(dict(event.headers).get(b"grpc-message", b"")))
                    return body[5:] if code == Code.OK else code


def registration(etcd, node):
    key = f"/orbitkv/v1/orbitkv/members/{node}"
    return etcd.entries(key)[key]


def incarnation(etcd, node):
    return uuid.UUID(json.loads(registration(etcd, node)["value"])["owner"]["incarnation"]).bytes


class Key:
    """A TLS key like the one that a manager makes at startup."""

    def __init__(self, directory):
        path = Path(directory, f"{uuid.uuid4().hex}.pem")
        kind = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        self._openssl("req", "-x509", *kind, "-subj", "/CN=peer", "-keyout", path, "-out", path)
        public = self._openssl("pkey", "-in", path, "-pubout", "-outform", "DER")
        self.digest = hashlib.sha256(public).hexdigest()
        self.client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.client.check_hostname, self.client.verify_mode = False, ssl.CERT_NONE
        self.server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        for context in self.client, self.server:
            context.load_cert_chain(path)
            context.set_alpn_protocols(["h2"])

    @staticmethod
    def _openssl(*words):
        return subprocess.run(["openssl", *words], capture_output=True, check=True).stdout


def register(kv, etcd, node, key, port=None):
    """Makes the holder of `key` a member, and returns its incarnation. Nothing answers its port."""
    chosen = uuid.uuid4()
    owner = {"endpoint": f"127.0.0.1:{port or kv.reserve_port()}", "incarnation": chosen.hex}
    record = {"version": PEER_VERSION, "node_id": node, "epoch": 1, "owner": owner}
    value = json.dumps({**record, "key_sha256": key.digest}).encode()
    lease = etcd.call("lease/grant", TTL=600)["ID"]
    etcd.call(
        "kv/put", key=f"/orbitkv/v1/orbitkv/members/{node}".encode(), value=value, lease=lease
    )
    return chosen.bytes


def digest(identity, block_bytes, tenant=b"default"):
    sizes = struct.pack("<Q", len(identity)), struct.pack("<Q", block_bytes)
    return hashlib.sha256(b"orbitkv namespace 1\0%s\0" % tenant + identity.join(sizes)).digest()


def read_request(token, first, count, version=1, stripe=(0, 0), ack_ms=0):
    fields = (token, first, count, *stripe, ack_ms)
    return struct.pack("<4sIQ16sIIQQI4x", b"OKVR", version, 1 << 63, *fields)


class Requester:
    """Talks to `source` as a member of its own, or with a certificate as the member "b"."""

    def __init__(self, kv, etcd, source, tls=None):
        self.pb, self.source, self.tls = messages(), source, tls
        self.key = None if tls else Key(kv.directory)
        self.node_id = "b" if tls else f"requester-{self.key.digest[:8]}"
        own = incarnation(etcd, "b") if tls else register(kv, etcd, self.node_id, self.key)
        self.transport = TRANSPORTS.index(kv.transport or "tcp")
        self.proposal = {"mooncake": self.pb.MOONCAKE_TCP}
        if kv.transport == "shm":
            self.proposal["shm_socket"] = uuid.uuid4().bytes
            listener = kv.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
            listener.settimeout(60)
            listener.bind(f"\0orbitkv-{self.proposal['shm_socket'].hex()}")
            listener.listen()
        self.names = {"source": incarnation(etcd, "a"), "requester": own}
        self.window = wait_for(self.try_open, "the source to see the requester")
        if kv.transport == "shm":
            self.link = kv.enter_context(listener.accept()[0])
            _, (self.pool_fd,), *_ = socket.recv_fds(self.link, KIB, 1)
            kv.callback(os.close, self.pool_fd)

    def call(self, method, **fields):
        request = getattr(self.pb, f"{method}Request")(**{"version": PEER_VERSION, **fields})
        reply = self.raw(method, request.SerializeToString() + b"\xf8\x7f\x01")  # An unknown field.
        return (
            reply
            if isinstance(reply, Code)
            else getattr(self.pb, f"{method}Reply").FromString(reply)
        )

    def raw(self, method, data):
        path = f"/orbitkv.v1.Transfer/{method}"
        return unary_call(self.source.grpc_port, path, data, self.tls or self.key.client)

    def try_open(self):
        reply = self.call("OpenTransferWindow", **self.names, **self.proposal)
        return None if isinstance(reply, Code) else reply

    def ticket(self, slot, generation):
        return self.pb.Ticket(window=self.window.window, slot=slot, generation=generation)

    def authorize(self, ticket, keys, block_bytes, first_sequence=1, **changes):
        fields = {
            "ticket": ticket,
            "transport": self.transport,
            "namespace_digest": digest(b"model", block_bytes),
            "hash_lengths": bytes(map(len, keys)),
            "hashes": b"".join(keys),
            "sequences": range(first_sequence, first_sequence + len(keys)),
        }
        return self.call("AuthorizeTransfer", **{**self.names, **fields, **changes})

    def close(self, ticket):
        reply = self.call("CloseTransfer", ticket=ticket)
        return reply if isinstance(reply, Code) else reply.released_blocks

    def lane(self, token, first, count, version=1, **fields):
        lane = connect(self.window.tcp_port, self.tls)
        lane.sendall(read_request(token, first, count, version, **fields))
        return lane

    def read(self, token, first, count, nbytes, version=1, **fields):
        """Up to `nbytes`; less if the source resets the connection."""
        data = bytearray()
        with self.lane(token, first, count, version, **fields) as lane:
            try:
                while len(data) < nbytes and (more := lane.recv(MIB)):
                    data += more
            except ConnectionResetError:
                pass
        return bytes(data)


def restored(blocks, keys):
    out = bytearray(len(keys) * blocks.block_bytes)
    return bytes(out[: blocks.restore(keys, out) * blocks.block_bytes])


def wait_members(*managers):
    """Waits until each is ready and sees the current registration of all the others."""

    def seen_by(manager):
        members = json.loads(manager.get("/status")[1])["cluster"]["members"]
        return {(member["node_id"], member["epoch"]) for member in members}

    def agree():
        current = {(m.node_id, m.metric("orbitkv_membership_epoch")) for m in managers}
        return all(m.is_ready() and current <= seen_by(m) for m in managers)

    wait_for(agree, "the members to see each other")


def join(kv, etcd, node_ids, catalog_nodes, *flags, **options):
    """Starts members, and returns them once they see each other."""
    managers = [kv.member(etcd, node, catalog_nodes, *flags, **options) for node in node_ids]
    wait_members(*managers)
    return managers


def wait_readable(source, requester, transport=None):
    """Waits until the requester trusts the source, and reads from it through `transport`.

    Each probe leaves a block of 64 KiB in both pools, and counts as a fetch.
    """

    def probe():
        return requester.post(f"/cache/probe?node={source.node_id}")[0] == 200

    def probe_uses_transport():
        before = moved(requester, transport)
        if probe() and moved(requester, transport) > before:
            return True
        time.sleep(0.2)  # A fallback to TCP lasts 5 s, in which probes must not fill the pools.
        return False

    wait_for(probe_uses_transport if transport else probe, f"a probe of {source.node_id}")


def assert_readable(source, requester, keys, data):
    """Restores once, for a requester that keeps a short time limit because the test needs it.

    The test must have called control_clock().
    """
    blocks = requester.connect().namespace("model", len(data) // len(keys))
    wait_readable(source, requester)
    with requester.clock.slowed():
        assert restored(blocks, keys) == data


def empty_pool(manager):
    """A block cannot be evicted until the peer that read it has released it."""

    def emptied():
        manager.post("/cache/memory/cleanup")
        return manager.metric("orbitkv_cache_resident_blocks") == 0

    wait_for(emptied, "the pool to be empty")


def count_remote_hits(manager, blocks, keys, count):
    """Restores `count` blocks, which must be the manager's first remote hits."""
    assert len(restored(blocks, keys)) == count * blocks.block_bytes
    assert manager.metric("orbitkv_cache_tier_block_requests_total", tier="remote") == count


def wait_idle(*managers):
    gauges = ("pool_pinned_bytes", "inflight_bytes", "transfer_reserved_bytes")
    gauges += ("transport_reads_overdue",)
    for manager in managers:
        for gauge in (*gauges, "transfer_lock_active", "transfer_completion_outstanding"):
            manager.wait_metric(f"orbitkv_{gauge}", 0)


def moved(manager, transport):
    return manager.metric("orbitkv_transport_read_bytes_total", transport=transport)


def assert_moved(manager, transport, nbytes):
    assert sum(moved(manager, any_one) for any_one in TRANSPORTS) == nbytes
    assert moved(manager, transport) == nbytes


def new_chain(source, count=4, block_bytes=KIB):
    """Saves blocks that no manager has yet. Returns their keys and their data."""
    seed = uuid.uuid4().int
    keys, data = hashes(count, seed), payload(count * block_bytes, seed)
    with source.connect() as client:
        assert client.namespace("model", block_bytes).save(keys, data) == count
    source.sync()
    return keys, data


def read_new_chain(source, requester, count=4, block_bytes=KIB):
    keys, data = new_chain(source, count, block_bytes)
    assert restored(requester.connect().namespace("model", block_bytes), keys) == data


def read_through(transport, source, requester, count=4, block_bytes=KIB):
    """One restore must bring a whole new chain through this transport."""
    wait_members(source, requester)
    before = moved(requester, transport)
    read_new_chain(source, requester, count, block_bytes)
    assert moved(requester, transport) - before >= count * block_bytes


def leave_holding(transport, source, requester):
    """Stops the requester between a grant and its read. Returns the chain's keys and data."""
    blocks = requester.connect().namespace("model", KIB)

    def granted():
        return source.metric("orbitkv_transport_granted_bytes_total", transport=transport)

    def attempt():
        wait_readable(source, requester, transport)
        requester.wait_metric("orbitkv_transfer_completion_outstanding", 0)
        keys, data = new_chain(source)
        wait_for(lambda: blocks.lookup(keys) == len(keys), "the catalog to list the blocks")
        holds, before = source.metric("orbitkv_transfer_lock_active"), granted()
        source.pause()
        assert restored(blocks, keys) == b""
        requester.pause()
        source.resume()
        source.get("/health")  # By now it has read the authorization, if that was sent.
        if granted() > before and source.metric("orbitkv_transfer_lock_active") > holds:
            return keys, data
        requester.resume()
        return None

    return wait_for(attempt, "a grant that the requester has not used")
