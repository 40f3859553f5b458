"""grpc-go, the client library of Go users, against a running node: tests/interop/goclient."""

import os
import re
import shutil
import subprocess

import pytest

from golang import go_install
from harness import ROOT

SOURCE = os.path.join(ROOT, "tests", "interop", "goclient")


@pytest.mark.timeout(1100)
def test_F1_F6_F8_go_client_uses_every_method(node, tmp_path):
    go_install(".", tmp_path, SOURCE)
    program = tmp_path / "goclient"
    descriptors = tmp_path / "cache.desc"
    subprocess.run(["protoc", f"-I{ROOT}/src/proto", "--include_imports",
                    f"--descriptor_set_out={descriptors}", "cache.proto"], check=True, timeout=60)
    out = subprocess.run([program, "-addr", f"127.0.0.1:{node.grpc_port}", "-descriptors", descriptors],
                         capture_output=True, text=True, timeout=120)
    assert out.returncode == 0, out.stderr
    assert out.stdout.startswith("ok ")


@pytest.mark.timeout(2000)
def test_go_example(node, tmp_path):
    """examples/go, by the commands of its README. The builds get the flags that share the cache of the other tests."""
    with open(os.path.join(ROOT, "examples", "go", "README.md"), encoding="utf-8") as f:
        install, generate, start = re.search(r"```sh\n(.*?)```", f.read(), re.S)[1].splitlines()
    module = shutil.copytree(os.path.join(ROOT, "examples", "go"), tmp_path / "module")
    for plugin in install.removeprefix("go install ").split():
        go_install(plugin, tmp_path, module)
    env = dict(os.environ, PROTO=f"{ROOT}/src/proto", PATH=f"{tmp_path}:{os.environ['PATH']}")
    subprocess.run(["sh", "-c", generate], cwd=module, env=env, check=True, timeout=120)
    assert start == "go run . localhost:9000"
    go_install(".", tmp_path, module)
    out = subprocess.run([tmp_path / "example", f"127.0.0.1:{node.grpc_port}"], capture_output=True, text=True, timeout=120)
    assert (out.returncode, out.stderr) == (0, "")
    assert out.stdout == "get: Hello, cache\nreplaced: Hello again\nold version: FailedPrecondition\nfound after delete: false\n"
