"""grpc-go, the client library of Go users, against a running node: tests/interop/goclient."""

import os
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
