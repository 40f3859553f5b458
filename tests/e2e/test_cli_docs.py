"""docs/reference/object/cli.md shows what really happens: every `console` block is run, in order, against a fresh node."""

import os
import shutil
import subprocess

from cli import clean_env, console_steps, tool


def test_blocks(new_node, tmp_path):
    node = new_node()
    env = clean_env(OCACHECLI_ADDR=f"127.0.0.1:{node.grpc_port}")
    env["PATH"] = os.path.dirname(tool("ocachecli")) + os.pathsep + env["PATH"]
    work = tmp_path / "work"
    work.mkdir()
    assert len(console_steps("reference/object/cli")) > 20
    previous = 0
    for command, expected in console_steps("reference/object/cli"):
        if "| jq " in command and shutil.which("jq") is None:
            # What jq prints here is taken from the report in another way.
            command = command.split("| jq")[0] + (
                "| python3 -c 'import json,sys; r=json.load(sys.stdin); "
                "print(r[\"operations\"], r[\"errors\"], r[\"wrong_bytes\"], sep=\"\\n\")'")
        shell = f"(exit {previous}); {command}"
        r = subprocess.run(["bash", "-c", shell], cwd=work, env=env, stdout=subprocess.PIPE,
                           stderr=subprocess.STDOUT, text=True, timeout=60, stdin=subprocess.DEVNULL)
        previous = r.returncode
        assert r.stdout.splitlines() == expected, command
