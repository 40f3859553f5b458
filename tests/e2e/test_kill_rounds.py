"""A few rounds of kill_test.py. ./check --long kill runs 500."""

import subprocess
import sys
from pathlib import Path

import kill_test
import pytest


@pytest.mark.timeout(900)
def test_a_killed_node_loses_nothing_that_it_acknowledged(tmp_path):
    script = Path(__file__).with_name("kill_test.py")
    # Seven rounds include one of each eviction policy.
    options = ["--rounds=7", "--seed=1", f"--directory={tmp_path / 'rounds'}"]
    done = subprocess.run([sys.executable, script, *options], stdout=subprocess.PIPE, text=True)
    assert done.returncode == 0, done.stdout
    assert "7 rounds" in done.stdout


@pytest.mark.parametrize("is_overwritten", [False, True])
def test_the_model_keeps_both_of_two_concurrent_empty_puts(is_overwritten):
    """Only the first has a TTL. If it began after the second had ended, its expiry must hold."""
    model, key = kill_test.Model(), "key/0000"
    expiring = None if is_overwritten else model.begin(key, 0, ttl=2)
    model.acknowledge(key, model.begin(key, 0))
    expiring = expiring or model.begin(key, 0, ttl=2)
    model.acknowledge(key, expiring)

    def read():
        return kill_test.check(model, key, b"", model.snapshot(key), "a read")

    model.settle(key, read())
    expiring.ended_s -= 60
    if is_overwritten:
        with pytest.raises(kill_test.Failure):
            read()
    else:
        assert read().ttl == 0
