"""docs/reference/kv/options.md and docs/reference/kv/metrics.md match the manager."""

import os
import subprocess
import sys

from kvharness import ROOT


def test_generated_pages_are_current():
    build = os.environ.get("OCACHE_BUILD") or ROOT / "build"
    command = [sys.executable, ROOT / "tools/gendocs", "--check", "--plane=kv", "--build", build]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
