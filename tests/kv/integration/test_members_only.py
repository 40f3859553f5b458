"""With no flags, only the members in etcd take part in the calls between managers."""

import contextlib
import json
import socket
import ssl
import threading

import pytest
from kvharness import DEADLINE_S, ROOT, request, wait_for
from kvpeers import (
    KIB,
    LONG_LEASE,
    PATIENT,
    PEER_VERSION,
    Code,
    Key,
    Requester,
    connect,
    empty_pool,
    incarnation,
    join,
    new_chain,
    read_through,
    register,
    registration,
    restored,
    unary_call,
)

# The field in which each request names its sender.
SENDER_FIELDS = {
    "Catalog/SyncInventory": 4,
    "Catalog/LocateBlocks": 4,
    "Catalog/Heartbeat": 1,
    "Ceiling/ReportDemand": 1,
    "Ceiling/FindEvicted": 1,
    "Diagnosis/StoreProbe": 2,
    "Drops/ExchangeEpochs": 2,
    "Pooling/Offer": 2,
    "Retentions/Notify": 1,
    "Retentions/FindHandoff": 1,
    "Transfer/OpenTransferWindow": 4,
    "Transfer/AuthorizeTransfer": 4,
}


def test_every_call_between_managers_is_tested_here():
    calls = set()
    for path in (ROOT / "src/proto").glob("orbitkv_*.proto"):
        for words in map(str.split, path.read_text().replace("(", " ").splitlines()):
            if words[:1] == ["service"]:
                service = words[1]
            elif words[:1] == ["rpc"]:
                calls.add(f"{service}/{words[1]}")
    assert calls == {*SENDER_FIELDS, "Transfer/CloseTransfer"}


def test_a_non_member_is_refused_in_every_call(kv):
    etcd = kv.etcd()
    a, b = join(kv, etcd, "ab", "a", *PATIENT, "--transport=tcp")
    stranger = Key(kv.directory)
    claims = {
        b"": Code.FAILED_PRECONDITION,
        bytes(range(16)): Code.FAILED_PRECONDITION,
        incarnation(etcd, "a"): Code.PERMISSION_DENIED,
        incarnation(etcd, "b"): Code.PERMISSION_DENIED,
    }
    for method, field in SENDER_FIELDS.items():
        for claim, refusal in claims.items():
            message = bytes([field << 3 | 2, len(claim)]) + claim
            reply = unary_call(a.grpc_port, f"/orbitkv.v1.{method}", message, stranger.client)
            assert reply == refusal, method
    assert a.metric("orbitkv_pool_used_bytes") == 0

    anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anonymous.check_hostname, anonymous.verify_mode = False, ssl.CERT_NONE
    with pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"):
        connect(a.grpc_port, anonymous).recv(1)
    assert request(a.host, a.grpc_port, "GET", "/")[0] == 400
    read_through("tcp", a, b)


def test_a_ticket_is_useless_to_a_stranger_and_to_another_member(kv, tmp_path):
    kv.use("tcp")
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "a", *PATIENT, f"--ssd-cache-path={tmp_path}/ssd")
    keys, data = new_chain(a)
    peer, other = Requester(kv, etcd, a), Requester(kv, etcd, a)
    own, ticket = peer.key, peer.ticket(0, 1)
    token = peer.authorize(ticket, keys, KIB).token
    for peer.key in Key(kv.directory), other.key:
        assert peer.close(ticket) == Code.PERMISSION_DENIED
        assert peer.authorize(peer.ticket(1, 1), keys, KIB) == Code.PERMISSION_DENIED
    peer.key = own
    assert peer.read(bytes(range(16)), 0, 4, len(data)) == b""
    assert peer.read(token, 0, 4, len(data)) == data
    assert peer.close(ticket) == 4

    # Nor can a stranger make the source read its SSD.
    a.wait_metric("orbitkv_ssd_resident_blocks", 4)
    empty_pool(a)
    peer.key = Key(kv.directory)
    assert peer.authorize(peer.ticket(1, 1), keys, KIB) == Code.PERMISSION_DENIED
    assert a.metric("orbitkv_ssd_prefetch_bytes_total") == 0
    assert (
        peer.close(peer.pb.Ticket(window=bytes(range(16)), generation=1)) == Code.PERMISSION_DENIED
    )


def test_a_member_that_leaves_etcd_is_refused_but_may_close(kv):
    kv.use("tcp")
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "a", *PATIENT)
    keys, _ = new_chain(a)
    peer = Requester(kv, etcd, a)
    assert peer.authorize(peer.ticket(0, 1), keys, KIB).blocks == 4
    etcd.call("lease/revoke", ID=registration(etcd, peer.node_id)["lease"])
    a.wait_metric("orbitkv_membership_members", 1)
    assert peer.authorize(peer.ticket(1, 1), keys, KIB) == Code.FAILED_PRECONDITION
    assert peer.close(peer.ticket(0, 1)) == 4


class Impostor:
    """Listens on a port, and keeps what it is told after a TLS handshake."""

    def __init__(self, kv, port, key):
        self.attempts, self.heard, self._key = 0, b"", key
        self._listener = socket.create_server(("127.0.0.1", port))
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()
        kv.callback(self._stop)

    def _serve(self):
        with contextlib.suppress(OSError):
            while True:
                stream = self._listener.accept()[0]
                stream.settimeout(DEADLINE_S)
                with contextlib.suppress(OSError), stream:
                    if not stream.recv(1, socket.MSG_PEEK):
                        continue  # A ping.
                    try:
                        with self._key.server.wrap_socket(stream, server_side=True) as secured:
                            self.heard += secured.recv(KIB)
                    finally:
                        self.attempts += 1

    def _stop(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._listener.close()


def test_nobody_can_answer_from_a_crashed_members_address(kv):
    etcd, port, key = kv.etcd(), kv.reserve_port(), Key(kv.directory)
    b = kv.member(etcd, "b", "b", LONG_LEASE)
    a = kv.member(etcd, "a", "b", LONG_LEASE, f"--addr=127.0.0.1:{port}")
    keys, _ = new_chain(a)
    blocks = b.connect().namespace("model", KIB)
    assert blocks.lookup(keys) == 4
    a.kill()
    impostor = Impostor(kv, port, key)
    wait_for(lambda: b.post("/cache/probe?node=a")[0] == 502 and impostor.attempts, "a call")
    assert restored(blocks, keys) == b"" == impostor.heard
    wait_for(lambda: "does not have the expected key" in b.log(), "the warning")

    # The control: the same server is called once etcd has its key.
    register(kv, etcd, "c", key, port)
    wait_for(lambda: impostor.heard.startswith(b"PRI * HTTP/2.0"), "a call to the new member")


def test_the_record_has_a_new_key_at_each_start(kv):
    etcd = kv.etcd()
    a, keys = kv.member(etcd, "a", "a"), set()
    for _ in range(2):
        record = json.loads(registration(etcd, "a")["value"])
        assert record["version"] == PEER_VERSION
        keys.add(record["key_sha256"])
        assert a.stop() == 0
        a.start()
    assert len(keys) == 2
