"""Whether strangers can write to the cluster's etcd, which makes them members."""

from __future__ import annotations

import base64
import contextlib
import http.client
import ipaddress
import json
import ssl
from typing import Any
from urllib.parse import urlsplit

from ._manager import name_list

_TIMEOUT_S = 3


def _is_loopback(address: str) -> bool:
    host = urlsplit(f"//{address}").hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def remote_addresses(status: dict[str, Any]) -> list[str]:
    return [a for a in status["security"].get("etcd_addresses", []) if not _is_loopback(a)]


def _answers_anyone(address: str, tls: bool, cluster: str) -> bool:
    """Reads one key through etcd's JSON gateway. It sends no secret, so it trusts any server."""
    connection = http.client.HTTPConnection(address, timeout=_TIMEOUT_S)
    if tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        connection = http.client.HTTPSConnection(address, timeout=_TIMEOUT_S, context=context)
    key = base64.b64encode(f"/orbitkv/v1/{cluster}/format".encode()).decode()
    try:
        with contextlib.closing(connection):
            connection.request("POST", "/v3/kv/range", json.dumps({"key": key}))
            return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False


def warning(status: dict[str, Any]) -> str | None:
    """The manager has registered. That it has credentials does not show that etcd needs them."""
    security, addresses = status["security"], remote_addresses(status)
    if security["etcd_login"]:
        cluster = status["cluster"]["name"]
        addresses = [a for a in addresses if _answers_anyone(a, security["etcd_tls"], cluster)]
    if not addresses:
        return None
    return (
        f"etcd at {name_list(addresses)} needs no credentials, so whoever reaches it can join the "
        "cluster, and then read and forge blocks; require a client certificate (--etcd-cert)"
    )
