"""A router's end of the KV events."""

import re
import struct
from socket import create_connection

import msgpack
import zmq
from kvharness import DEADLINE_S

ON = ["--kv-events-addr=127.0.0.1:0", "--kv-events-replay-addr=tcp://127.0.0.1:0"]
GREETING = b"\xff" + bytes(8) + b"\x7f" + b"\3\1NULL".ljust(54, b"\0")


def port_of(manager, name):
    return int(re.search(rf"{name}=(\d+)", manager.ports_file.read_text())[1])


def open_socket(kv, kind, **options):
    """Its I/O thread starts here, and so in this thread's network namespace."""
    socket = kv.enter_context(kv.enter_context(zmq.Context()).socket(kind))
    for name, value in {"linger": 0, "rcvtimeo": DEADLINE_S * 1000, **options}.items():
        setattr(socket, name, value)
    return socket


def short(block_hash):
    return int.from_bytes(block_hash[-8:], "big")


def chains(events):
    """{hash: (parent, tokens)}, however the blocks were divided into events."""
    found = {}
    for event in (e for e in events if e["type"] == "BlockStored"):
        parent, size = event["parent_block_hash"], event["block_size"]
        assert len(event["token_ids"]) == size * len(event["block_hashes"])
        for i, block in enumerate(event["block_hashes"]):
            assert block not in found, "llm-d needs as many removals as announcements"
            found[block] = (parent, event["token_ids"][i * size : (i + 1) * size])
            parent = block if size else None
    return found


def replay(socket, first):
    socket.send_multipart([b"", first.to_bytes(8, "big")])
    messages = []
    while (message := socket.recv_multipart()) != [b"", b"", b"\xff" * 8, b""]:
        messages.append(message[1:])
    return messages


def frame(body, flags=0):
    return struct.pack(">BQ", flags | 2, len(body)) + body


def raw_router(kv, manager, port):
    """A connection that has finished ZeroMQ's handshake."""
    kind = b"SUB" if port == "events" else b"DEALER"
    stream = kv.enter_context(create_connection(("127.0.0.1", port_of(manager, port)), DEADLINE_S))
    stream.sendall(
        GREETING + frame(b"\5READY\13Socket-Type" + struct.pack(">I", len(kind)) + kind, 4)
    )
    received = b""
    while b"Socket-Type" not in received:
        more = stream.recv(1024)
        assert more, "the manager closed the connection"
        received += more
    return stream


class Subscriber:
    def __init__(self, kv, manager=None, topic="", **options):
        self.socket, self.messages = open_socket(kv, zmq.SUB, **options), []
        self.socket.subscribe(topic)
        if manager:
            self.socket.connect(f"tcp://127.0.0.1:{port_of(manager, 'events')}")

    def events(self, topic):
        return [
            event
            for name, _, payload in self.messages
            if name == topic.encode()
            for event in msgpack.unpackb(payload)[1]
        ]

    def blocks(self, topic, kind):
        return [h for e in self.events(topic) if e["type"] == kind for h in e["block_hashes"]]

    def until(self, condition):
        while not condition():
            self.messages.append(self.socket.recv_multipart())
            while self.socket.poll(0):
                self.messages.append(self.socket.recv_multipart())
