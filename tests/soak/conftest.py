"""Fixtures: `site` ends a test's processes, and `rng` draws its options and workload."""

import os
import random
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / folder) for folder in ("python", "tests/kv", "tests/e2e")]
pytest.register_assert_rewrite("levels")

from kvharness import Deployment  # noqa: E402


@pytest.fixture
def site(tmp_path):
    with Deployment(tmp_path) as deployment:
        yield deployment


@pytest.fixture
def rng():
    seed = int(os.environ.get("OC_SOAK_SEED") or random.randrange(10**9))
    print(f"OC_SOAK_SEED={seed}")
    return random.Random(seed)
