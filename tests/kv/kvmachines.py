"""Machines for `orbitkv run`, which uses fixed paths and ports and leaves a daemon behind."""

import os
import subprocess
import sys
from pathlib import Path

from kvharness import DEADLINE_S, ROOT, manager_binary

# It keeps the folders below /tmp that its arguments name.
SETUP = """
hostname "$0"
mount -t tmpfs empty /run
mkdir /run/tmp
mount -t tmpfs empty /run/tmp
for folder; do mkdir -p "/run$folder"; mount --rbind "$folder" "/run$folder"; done
mount --rbind /run/tmp /tmp
echo ready
read -r _
"""


class Machine:
    """Its own /tmp, /run, host name and processes, in the network of the calling thread.

    All its processes end with the test.
    """

    def __init__(self, kv, name="machine"):
        paths = (ROOT, ROOT / ".deps", kv.directory, manager_binary(), sys.prefix)
        parts = (Path(path).resolve().parts for path in paths)
        kept = {f"/tmp/{each[2]}" for each in parts if each[1] == "tmp"}
        unshare = ["unshare", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        init = kv.enter_context(
            subprocess.Popen([*unshare, "sh", "-ec", SETUP, name, *kept], **pipes)
        )
        assert init.stdout.readline() == b"ready\n"
        spaces = f"/proc/{init.pid}/ns"
        self.inside = ["nsenter", f"--pid={spaces}/pid_for_children", f"--mount={spaces}/mnt"]
        self.inside += [f"--uts={spaces}/uts", f"--net={spaces}/net", "--"]
        self.env = {k: v for k, v in os.environ.items() if not k.startswith("ORBITKV_")}
        self.env["XDG_STATE_HOME"] = "/tmp/state"

    def start(self, *command, **env):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        command = [*self.inside, *map(str, command)]
        return subprocess.Popen(command, env=self.env | env, text=True, **pipes)

    def run(self, *command, status=0, timeout_s=4 * DEADLINE_S, **env):
        """Returns its standard output and its standard error."""
        process = self.start(*command, **env)
        out, err = process.communicate(timeout=timeout_s)
        assert process.returncode == status, out + err
        return out, err
