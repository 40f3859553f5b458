"""Prompts whose output depends on cached blocks, and the comparison of two such outputs."""

from __future__ import annotations

import random
import statistics

from ._engine import OUTPUT_TOKENS, Completion

# Mean differences of log probabilities. With SmolLM2, rounding to bfloat16 causes about 0.06.
BFLOAT16_NOISE = 0.08
MIN_TOLERANCE = 0.02


def new_prompt(length: int) -> list[int]:
    """Token ids that every vocabulary has. They repeat, so a model answers from distant blocks."""
    return (random.choices(range(300, 1000), k=length // 2 - OUTPUT_TOKENS) * 10)[:length]


def difference(run: Completion, cold: Completion) -> float:
    """The mean over the cold run's best tokens, up to the first position with another choice."""
    errors = []
    for position, (got, right) in enumerate(zip(run.logprobs, cold.logprobs, strict=False)):
        for token, value in right.items():
            # A token that is not listed is at most as likely as the last one that is.
            errors.append(abs(value - got.get(token, min(value, *got.values()))))
        for token in got.keys() - right.keys():
            errors.append(max(got[token] - min(right.values()), 0))
        if run.tokens[position] != cold.tokens[position]:
            break
    return statistics.fmean(errors)
