"""Builds the peers that are written in Go."""

import fcntl
import os
import shutil
import subprocess

import pytest

from harness import ROOT

# On a new machine the compiler is what these tests cost. Nobody debugs or times the peers.
FLAGS = ["-tags=grpcnotrace", "-gcflags=all=-l -dwarf=false", "-ldflags=-s -w"]
ENV = {"CGO_ENABLED": "0", "GOGC": "400"}


def go():
    """A Go that is new enough: the system's, else the one in .venv. Without one the test fails."""
    for path in (shutil.which("go"), os.path.join(ROOT, ".venv", "bin", "go")):
        if path and os.access(path, os.X_OK):
            out = subprocess.run([path, "env", "GOVERSION"], capture_output=True, text=True)
            version = out.stdout.strip().removeprefix("go").split(".")
            if out.returncode == 0 and len(version) > 1 and (int(version[0]), int(version[1])) >= (1, 23):
                return path
    return pytest.fail("go 1.23 or newer is not installed")


def go_install(package, into, cwd=None):
    """Puts the program of `package` into the folder `into`. One build at a time: two would each compile what they share."""
    with open(__file__, "rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # whoever holds it has the time limit below
        subprocess.run([go(), "install", *FLAGS, package], cwd=cwd, env=dict(os.environ, GOBIN=str(into), **ENV),
                       check=True, timeout=900)
