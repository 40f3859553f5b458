"""When the worker stops trusting its checksum kernel. The test plays the kernel and the manager."""

import importlib

import numpy as np
import pytest
from test_vllm_scheduler import import_parts

BLOCKS = [11, 12, 13, 14]  # Each block's checksum is its id.
LARGE = 32 << 20


class Gpu:
    def __init__(self, wrong):
        self.wrong = set(wrong)

    def compute(self, _slots, block_ids):
        return np.array([[each + (each in self.wrong)] for each in block_ids], dtype=np.uint32)


def load(checks, repeat):
    check = checks.plan(range(1), BLOCKS, LARGE, repeat)
    check.checksums[:] = BLOCKS
    return checks.count_correct(check, len(BLOCKS))


def uses_its_kernel(checks):
    return checks.plan(range(1), BLOCKS, LARGE, len) is not None


@pytest.fixture
def checks(monkeypatch):
    import_parts(monkeypatch)
    checks = importlib.import_module("orbitkv.vllm._worker.checks").Checks()
    checks._crcs = Gpu(wrong=[13])
    return checks


def test_blocks_that_are_damaged_in_the_pool_keep_the_kernel_and_warn_once(checks, caplog):
    assert [load(checks, repeat=lambda _: 0) for _ in range(3)] == [2, 2, 2]
    assert uses_its_kernel(checks)
    assert caplog.text.count("with a wrong checksum") == 1


def test_a_block_that_was_overwritten_on_the_gpu_keeps_the_kernel(checks):
    def repeat(positions):
        assert positions == [2]
        checks._crcs.wrong.clear()
        return 1

    assert load(checks, repeat) == 2
    assert load(checks, repeat) == 4


def test_a_kernel_that_rejects_an_intact_block_twice_is_given_up(checks, caplog):
    assert load(checks, repeat=len) == 2
    assert not uses_its_kernel(checks)
    assert "rejects blocks that the manager has found intact" in caplog.text
