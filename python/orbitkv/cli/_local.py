"""Finds the manager of this host or container through its engine socket, and asks it questions."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from .._client.cache import DEFAULT_SOCKET

SOCKET_VARIABLE = "ORBITKV_BOOTSTRAP_SOCKET"
_DEFAULT_FOLDER, _DEFAULT_NAME = os.path.split(DEFAULT_SOCKET)
# For the files of `orbitkv run`. All of a host's commands must agree on it, and TMPDIR often
# differs between them, so it is the second choice.
FOLDER = _DEFAULT_FOLDER
if not os.access(FOLDER, os.W_OK) and os.path.isabs(os.environ.get("TMPDIR", "")):
    FOLDER = os.environ["TMPDIR"]
# For a user who cannot have the default path.
OWN_SOCKET = os.path.join(FOLDER, _DEFAULT_NAME.replace(".sock", f"-uid{os.geteuid()}.sock"))
IMAGE_SOCKET = "/run/orbitkv/manager.sock"
_TIMEOUT_S = 3
# From src/proto/orbitkv_channel.proto: a Control with an empty Describe, and fields of Welcome.
_DESCRIBE = b"\x32\x00"
_CODE, _DESCRIPTION = 3, 8
_INVALID_ARGUMENT = 3
_PACKET_BYTES = 64 << 10


@dataclass
class Local:
    """A manager that answers. `facts` is empty if it is of 0.8.0 or older, or refuses us."""

    socket: str
    pid: int  # 0 if it is in another container
    uid: int
    accepts_us: bool
    facts: dict[str, Any] = field(default_factory=dict)

    @property
    def http_address(self) -> str | None:
        """A token may be sent there, so a stranger's word for it does not count."""
        trusted = {"0", str(os.geteuid()), os.environ.get("ORBITKV_MANAGER_UID")}
        if str(self.uid) not in trusted or not self.facts.get("http_addr"):
            return None
        host = self.facts["http_addr"].rpartition(":")[0]
        host = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "[::]": "[::1]"}.get(host, host)
        return f"{host}:{self.facts['http_port']}"


def is_tmp_read_only() -> bool:
    """And TMPDIR takes its place."""
    return FOLDER != _DEFAULT_FOLDER


def peer_of(link: socket.socket) -> tuple[int, int]:
    """Its process id and its user."""
    pid, uid, _ = struct.unpack("iII", link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return pid, uid


def _varint(data: Iterator[int]) -> int:
    value = 0
    for position, byte in enumerate(data):
        value |= (byte & 127) << 7 * position
        if byte < 128:
            return value
    raise EOFError


def _fields(packet: bytes) -> dict[int, int | bytes]:
    """Of a protobuf message that has only integers and strings."""
    data, fields = iter(packet), dict[int, "int | bytes"]()
    with contextlib.suppress(EOFError):
        while True:
            tag, value = _varint(data), _varint(data)
            if tag & 7 == 0:
                fields[tag >> 3] = value
            else:
                fields[tag >> 3] = bytes(byte for _, byte in zip(range(value), data, strict=False))
    return fields


def ask(path: str) -> Local | None:
    """None if no manager answers there."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
            link.settimeout(_TIMEOUT_S)
            link.connect(path)
            with contextlib.suppress(ConnectionError):  # A refusal does not wait for the question.
                link.send(_DESCRIBE)
            try:
                reply = _fields(link.recv(_PACKET_BYTES))
            except ConnectionResetError:  # It comes once, before that refusal.
                reply = _fields(link.recv(_PACKET_BYTES))
            text = reply.get(_DESCRIPTION)
            facts = json.loads(text) if isinstance(text, bytes) else {}
            if not reply or not isinstance(facts, dict):
                return None
            accepts_us = reply.get(_CODE, 0) in (0, _INVALID_ARGUMENT)
            return Local(path, *peer_of(link), accepts_us, facts)
    except (OSError, ValueError):
        return None


def sockets(named: str | None = None) -> list[str]:
    """Where an engine of this environment may find its manager, in order."""
    if named := named or os.environ.get(SOCKET_VARIABLE):
        return [named]
    return [OWN_SOCKET, DEFAULT_SOCKET, IMAGE_SOCKET]


def find(named: str | None = None) -> Local | None:
    return next(filter(None, map(ask, sockets(named))), None)


def is_taken(path: str) -> bool:
    """Whether a process may be listening there, even if it does not answer."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
        link.setblocking(False)
        return link.connect_ex(path) in (0, errno.EAGAIN, errno.EACCES)
