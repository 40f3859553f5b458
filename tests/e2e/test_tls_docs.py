"""docs/guide/object-cache.md and the security page show what really happens: every `console` block is run, in order. Only the ports are others than the
page's, and a node that the page starts ends the one before it."""

import os
import re
import shlex
import subprocess

import pytest

from cli import clean_env, console_steps, tool
from harness import wait_for


FIRST = console_steps("guide/object-cache", "Run a node")
SECURE = console_steps("guide/object-cache", "Secure it") + console_steps("reference/object/security")


@pytest.mark.parametrize(("steps", "least"), [(FIRST, 7), (SECURE, 21)], ids=["first", "secure"])
def test_blocks(new_node, tmp_path, steps, least):
    work = tmp_path / "work"
    work.mkdir()
    env = clean_env()
    env["PATH"] = os.path.dirname(tool("ocachecli")) + os.pathsep + env["PATH"]
    node = None

    def shell(command):
        for port, really in ((9000, node.grpc_port if node else 0), (9001, node.http_port if node else 0)):
            command = command.replace(f"localhost:{port}", f"localhost:{really}")
        if node is not None:
            command = command.replace("$!", str(node.process.pid))
        return subprocess.run(["bash", "-c", command], cwd=work, env=env, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, timeout=60, stdin=subprocess.DEVNULL).stdout

    assert len(steps) >= least
    for command, expected in steps:
        if command.startswith("ocache "):
            if node is not None:
                assert node.stop() == 0
            words = shlex.split(re.sub(r":900[01]\b", ":0", command.rstrip("&")))
            assert words[1] == "-disk"
            files = [str(work / w) if (work / w).exists() else w for w in words[3:]]
            node = new_node(*files, directory=work / words[2], wait_ready=False)
            wait_for(lambda: " ready " in node.log(), 60, "readiness")
            continue
        reloads = node.log().count("reloaded") if node is not None else 0
        assert shell(command).splitlines() == expected, command
        if command.startswith("kill -HUP"):
            wait_for(lambda: node.log().count("reloaded") > reloads, 20, "the reload")
    assert node.stop() == 0
