"""A manager's HTTP port, and printing what comes from it."""

from __future__ import annotations

import argparse
import base64
import contextlib
import http.client
import json
import os
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit

from .._client.cache import Cache, connect
from .._client.errors import UnavailableError

DEFAULT_ADDRESS = "127.0.0.1:9091"
_DEFAULT_ADDRESS_ADVICE = (
    "; start one and wait until it logs 'listening', or give its address with --manager. One from "
    "`orbitkv run` logs to /tmp/orbitkv-manager-UID.log"
)
_REPLY_BYTES = 16 << 20


class Failure(Exception):
    """A problem that the user can act on."""


class Metrics:
    def __init__(self, text: str) -> None:
        self._samples = re.findall(r'^orbitkv_(\w+)(?:\{\w+="([^"]*)".*\})? (\S+)$', text, re.M)

    def by_label(self, name: str) -> dict[str, int]:
        """The series of `orbitkv_<name>`, by the value of their first label."""
        return {label: int(float(value)) for each, label, value in self._samples if each == name}

    def ratios(self, name: str) -> dict[str, float]:
        return {label: float(value) for each, label, value in self._samples if each == name}

    def total(self, name: str) -> int:
        return sum(self.by_label(name).values())


def _read_text(path: str, what: str) -> str:
    try:
        with open(os.path.expanduser(path), "rb") as file:
            data = file.read(_REPLY_BYTES)
    except OSError as error:
        raise Failure(f"cannot read the {what} {path!r}: {error.strerror}") from None
    wide = data.startswith((b"\xff\xfe", b"\xfe\xff"))
    text = data.decode("utf-16" if wide else "utf-8", errors="replace")
    return re.sub("[\ufeff\u200b]", "", text)


def _read_token(path: str) -> str:
    """The first token of a file in the manager's format."""
    lines = (line.strip() for line in _read_text(path, "token file").splitlines())
    token = next((line.split()[0] for line in lines if line and line[0] != "#"), "")
    if not re.fullmatch("[!-~]+", token):
        raise Failure(f"the token file {path!r} does not start with a valid token")
    return token


def _trust(path: str) -> ssl.SSLContext:
    text = _read_text(path, "CA file")
    blocks = re.findall("-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", text, re.S)
    try:
        if not blocks:
            raise ValueError
        context = ssl.create_default_context(cadata=b"".join(map(base64.b64decode, blocks)))
    except (ValueError, ssl.SSLError):
        raise Failure(f"the CA file {path!r} holds no usable PEM certificate") from None
    # As the manager does: any certificate in the file is trusted, with or without key identifiers.
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


