"""Importing the SGLang backend with a release that it does not support."""

import subprocess
import sys

import pytest
from kvharness import ROOT


@pytest.mark.parametrize(
    ("version", "error"),
    [
        (None, "orbitkv.sglang needs SGLang 1.0.1; install it"),
        ("0.5.23", "orbitkv supports SGLang 1.0.1, but this is SGLang 0.5.23"),
        ("1.2.0", "'sglang' (orbitkv supports SGLang 1.0.1, but this is SGLang 1.2.0)"),
    ],
)
def test_the_error_names_the_supported_release(tmp_path, version, error):
    if version:
        metadata = tmp_path / f"sglang-{version}.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text(f"Name: sglang\nVersion: {version}\n")
    command = [sys.executable, "-S", "-c", "import orbitkv.sglang"]
    env = {"PYTHONPATH": f"{ROOT / 'python'}:{tmp_path}"}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=60, check=False)
    assert done.stderr.splitlines()[-1].endswith(error)
