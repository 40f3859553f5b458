"""Asks the managers beside an engine's ranks which blocks they can supply.

On one host the scheduler asks the manager itself. On several, the questions travel with the steps
to one worker of each host, and a key is found if every host has found it.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol

from ... import Cache, Error, Keys, Source
from ..._adapter.drops import DropWatch
from ..._client.errors import RateLimitedLog
from ..._client.forecasts import Forecast
from ..._identity.label import Label
from .messages import Geometry, Plan, Question

# After so many waits in vain, the scheduler does not wait until the manager has answered again.
_MAX_VAIN_WAITS = 2
# liborbitkv waits for whole milliseconds. The rest of a wait is spent in pauses of this length.
_PAUSE_S = 0.00005


class Answer(Protocol):
    def poll(self) -> list[bytes] | None:
        """A Source for each key of each group, or None if they are not yet known."""

    def forecasts(self) -> list[list[Forecast]]:
        """For each group, after poll() has returned. A lease has some only if it holds nothing."""

    def is_limited(self) -> bool:
        """Whether a budget or a full pool is known to have left out keys that exist."""

    def finish(self) -> None:
        """Asks for an answer now, with the blocks that have arrived."""

    def close(self) -> None:
        """Ends the question and its lease."""


class Host:
    """The namespaces of one manager."""

    def __init__(
        self, cache: Cache, geometries: Sequence[Geometry], label: Label | None = None
    ) -> None:
        label = label or Label()
        self.cache = cache
        self.patience_s = 0.0  # how long the scheduler may still wait in this step
        self.vain_waits = 0  # since the last answer
        self.geometries = {geometry.group: geometry for geometry in geometries}
        self.namespaces = {g.group: label.open(cache, g.identity, g.slot_bytes) for g in geometries}
        self.drops = DropWatch(cache, self.namespaces.values())

    def ask(self, question: Question) -> Answer:
        return _LocalAnswer(self, question)

    def ask_and_wait(self, question: Question) -> Answer:
        """Uses up `patience_s`. A handoff is not waited for, because it takes much longer."""
        answer = _LocalAnswer(self, question)
        if self.patience_s > 0 and self.vain_waits < _MAX_VAIN_WAITS and not question.hint:
            self.vain_waits += 1
            start_s = time.monotonic()
            answer.wait(self.patience_s)
            self.patience_s -= time.monotonic() - start_s
        return answer

    def drop(self) -> None:
        """All at once, because each waits over a second for a shared tier."""
        with ThreadPoolExecutor() as threads:
            for drop in [threads.submit(each.drop) for each in self.namespaces.values()]:
                drop.result()


def _combined(sources: Sequence[bytes]) -> bytes:
    """For blocks that need all of these: the farthest source, or a miss if there is one."""
    if len(sources) == 1:
        return sources[0]
    by_key = zip(*sources, strict=True)
    return bytes(Source.MISS if Source.MISS in found else max(found) for found in by_key)


def _of_whole_blocks(forecast: Forecast, parts: int) -> Forecast:
    """A block belongs to the forecast that has its first part."""
    first, end = -(-forecast.keys.start // parts), -(-forecast.keys.stop // parts)
    return forecast._replace(keys=range(first, end))


class _LocalAnswer:
    def __init__(self, host: Host, question: Question) -> None:
        self._host, self._question = host, question
        self._groups = [group for group in question.keys if group in host.namespaces]
        self._geometries = [host.geometries[group] for group in self._groups]
        parts = [
            Keys(host.namespaces[g.group], g.stored_keys(question.keys[g.group]), question.lease)
            for g in self._geometries
        ]
        self._first_part = 0
        if (hint := question.hint) and (turn := question.turn) and turn.group in host.namespaces:
            key = host.geometries[turn.group].stored_keys(turn.key)
            named = [Keys(host.namespaces[turn.group], key)]
            for group, part in zip(self._groups, parts, strict=True):
                named.append(part._replace(prefix=group not in turn.tails))
            self._operation = host.cache.start_retain(hint.name, named, hint.ttl_s, turn=True)
            self._first_part = 1
        elif question.hint:
            self._operation = question.hint.start(host.cache, parts)
        elif question.needed:
            needed = [question.needed[group] for group in self._groups]
            self._operation = host.cache.start_resume_point(parts, needed)
        elif question.lease:
            self._operation = host.cache.start_lease(
                parts,
                sliding=question.sliding,
                wait=question.wait,
                within=question.within_s,
                overlap=question.overlap,
                min_rate=question.min_rate,
                new_request=question.new_request,
            )
        else:
            self._operation = host.cache.start_find(parts)

    def wait(self, timeout_s: float) -> None:
        last_pause_s = time.monotonic() + timeout_s - 2 * _PAUSE_S
        with contextlib.suppress(Error):  # poll() raises it again.
            self._operation.wait(math.floor(timeout_s * 1000) / 1000)
            while self._operation.poll() is None and time.monotonic() < last_pause_s:
                time.sleep(_PAUSE_S)

    def poll(self) -> list[bytes] | None:
        if self._operation.poll() is None:
            return None
        if self._operation.unavailable:
            raise Error("the manager is unavailable")
        self._host.vain_waits = 0
        answers = self._operation.sources()[self._first_part :]
        sources = {
            g.group: _combined([found[part :: g.parts] for part in range(g.parts)])
            for g, found in zip(self._geometries, answers, strict=True)
        }
        # A pipeline stage without layers of a group lacks nothing of it.
        return [
            sources.get(group, bytes([Source.DRAM]) * len(keys))
            for group, keys in self._question.keys.items()
        ]

    def forecasts(self) -> list[list[Forecast]]:
        by_group = {
            g.group: [_of_whole_blocks(forecast, g.parts) for forecast in forecasts]
            for g, forecasts in zip(self._geometries, self._operation.forecasts, strict=True)
        }
        return [by_group.get(group, []) for group in self._question.keys]

    def is_limited(self) -> bool:
        return self._operation.limited

    def finish(self) -> None:
        self._operation.finish()

    def close(self) -> None:
        self._operation.close()


class Hosts:
    """The scheduler's end of the relay. Each answer tells whether every host has a manager."""

    def __init__(self, count: int, note_connected: Callable[[bool], None]) -> None:
        self.count, self.note_connected = count, note_connected
        self.answers: dict[int, list[list[bytes]]] = {}
        self._numbers = itertools.count()
        self._outbox = Plan()

    @property
    def has_news(self) -> bool:
        plan = self._outbox
        return bool(plan.questions or plan.finishes or plan.releases)

    def ask(self, question: Question) -> Answer:
        number = next(self._numbers)
        self._outbox.questions[number], self.answers[number] = question, []
        return _RelayedAnswer(self, number, question)

    def finish(self, number: int) -> None:
        self._outbox.finishes.append(number)

    def release(self, number: int) -> None:
        del self.answers[number]
        if self._outbox.questions.pop(number, None) is None:
            self._outbox.releases.append(number)

    def take_plan(self) -> Plan:
        plan, self._outbox = self._outbox, Plan()
        return plan

    def receive(self, answers: Sequence[tuple[int, list[bytes]]]) -> None:
        for number, sources in answers:
            if number in self.answers:
                self.answers[number].append(sources)


