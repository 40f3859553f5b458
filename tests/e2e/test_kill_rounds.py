"""A few rounds of kill_test.py. ./check --long kill runs 500."""

import subprocess
import sys
from pathlib import Path

import kill_test
import pytest

KEY = "key/0000"


@pytest.mark.timeout(900)
def test_a_killed_node_loses_nothing_that_it_acknowledged(tmp_path):
    script = Path(__file__).with_name("kill_test.py")
    # Seven rounds include one of each eviction policy.
    options = ["--rounds=7", "--seed=1", f"--directory={tmp_path / 'rounds'}"]
    done = subprocess.run([sys.executable, script, *options], stdout=subprocess.PIPE, text=True)
    assert done.returncode == 0, done.stdout
    assert "7 rounds" in done.stdout


def read_after_expiry(model, expiring):
    """Reads an empty value after a restart, and again once the TTL of `expiring` has passed."""
    model.acknowledge(KEY, expiring)
    model.settle(KEY, kill_test.check(model, KEY, b"", model.snapshot(KEY), "the first read"))
    expiring.ended_s -= 60
    return kill_test.check(model, KEY, b"", model.snapshot(KEY), "the second read")


def test_the_model_allows_either_of_two_concurrent_empty_puts():
    model = kill_test.Model()
    expiring = model.begin(KEY, 0, ttl=2)
    model.acknowledge(KEY, model.begin(KEY, 0))
    assert read_after_expiry(model, expiring).ttl == 0


def test_the_model_rejects_an_overwritten_empty_put():
    model = kill_test.Model()
    model.acknowledge(KEY, model.begin(KEY, 0))
    with pytest.raises(kill_test.Failure, match="the second read"):
        read_after_expiry(model, model.begin(KEY, 0, ttl=2))
