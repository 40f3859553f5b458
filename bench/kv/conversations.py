"""The traffic of bench/kv/cluster, and the ideal cache that it is compared with."""

import collections
import itertools
import random
from typing import NamedTuple

from stand_in import BLOCK_TOKENS, Model


class Shape(NamedTuple):
    """Lengths are in blocks. `first` follows the system prompt."""

    system_prompts: int
    system: int
    first: int
    growth: int
    turns: int
    branches: float = 0  # the share of the turns after which a branch replaces a conversation

    @property
    def longest(self) -> int:
        return self.system + self.first + (self.turns - 1) * self.growth


class Turn(NamedTuple):
    name: int  # of its conversation
    hashes: list[bytes]
    outdated: bytes | None = None  # an earlier end, from which no open conversation resumes now


class Conversations:
    """So many are open. They begin at evenly spread turns, and then go on in random order."""

    def __init__(self, shape: Shape, count: int) -> None:
        self.shape, self._rng, self._names = shape, random.Random(1), itertools.count()
        self._systems = [self._blocks(shape.system) for _ in range(shape.system_prompts)]
        self._count = count
        self._open: list[Turn] = []
        self.histories: dict[int, list[bytes]] = {}  # also of those that have ended

    def _blocks(self, count: int) -> list[bytes]:
        return [self._rng.randbytes(32) for _ in range(count)]

    def _begin(self, blocks: int) -> Turn:
        return Turn(next(self._names), self._rng.choice(self._systems) + self._blocks(blocks))

    def ended(self) -> Turn:
        """The last turn of a conversation that was never open."""
        turn = self._begin(self.shape.longest - self.shape.system)
        self.histories[turn.name] = turn.hashes
        return turn

    def open_histories(self) -> list[list[bytes]]:
        return [turn.hashes for turn in self._open if len(turn.hashes) < self.shape.longest]

    def next(self, busy: set[int]) -> Turn:
        """A turn of a conversation whose name is not in `busy`."""
        if (number := len(self._open)) < self._count:
            earlier_turns = number * self.shape.turns // self._count
            turn = self._begin(self.shape.first + earlier_turns * self.shape.growth)
            self._open.append(turn)
        else:
            turn = self._go_on([i for i, each in enumerate(self._open) if each.name not in busy])
        self.histories[turn.name] = turn.hashes
        return turn

    def _go_on(self, idle: list[int]) -> Turn:
        place, other = self._rng.sample(idle, 2)
        name, hashes, _ = self._open[place]
        if len(hashes) == self.shape.longest:
            self._open[place] = self._begin(self.shape.first)
            return self._open[place]
        if self._rng.random() < self.shape.branches:
            self._open[other] = Turn(next(self._names), hashes)
        is_shared = sum(each.hashes[-1] == hashes[-1] for each in self._open) > 1
        outdated = None if is_shared else hashes[-1]
        self._open[place] = Turn(name, hashes + self._blocks(self.shape.growth), outdated)
        return self._open[place]


class Ideal:
    """One LRU cache that knows from which windows and states conversations will resume."""

    def __init__(self, model: Model, shape: Shape) -> None:
        self._system = shape.system
        self._block_bytes = model.groups[0][1]
        self._end_bytes = sum(
            size * len(group.blocks(shape.longest * BLOCK_TOKENS))
            for group, size in model.groups[1:]
        )
        self._sizes: collections.OrderedDict[bytes, int] = collections.OrderedDict()
        self._bytes = 0

    def _use(self, key: bytes, size: int) -> None:
        self._bytes += size - self._sizes.pop(key, 0)
        self._sizes[key] = size

    def serve(self, turn: Turn, capacity: float) -> int:
        while self._bytes > capacity:
            self._bytes -= self._sizes.popitem(last=False)[1]
        hits = sum(1 for _ in itertools.takewhile(self._sizes.__contains__, turn.hashes))
        while self._end_bytes and hits and b"end" + turn.hashes[hits - 1] not in self._sizes:
            hits -= 1
        if turn.outdated:
            self._bytes -= self._sizes.pop(b"end" + turn.outdated, 0)
        for end in turn.hashes[-1], turn.hashes[self._system - 1]:
            self._use(b"end" + end, self._end_bytes)
        for key in reversed(turn.hashes):
            self._use(key, self._block_bytes)
        return hits