class _RelayedAnswer:
    def __init__(self, hosts: Hosts, number: int, question: Question) -> None:
        self._hosts, self._number = hosts, number
        self._misses = [bytes(len(keys)) for keys in question.keys.values()]

    def poll(self) -> list[bytes] | None:
        answers = self._hosts.answers[self._number]
        if len(answers) < self._hosts.count:
            return None
        if self._misses:
            self._hosts.note_connected(all(answers))
        if not all(answers):
            return self._misses
        return [_combined(group) for group in zip(*answers, strict=True)]

    def forecasts(self) -> list[list[Forecast]]:
        return []

    def is_limited(self) -> bool:
        return False

    def finish(self) -> None:
        self._hosts.finish(self._number)

    def close(self) -> None:
        self._hosts.release(self._number)


class Relay:
    """A worker's end of the relay. A question that fails is answered with misses.

    A host that has no manager answers with no group at all.
    """

    def __init__(self) -> None:
        self._open: dict[int, Answer] = {}
        self._unanswered: dict[int, Question] = {}
        self._host: Host | None = None
        self._log = RateLimitedLog()

    def start(self, host: Host | None, plan: Plan) -> None:
        self._host = host or self._host
        for number in plan.releases:
            self._unanswered.pop(number, None)
            if answer := self._open.pop(number, None):
                answer.close()
        for number, question in plan.questions.items():
            self._unanswered[number] = question
            try:
                if host:
                    self._open[number] = host.ask(question)
            except Error as error:
                self._log.warn("cannot start a query: %s", error)
        for number in plan.finishes:
            if answer := self._open.get(number):
                answer.finish()

    def take_answers(self) -> list[tuple[int, list[bytes]]]:
        answers = []
        for number, question in list(self._unanswered.items()):
            sources: list[bytes] | None = [bytes(len(keys)) for keys in question.keys.values()]
            try:
                if number in self._open:
                    sources = self._open[number].poll()
            except Error as error:
                self._log.warn("a query failed: %s", error)
                if self._host and self._host.cache.capacity() is None:
                    sources = []
            if sources is not None:
                answers.append((number, sources))
                del self._unanswered[number]
        return answers
