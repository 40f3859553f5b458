"""The rules of groups, against what each kind of layer reads, token by token."""

import math
import random

import pytest

import orbitkv
from orbitkv import Group, longest_hit


def tokens_read(group, position):
    """The earlier tokens whose cache the token at `position` reads."""
    return {
        "prefix": range(position),
        "window": range(max(position - group.span, 0), position),
        "chunk": range(position // (group.span or 1) * group.span, position),
        "state": [position - 1],
    }[group.rule]


def test_the_longest_hit_is_the_last_position_at_which_everything_read_is_there():
    rng, hits = random.Random(0), set()
    for _ in range(3000):
        groups = [
            Group(rng.choice([1, 2, 4]), rule, rng.randrange(1, 20) * (rule in ("window", "chunk")))
            for rule in rng.choices(["prefix", "window", "chunk", "state"], k=rng.randrange(1, 4))
        ]
        step = math.lcm(*(group.block_tokens for group in groups))
        start, length = step * rng.randrange(4), step * rng.randrange(16)
        density = rng.choice([0.5, 0.9, 1])
        found = [
            bytes(rng.random() < density for _ in range(length // g.block_tokens)) for g in groups
        ]
        possible = [
            position
            for position in range(start + step, start + length + 1, step)
            if all(
                token < start or have[(token - start) // group.block_tokens]
                for group, have in zip(groups, found, strict=True)
                for token in tokens_read(group, position)
            )
        ]
        hit = longest_hit(groups, found, start)
        assert hit == max(possible, default=start), (groups, found, start)
        hits.add("none" if hit == start else "all" if hit == start + length else "some")
    assert len(hits) == 3


def test_a_hit_ends_at_a_multiple_of_the_step():
    assert longest_hit([Group(2)], [b"\1" * 7], step=8) == 8


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: Group(0), "block_tokens must be from 1"),
        (lambda: Group(16, "windows", 4), "not 'windows'"),
        (lambda: Group(16, "window"), "span must be from 1"),
        (lambda: Group(16, "state", 4), "takes no span"),
        (lambda: longest_hit([Group(16)], []), "0 results for 1 groups"),
        (lambda: longest_hit([Group(16)], [b""], 8), "multiple of 16"),
    ],
)
def test_bad_arguments_are_named(call, message):
    with pytest.raises(orbitkv.InvalidArgumentError, match=message):
        call()
