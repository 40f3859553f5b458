"""A few rounds of kill_test.py. ./check --long kill runs 500."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.timeout(900)
def test_a_killed_node_loses_nothing_that_it_acknowledged(tmp_path):
    script = Path(__file__).with_name("kill_test.py")
    # Seven rounds include one of each eviction policy.
    options = ["--rounds=7", "--seed=1", f"--directory={tmp_path / 'rounds'}"]
    done = subprocess.run([sys.executable, script, *options], stdout=subprocess.PIPE, text=True)
    assert done.returncode == 0, done.stdout
    assert "7 rounds" in done.stdout
