"""docs/reference/object/http.md shows what really happens: every `console` block is run, in order, against a fresh node."""

import os
import subprocess

from cli import console_steps



def test_blocks(new_node):
    node = new_node()
    env = dict(os.environ, OCACHE=f"http://127.0.0.1:{node.http_port}")
    assert len(console_steps("reference/object/http")) > 15
    for command, expected in console_steps("reference/object/http"):
        r = subprocess.run(["bash", "-c", command], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                           timeout=60, stdin=subprocess.DEVNULL)
        assert r.stdout.splitlines() == expected, command
