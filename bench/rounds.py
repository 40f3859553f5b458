"""Interleaved rounds with an A/A control: how the benchmarks that have rivals measure and compare.

The control is a second, identical instance of our own cache. Whatever separates the two is noise.
"""

import json
import math
import random
import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

CONTROL = "control"
MIN_P99_REQUESTS = 200
MAX_NOISE_OF_A_TIE = 1.25

Figures = dict[str, float]  # of one contender in one round
Rounds = dict[str, list[Figures]]  # by contender
Results = dict[str, Rounds]  # by case


def interleave(names: Iterable[str], count: int, measure: Callable[[str, int], Figures]) -> Rounds:
    """Each round measures every contender once, in a random order. `measure` gets its number."""
    rounds: Rounds = {name: [] for name in names}
    for number in range(count):
        for name in random.sample(list(rounds), len(rounds)):
            rounds[name].append(measure(name, number))
    return rounds


def save(results: Results, path: Path | None) -> None:
    if path is not None:
        path.write_text(json.dumps(results), encoding="utf-8")


def column(rounds: Rounds, name: str, figure: str) -> list[float]:
    return [figures[figure] for figures in rounds[name]]


def rounded(number: float) -> str:
    """To three significant digits."""
    if number == 0:
        return "0"
    short = float(f"{number:.3g}")
    decimals = max(0, 2 - math.floor(math.log10(abs(short))))
    return f"{short:,.{decimals}f}"


def median_of(rounds: Rounds, name: str, figure: str) -> float:
    return statistics.median(column(rounds, name, figure))


def spread(values: Sequence[float], show: Callable[[float], str] = rounded) -> str:
    """The median, and the range of the rounds."""
    return f"{show(statistics.median(values))} ({show(min(values))} to {show(max(values))})"


def quartiles(values: Sequence[float]) -> tuple[float, float]:
    """The lowest and the highest value, without the outer quarter of the values on each side."""
    ordered, quarter = sorted(values), len(values) // 4
    return ordered[quarter], ordered[-1 - quarter]


def ratios(rounds: Rounds, figure: str, name: str, baseline: str) -> list[float]:
    pairs = zip(column(rounds, name, figure), column(rounds, baseline, figure), strict=True)
    return [value / base for value, base in pairs]


def noise(rounds: Rounds, figure: str, ours: str) -> float:
    """The factor within which the control agrees with our cache in three quarters of the rounds."""
    return quartiles([max(each, 1 / each) for each in ratios(rounds, figure, CONTROL, ours)])[1]


@dataclass(frozen=True)
class Comparison:
    ratios: list[float]
    noise: float

    @property
    def median(self) -> float:
        return statistics.median(self.ratios)

    @property
    def is_tie(self) -> bool:
        """The difference is within the noise, or over a quarter of the rounds contradict it."""
        low, high = quartiles(self.ratios)
        return abs(math.log(self.median)) <= math.log(self.noise) or low <= 1 <= high

    @property
    def is_only_noise(self) -> bool:
        """It is a tie, but the noise could hide a large difference."""
        return self.is_tie and self.noise > MAX_NOISE_OF_A_TIE

    def __str__(self) -> str:
        text = spread(self.ratios, "{:.2f}".format)
        return f"{text}, tie" if self.is_tie else text


def ours_over(rounds: Rounds, figure: str, ours: str, rival: str) -> Comparison:
    return Comparison(ratios(rounds, figure, ours, rival), noise(rounds, figure, ours))


def over_ours(rounds: Rounds, figure: str, ours: str, rival: str) -> Comparison:
    return Comparison(ratios(rounds, figure, rival, ours), noise(rounds, figure, ours))
