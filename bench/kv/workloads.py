"""The traffic of bench/kv/serving and gpu. Each function makes prompts that no cache has seen."""

import random
from collections.abc import Iterator
from typing import NamedTuple


class Request(NamedTuple):
    prompt: list[int]
    outputs: int
    samples: int = 1
    priority: int = 0


class Workload(NamedTuple):
    earlier: list[list[int]]  # prompts that were served before the engine's own cache was emptied
    requests: list[Request]
    clients: int  # each sends the next request when its last one has ended


def _tokens(count: int) -> list[int]:
    return random.choices(range(3, 1000), k=count)


def burst() -> Workload:
    """A new replica gets requests with one long system prompt."""
    prefix = _tokens(1536)
    return Workload(
        [prefix + _tokens(20)], [Request(prefix + _tokens(20), 8) for _ in range(16)], 16
    )


def conversations() -> Workload:
    """Together they have about one and a half times the tokens of a dense model's cache."""
    talks = [_tokens(720) for _ in range(12)]
    requests = [Request(talk[:length], 4) for length in (650, 720) for talk in talks]
    return Workload([talk[:580] for talk in talks], requests, 4)


def samples() -> Workload:
    prompt = _tokens(1540)
    return Workload([prompt], [Request(prompt, 8, samples=16)], 1)


def queue() -> Workload:
    """Three times as many hits as the batch has places. Every fourth is urgent."""
    prompts = [_tokens(260) for _ in range(48)]
    requests = [
        Request(prompt, 3 + n % 5, priority=0 if n % 4 == 3 else 5)
        for n, prompt in enumerate(prompts)
    ]
    return Workload(prompts, requests, len(requests))


def unique() -> Workload:
    return Workload([], [Request(_tokens(100 + 5 * n), 8 + n % 9) for n in range(32)], 24)


def misses(count: int, length: int, outputs: int, clients: int) -> Workload:
    return Workload([], [Request(_tokens(length), outputs) for _ in range(count)], clients)


def turns(count: int, first: int, growth: int, outputs: int, clients: int) -> Iterator[Workload]:
    """Each workload has the next turn of every conversation, in a random order."""
    talks = [_tokens(first) for _ in range(count)]
    while True:
        yield Workload([], [Request(talk, outputs) for talk in talks], clients)
        talks = [talk + _tokens(growth) for talk in random.sample(talks, count)]


ALL = {each.__name__: each for each in (burst, conversations, samples, queue, unique)}
