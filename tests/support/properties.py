"""Hypothesis, set up so that every run tries the same inputs and no verdict depends on speed."""

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from limits import LONG

__all__ = ["examples", "given", "st"]

_FACTOR = 20 if LONG else 1

settings.register_profile(
    "seeded",
    max_examples=60 * _FACTOR,
    derandomize=True,
    database=None,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("seeded")


def examples(count: int) -> settings:
    """For a property that is too expensive for the default number."""
    return settings(max_examples=count * _FACTOR)
