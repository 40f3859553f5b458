"""The scheduler's way to the managers beside an engine's ranks, on one host or on several."""

from __future__ import annotations

import contextlib
import logging
import math
import threading
import time
from collections.abc import Callable, Iterator

from ..._adapter.drops import Drops
from ..._adapter.hints import Hint, Sender
from ..._client.chains import Chain
from ..._client.errors import Error, RateLimitedLog
from .._common.hosts import Answer, Host, Hosts
from .._common.messages import Geometry, Plan, Question, Report
from .._common.rules import Rules
from .._start.config import Options


class _Connection:
    """An engine is connected only if each of its hosts is."""

    def __init__(self, report: Callable[[bool], None]) -> None:
        self._report, self._lock = report, threading.Lock()
        self._local = self._hosts = True

    def note_local(self, is_connected: bool) -> None:
        with self._lock:
            self._local = is_connected
            self._report(self._local and self._hosts)

    def note_hosts(self, are_connected: bool) -> None:
        if are_connected == self._hosts:
            return
        if not are_connected:
            logging.getLogger("orbitkv").warning(
                "OrbitKV caches nothing until each of this engine's hosts has a manager"
            )
        with self._lock:
            self._hosts = are_connected
            self._report(self._local and self._hosts)


class Managers:
    """The first of the `geometries` names the engine in handoffs and KV events."""

    def __init__(self, options: Options, geometries: list[Geometry]) -> None:
        self.geometry, self.geometries = geometries[0], geometries
        own = [each for each in geometries if each.host == self.geometry.host]
        connection = _Connection(options.report_connection)
        cache = options.connect_and_watch("scheduler", connection.note_local)
        self.local = Host(cache, own, options.label)
        self.local.patience_s = self._wait_s = options.scheduler_wait_s
        self.timeout_s = options.query_timeout_s
        host_count = len({each.host for each in geometries})
        self._relay = Hosts(host_count, connection.note_hosts) if host_count > 1 else None
        self._sender = Sender()
        self._drops: dict[str, Drops] = {}  # by host

    @property
    def are_several(self) -> bool:
        return self._relay is not None

    @property
    def need_steps(self) -> bool:
        if self._relay and self._relay.has_news:
            return True
        return bool(self._sender)

    def block_bytes(self, group: int) -> int:
        """Of one of vLLM's blocks, in the pool of this host."""
        geometry = self.local.geometries.get(group)
        return geometry.parts * sum(geometry.slot_bytes) if geometry else 0

    def bytes_of(self, rules: Rules, tokens: range) -> int:
        """Of a hit with these tokens, likewise."""
        if not tokens:
            return 0
        return sum(
            len(group.blocks(tokens.stop, tokens.start)) * self.block_bytes(number)
            for number, group in rules.groups.items()
        )

    def ask(self, question: Question) -> Answer:
        return (self._relay or self.local).ask(question)

    def ask_urgently(self, question: Question) -> Answer:
        """On one host, this may use up what the step has left of orbitkv.scheduler_wait_ms."""
        if self._relay:
            return self._relay.ask(question)
        return self.local.ask_and_wait(question)

    def send(self, question: Question) -> None:
        """For a question whose answer nobody needs."""
        self._sender.send(question.hint, lambda: self.ask(question))

    def send_hint(self, hint: Hint, keys: dict[int, Chain]) -> None:
        self.send(Question(keys, lease=True, hint=hint))

    def last_drop(self) -> int:
        """It rises with each drop of the engine's namespaces. Other hosts report with a step."""
        self.local.drops.follow()
        self._drops[self.geometry.host] = self.local.drops.known
        return max(each.last for each in self._drops.values())

    def drop_marks(self) -> dict[str, int | None]:
        """For saves of blocks that are newer than the latest result of last_drop()."""
        return {host: each.mark for host, each in self._drops.items()}

    def new_plan(self) -> Plan:
        """Call it once in each step. The plan has the questions that the workers must pass on."""
        self.local.patience_s = self._wait_s
        if self._sender:
            self._sender.poll()
        return self._relay.take_plan() if self._relay else Plan()

    def receive(self, report: Report) -> None:
        """Call last_drop() next if it has drops."""
        self._drops.update(report.drops)
        if self._relay:
            self._relay.receive(report.answers)


class Probe:
    """Asks which keys exist, one question at a time, and never waits. It is true while one is open.

    Errors are logged only with a `warning`, because the searches report them too.
    """

    def __init__(self, managers: Managers, warning: str = "") -> None:
        self.asked_s = -math.inf
        self._managers, self._warning, self._log = managers, warning, RateLimitedLog()
        self._answer: Answer | None = None

    def __bool__(self) -> bool:
        return self._answer is not None

    def ask(self, keys: dict[int, Chain]) -> None:
        assert self._answer is None
        self.asked_s = time.monotonic()
        with self._ending_on_errors():
            self._answer = self._managers.ask(Question(keys, lease=False))

    def poll(self) -> list[bytes]:
        """The Sources of each group, once. Empty before that, and if the question has failed."""
        sources = None
        if self._answer is not None:
            with self._ending_on_errors():
                sources = self._answer.poll()
            if sources is not None or time.monotonic() >= self.asked_s + self._managers.timeout_s:
                self.close()
        return sources or []

    def close(self) -> None:
        if self._answer is not None:
            self._answer.close()
            self._answer = None

    @contextlib.contextmanager
    def _ending_on_errors(self) -> Iterator[None]:
        try:
            yield
        except Error as error:
            if self._warning:
                self._log.warn(self._warning, error)
            self.close()
