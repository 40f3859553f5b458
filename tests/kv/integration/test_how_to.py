"""The `console` blocks of the guide and of the page on clusters print what they show."""

import os
import re
import subprocess
import sys

from kvharness import DEADLINE_S, ROOT

PROGRAMS = 'python3() { "$PYTHON" "$@"; }; orbitkv() { python3 -m orbitkv "$@"; }; '


def blocks(page):
    text = (ROOT / f"docs/{page}.md").read_text()
    return re.findall(r"^```console\n(.*?)^```", text, re.M | re.S)


def run_on(manager, block):
    address = f"{manager.host}:{manager.http_port}"
    connect = f'connect("{manager.socket}", timeout={DEADLINE_S})'
    env = {
        **os.environ,
        "PYTHON": sys.executable,
        "PYTHONPATH": str(ROOT / "python"),
        "ORBITKV_HTTP_ADDR": address,
    }
    for step in re.split(r"^\$ ", block, flags=re.M)[1:]:
        command, *expected = step.splitlines()
        script = PROGRAMS + command.replace("localhost:9091", address).replace("connect()", connect)
        done = subprocess.run(
            ["bash", "-c", script], env=env, capture_output=True, text=True, timeout=2 * DEADLINE_S
        )
        assert (done.returncode, done.stdout.splitlines()) == (0, expected), (command, done.stderr)


def test_sharing_a_block_and_removing_a_host(kv):
    flags = ["--peer-stall-ms=30000", "--catalog-placement=auto"]
    a, b = kv.cluster("cache-a", "cache-b", flags=flags)
    for manager in a, b:
        manager.wait_metric("orbitkv_catalog_replicas_available", 2)
    on_a, on_b, drain = blocks("guide/kv-cache")
    run_on(a, on_a)
    run_on(b, on_b)
    (move_catalog,) = blocks("reference/kv/cluster")
    run_on(b, move_catalog)
    run_on(b, drain)
