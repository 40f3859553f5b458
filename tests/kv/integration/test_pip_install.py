"""pip installs the package, the library and the manager into a plain environment."""

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
import tomli
from kvharness import ROOT
from kvpeers import PATIENT, read_through
from kvshared import Node
from launch import binary
from privileges import require

INSTALL = ["install", "-v", "--no-index", "--find-links", ROOT / ".deps/build-backend"]
USE = """
import importlib.metadata, importlib.resources, orbitkv, sys
assert orbitkv.__file__.startswith(sys.prefix)
for name in ("py.typed", "vllm/__init__.py"):
    assert (importlib.resources.files(orbitkv) / name).is_file()
points = importlib.metadata.distribution("orbitkv").entry_points
assert "orbitkv.sglang:install" in [p.value for p in points if p.group == "sglang.srt.plugins"]
blocks, out = orbitkv.connect(sys.argv[1], timeout=30).namespace("model", 4), bytearray(4)
assert blocks.save([b"key"], b"data") == blocks.restore([b"key"], out) == 1 and out == b"data"
"""
PUT_AND_GET = """
import ocache, sys
assert ocache.__file__.startswith(sys.prefix)
client = ocache.Client(sys.argv[1])
client.put("key", b"value")
assert client.get("key") == b"value"
"""


def run(*command, cwd, status=0):
    hidden = ("PYTHONPATH", "OCACHE_", "ORBITKV_", "GIT_")
    env = {name: value for name, value in os.environ.items() if not name.startswith(hidden)}
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, timeout=900)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def copy_checkout(target):
    """A new repository with the working tree's files, committed or not."""
    names = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT)
    for name in names.split("\0"):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)
    run("git", "init", cwd=target)
    run("git", "add", ".", cwd=target)
    author = ["-c", "user.name=test", "-c", "user.email=test@localhost"]
    run("git", *author, "commit", "--no-gpg-sign", "--message=Copy", cwd=target)


def copy_built_parts(target):
    """What the build hook would compile, from the build under test."""
    build = Path(binary()).parents[2]
    project = tomli.loads((ROOT / "pyproject.toml").read_text())
    hook = project["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["custom"]
    for folder in ("package", "scripts"):
        (target / folder).mkdir(parents=True)
        for path in hook[folder]:
            shutil.copy(build / path, target / folder)
    return target


def put_old_meson_first(folder, monkeypatch):
    (folder / "meson").write_text('#!/bin/sh\n[ "$1" = --version ] && echo 0.61.2\n')
    (folder / "meson").chmod(0o755)
    monkeypatch.setenv("PATH", str(folder), prepend=":")


@pytest.mark.long
def test_with_an_old_meson_an_old_library_gives_one_message(tmp_path, monkeypatch):
    put_old_meson_first(tmp_path, monkeypatch)
    (tmp_path / "libnghttp2.pc").write_text("Name: nghttp2\nDescription: old\nVersion: 1.40.0\n")
    monkeypatch.setenv("PKG_CONFIG_PATH", str(tmp_path))
    log = run(sys.executable, "-m", "pip", *INSTALL, "--target=out", ROOT, cwd=tmp_path, status=1)
    assert log.count("needs at least nghttp2 1.43 (found 1.40.0)") == 1
    assert "environment.yml" in log
    assert "tools/deps" not in log


def test_one_message_names_all_missing_libraries(tmp_path, monkeypatch):
    monkeypatch.setenv("PKG_CONFIG_LIBDIR", str(tmp_path))
    monkeypatch.setenv("CMAKE", "false")  # Meson's other way to find them
    log = run("meson", "setup", tmp_path / "build", ROOT, cwd=tmp_path, status=1)
    (error,) = (line for line in log.splitlines() if "ERROR" in line)
    assert "xxHash, nghttp2, protobuf-c, jansson, libyaml" in error
    assert "tools/deps build" in error


@pytest.mark.parametrize(
    ("source", "compiles"),
    [
        pytest.param(".[mooncake]", False, id="built"),
        pytest.param(".[mooncake]", True, id="folder", marks=pytest.mark.long),
        pytest.param("git+file://{}", True, id="git", marks=pytest.mark.long),
    ],
)
def test_pip_install(kv, tmp_path, monkeypatch, source, compiles):
    if not compiles:
        monkeypatch.setenv("OC_WHEEL_FILES", str(copy_built_parts(tmp_path / "built")))
    elif source.startswith("."):
        put_old_meson_first(tmp_path, monkeypatch)
    checkout, programs = tmp_path / "checkout", tmp_path / "venv/bin"
    copy_checkout(checkout)
    run(sys.executable, "-m", "venv", programs.parent, cwd=tmp_path)
    if "mooncake" in source:  # pip finds the tests' own copy of that wheel.
        (packages,) = programs.parent.glob("lib/*/site-packages")
        (packages / "tests.pth").write_text(sysconfig.get_path("platlib"))
    log = run(programs / "pip", *INSTALL, source.format(checkout), cwd=checkout)
    compiled = [line for line in log.splitlines() if "Compiling C object" in line]
    assert bool(compiled) == compiles
    assert not [c for c in compiled if any(x in c for x in (" tests/", " bench/", " src/object/"))]
    assert run("git", "status", "--porcelain", cwd=checkout) == ""
    shutil.rmtree(checkout)

    version = run(programs / "orbitkv", "--version", cwd=tmp_path).split()[1]
    assert version in run(programs / "orbitkv-cache-manager", "--version", cwd=tmp_path).split()
    monkeypatch.setenv("ORBITKV_CACHE_MANAGER_BINARY", str(programs / "orbitkv-cache-manager"))
    run(programs / "python", "-c", USE, kv.manager().socket, cwd=tmp_path)

    has_mooncake = "mooncake" in source and sys.version_info < (3, 14)
    assert ("satisfied: mooncake-transfer-engine" in log) == has_mooncake
    if "mooncake" in source:
        require("network", "mooncake")
        kv.use("mooncake")
        kv.transport_env = {"MC_FORCE_TCP": "1"}  # The installed manager needs no PATH.
        read_through("mooncake", *kv.cluster("a", "b", flags=PATIENT))


@pytest.mark.long
@pytest.mark.parametrize("source", ["./python", "git+file://{}#subdirectory=python"])
def test_pip_installs_the_object_client(kv, tmp_path, source):
    checkout, programs = tmp_path / "checkout", tmp_path / "venv/bin"
    copy_checkout(checkout)
    run(sys.executable, "-m", "venv", programs.parent, cwd=tmp_path)
    run(programs / "pip", *INSTALL, source.format(checkout), cwd=checkout)
    shutil.rmtree(checkout)
    run(programs / "python", "-c", PUT_AND_GET, Node(kv, "node").start().address, cwd=tmp_path)
