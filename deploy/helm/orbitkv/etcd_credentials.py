"""Puts etcd's certificate and key into the current directory, from the Secret NAMESPACE NAME.

It makes them if the Secret is empty. The one certificate is etcd's, the managers' and their CA.
"""

import base64
import http.client
import json
import os
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

FILES = ("etcd.pem", "etcd.key")
NAMESPACE, NAME = sys.argv[1:]


def call(method: str, patch: object = None) -> Any:
    connection = http.client.HTTPSConnection(
        os.environ["KUBERNETES_SERVICE_HOST"],
        int(os.environ["KUBERNETES_SERVICE_PORT"]),
        timeout=30,
        context=ssl.create_default_context(cafile="/api/ca.crt"),
    )
    headers = {
        "Authorization": f"Bearer {Path('/api/token').read_text()}",
        "Content-Type": "application/merge-patch+json",
    }
    body = json.dumps(patch) if patch else None
    connection.request(method, f"/api/v1/namespaces/{NAMESPACE}/secrets/{NAME}", body, headers)
    reply = connection.getresponse()
    if reply.status != 200:
        sys.exit(f"cannot {method} the Secret {NAME}: {reply.read().decode(errors='replace')}")
    return json.load(reply)


def fill(version: str) -> Any:
    """With the version, it fails if another pod was first, and the next attempt reads that key."""
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    command += ["-nodes", "-days", "36500", "-subj", "/CN=orbitkv"]
    command += ["-addext", f"subjectAltName=DNS:{NAME}.{NAMESPACE}.svc,IP:127.0.0.1"]
    subprocess.run([*command, "-out", FILES[0], "-keyout", FILES[1]], check=True, timeout=60)
    data = {name: base64.b64encode(Path(name).read_bytes()).decode() for name in FILES}
    return call("PATCH", {"metadata": {"resourceVersion": version}, "data": data})


secret = call("GET")
if not set(FILES) <= secret.get("data", {}).keys():
    secret = fill(secret["metadata"]["resourceVersion"])
for name in FILES:
    Path(name).write_bytes(base64.b64decode(secret["data"][name]))