@dataclass(frozen=True)
class Manager:
    address: str
    timeout_s: float = 10
    token: str | None = field(default=None, repr=False)
    tls: ssl.SSLContext | None = None

    @classmethod
    def of(cls, args: argparse.Namespace, timeout_s: float = 10) -> Manager:
        """The one that the command line names."""
        tls = _trust(args.ca) if args.ca else None
        if tls is None and args.manager.lower().startswith("https://"):
            tls = ssl.create_default_context()
        token = _read_token(args.token_file) if args.token_file else None
        return cls(args.manager, timeout_s, token, tls)

    def at(self, address: str, timeout_s: float) -> Manager:
        """Another one with the same credentials."""
        return replace(self, address=address, timeout_s=timeout_s)

    def peer(self, member: dict[str, Any]) -> Manager:
        """A member that its status lists."""
        host = member["endpoint"].rpartition(":")[0]
        return self.at(f"{host}:{member['http_port']}", timeout_s=3)

    def _connection(self) -> http.client.HTTPConnection:
        scheme = "https" if self.tls else "http"
        url = urlsplit(self.address if "://" in self.address else f"{scheme}://{self.address}")
        if url.scheme != scheme:
            raise ValueError("--ca needs https://" if self.tls else "use http:// or https://")
        host = "127.0.0.1" if url.hostname in (None, "0.0.0.0") else str(url.hostname)
        port = url.port or 9091
        if self.tls:
            return http.client.HTTPSConnection(host, port, timeout=self.timeout_s, context=self.tls)
        return http.client.HTTPConnection(host, port, timeout=self.timeout_s)

    def request(self, method: str, path: str) -> tuple[int, str]:
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        try:
            with contextlib.closing(self._connection()) as connection:
                connection.request(method, path, headers=headers)
                reply = connection.getresponse()
                text = reply.read(_REPLY_BYTES).decode(errors="replace")
        except (OSError, ValueError, http.client.HTTPException) as error:
            cause = getattr(error, "strerror", None) or error
            advice = _DEFAULT_ADDRESS_ADVICE if self.address == DEFAULT_ADDRESS else ""
            raise Failure(
                f"cannot reach a manager's HTTP port at {self.address}: {cause}{advice}"
            ) from None
        if reply.status == 401:
            why = "refused the token" if self.token else "needs a token (--token-file)"
            raise Failure(f"{self.address} {why}")
        if reply.status == 403 and text.startswith(("this token", "this host name")):
            raise Failure(f"{self.address}: {text.strip()}")
        if reply.status == 400 and "speaks TLS" in text:
            raise Failure(f"{self.address} speaks TLS: pass --ca, or an https:// address")
        return reply.status, text

    def call(self, method: str, path: str, accept: Sequence[int] = (200,)) -> dict[str, Any]:
        status, text = self.request(method, path)
        try:
            body = json.loads(text)
        except ValueError:
            body = None
        if not isinstance(body, dict) or (status not in accept and "error" not in body):
            raise Failure(f"{self.address} is not the HTTP port of a KV cache manager")
        if status not in accept:
            raise Failure(f"{self.address}: {body['error']}")
        return body

    def status(self) -> dict[str, Any]:
        status = self.call("GET", "/status")
        if not {"version", "problem", "socket", "ssd", "cluster"} <= status.keys():
            raise Failure(f"{self.address} is not the HTTP port of a KV cache manager")
        return status

    def metrics(self) -> Metrics:
        status, text = self.request("GET", "/metrics")
        if status != 200:
            raise Failure(f"{self.address} serves no metrics (see --enable-prometheus)")
        return Metrics(text)

    def connect_as_engine(self, socket_path: str | None, instance: str) -> Cache:
        """Managers on different hosts have equal socket paths, so it checks who has answered."""
        name = f"{instance} {os.urandom(8).hex()}"
        try:
            cache = connect(socket_path, instance=name, timeout=10)
        except UnavailableError as error:
            raise Failure(str(error)) from None
        if name not in (each["id"] for each in self.call("GET", "/instances")["instances"]):
            cache.close()
            socket = f"the socket {socket_path}" if socket_path else "the default socket"
            raise Failure(f"{socket} belongs to another manager")
        return cache

    def connect(self, socket_path: str | None, instance: str) -> Cache:
        """Without a path, it takes the manager's word for it."""
        path = socket_path or self.status()["socket"]
        try:
            return self.connect_as_engine(path, instance)
        except Failure as failure:
            raise Failure(
                f"{failure}; run this command on the host of {self.address}, or name its socket "
                "with --socket"
            ) from None


def shards_by_node(cluster: dict[str, Any]) -> dict[str, list[int]]:
    """The catalog nodes that have shards."""
    nodes = cluster["placement"]["current"]["nodes"] if "placement" in cluster else []
    return {node["node_id"]: node["shards"] for node in nodes if node["shards"]}


def add_socket_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--socket", metavar="PATH", help="the engine socket, if its path differs here"
    )


def printable(value: object) -> str:
    """Escapes what a terminal would interpret."""
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in str(value))


def name_list(nodes: list[str], shown: int = 5) -> str:
    if len(nodes) > shown:
        return f"{', '.join(sorted(nodes)[:shown])} and {len(nodes) - shown} more"
    return ", ".join(sorted(nodes))


def size(nbytes: float) -> str:
    for unit in ("B", "KiB", "MiB", "GiB"):
        if nbytes < 1024:
            return f"{nbytes:.{0 if unit == 'B' else 1}f} {unit}"
        nbytes /= 1024
    return f"{nbytes:.1f} TiB"


def percent(part: float, whole: float) -> str:
    return f"{100 * part / whole:.1f} %" if whole else "-"


def print_table(rows: Sequence[Sequence[object]]) -> None:
    """A row may be shorter than the first; its last cell then runs on."""
    cells = [[printable(cell) for cell in row] for row in rows]
    widths = [
        max((len(row[i]) for row in cells if i < len(row) - 1), default=0)
        for i in range(len(cells[0]))
    ]
    for row in cells:
        print("  ".join(cell.ljust(widths[i]) for i, cell in enumerate(row)).rstrip())
