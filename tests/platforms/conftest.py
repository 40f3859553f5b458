"""`new_system(release)` gives a fresh system. That of a failed test stays, for inspection."""

import functools

import pytest
from systems import System


@pytest.fixture
def new_system(tmp_path):
    return functools.partial(System, tmp_path)
