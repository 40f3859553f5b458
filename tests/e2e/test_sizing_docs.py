"""src/object/README.md: its blocks are run in order, in one shell, against a fresh node. Numbers may differ by a quarter,
everything else by nothing."""

import os
import shutil
import subprocess

import pytest

from cli import clean_env, console_steps, tool


MARK = "\x01"


def near(shown, expected):
    try:
        return abs(float(shown) - float(expected)) <= abs(float(expected)) / 4
    except ValueError:
        return shown == expected


@pytest.mark.long
def test_blocks(new_node):
    for program in ("curl", "jq"):
        if shutil.which(program) is None:
            pytest.fail(f"{program} is not installed")
    node = new_node("-memory", "64MiB")
    env = clean_env(OCACHECLI_ADDR=f"127.0.0.1:{node.grpc_port}")
    env["PATH"] = os.path.dirname(tool("ocachecli")) + os.pathsep + env["PATH"]
    commands = [c for c, _ in console_steps("../src/object/README")]
    assert len(commands) > 5
    script = "\nprintf '\\001'\n".join(commands).replace("localhost:9001", f"127.0.0.1:{node.http_port}")
    r = subprocess.run(["bash", "-c", script], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                       timeout=120, stdin=subprocess.DEVNULL)
    assert r.returncode == 0, r.stdout
    shown = [part.splitlines() for part in r.stdout.split(MARK)]
    assert len(shown) == len(commands)
    for (command, expected), lines in zip(console_steps("../src/object/README"), shown):
        assert len(lines) == len(expected) and all(map(near, lines, expected)), (command, expected, lines)
