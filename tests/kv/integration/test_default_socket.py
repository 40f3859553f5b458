"""Which socket a client takes if its program names none."""

import subprocess
import sys

import pytest

import orbitkv

# The library is loaded first, in case it lies below /tmp.
CONTAINER = """
import os, subprocess, sys, orbitkv
early = orbitkv.connect(sys.argv[1])
early.namespace("model", 4).save([b"key"], b"data")
image, default = (f"/proc/self/fd/{os.open(path, os.O_PATH)}" for path in sys.argv[1:])
for folder in ("/tmp", "/run"):
    subprocess.run(["mount", "-t", "tmpfs", "empty", folder], check=True)
blocks = orbitkv.connect(lazy=True).namespace("model", 4)
print(blocks.lookup([b"key"]))
os.mkdir("/run/orbitkv")
os.symlink(image, "/run/orbitkv/manager.sock")
print(blocks.lookup([b"key"]))
os.symlink(default, orbitkv.DEFAULT_SOCKET)
print(orbitkv.connect().namespace("model", 4).lookup([b"key"]))
"""


def test_the_variable_names_it(kv, monkeypatch):
    manager = kv.manager()
    monkeypatch.setenv("ORBITKV_BOOTSTRAP_SOCKET", str(manager.socket))
    orbitkv.connect().close()
    monkeypatch.setenv("ORBITKV_BOOTSTRAP_SOCKET", str(kv.sockets / "missing"))
    with pytest.raises(orbitkv.UnavailableError, match="missing"):
        orbitkv.connect()
    orbitkv.connect(manager.socket).close()


@pytest.mark.needs("mounts")
def test_the_images_socket_is_used_while_only_it_exists(kv, monkeypatch):
    monkeypatch.delenv("ORBITKV_BOOTSTRAP_SOCKET", raising=False)
    sockets = [kv.manager().socket for _ in range(2)]
    command = ["unshare", "--mount", sys.executable, "-c", CONTAINER, *sockets]
    assert subprocess.check_output(command, text=True, timeout=120).split() == ["0", "1", "0"]
