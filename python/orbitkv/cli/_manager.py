"""A manager's HTTP port, and printing what comes from it."""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import re
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from .._client import Cache, connect

DEFAULT_ADDRESS = "127.0.0.1:9091"
_REPLY_BYTES = 16 << 20


class Failure(Exception):
    """A problem that the user can act on."""


class Metrics:
    def __init__(self, text: str) -> None:
        self._samples = re.findall(r'^orbitkv_(\w+)(?:\{\w+="([^"]*)".*\})? (\S+)$', text, re.M)

    def by_label(self, name: str) -> dict[str, int]:
        """The series of `orbitkv_<name>`, by the value of their first label."""
        return {label: int(float(value)) for each, label, value in self._samples if each == name}

    def total(self, name: str) -> int:
        return sum(self.by_label(name).values())


class Manager:
    def __init__(self, address: str, timeout_s: float = 10) -> None:
        self.address, self._timeout_s = address, timeout_s

    def request(self, method: str, path: str) -> tuple[int, str]:
        try:
            url = urlsplit(self.address if "://" in self.address else f"http://{self.address}")
            if url.scheme != "http":
                raise ValueError("only http:// is supported")
            host = "127.0.0.1" if url.hostname in (None, "0.0.0.0") else url.hostname
            connection = http.client.HTTPConnection(
                str(host), url.port or 9091, timeout=self._timeout_s
            )
            with contextlib.closing(connection):
                connection.request(method, path)
                reply = connection.getresponse()
                return reply.status, reply.read(_REPLY_BYTES).decode(errors="replace")
        except (OSError, ValueError, http.client.HTTPException) as error:
            cause = getattr(error, "strerror", None) or error
            raise Failure(
                f"cannot reach a manager's HTTP port at {self.address}: {cause}"
            ) from None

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

    def connect(self, socket_path: str | None, instance: str) -> Cache:
        return connect(socket_path or self.status()["socket"], instance=instance, timeout=10)


def add_socket_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--socket", metavar="PATH", help="the engine socket, if it has another path here"
    )


def printable(value: object) -> str:
    """Escapes what a terminal would interpret."""
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in str(value))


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
