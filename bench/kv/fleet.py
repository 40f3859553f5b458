"""The hosts of bench/kv/cluster, and the clients that send them requests."""

import collections
import contextlib
import json
import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from conversations import Conversations, Ideal, Turn
from kvharness import wait_for
from stand_in import BLOCK_TOKENS, Census, Engine, Model

import orbitkv

PAGE, MIB = 4096, 1 << 20
SSD_POOLS = 16  # the size of an SSD, in pools
USABLE_SSD = 0.83  # what the ideal cache gets of each
PAUSE_S = 0.02  # of a client between its requests
CANDIDATES_S = 5.1  # until a manager has forgotten the answers of the catalog
ROLLOUT_S = 2  # between the return of one manager and the stop of the next
SETTLE_S = 60
AGED_TURNOVERS = 1.2


def model_of(name: str) -> Model:
    group = orbitkv.Group
    full = (group(BLOCK_TOKENS), PAGE)
    if name == "windows":
        return Model([full] + [(group(BLOCK_TOKENS, "window", 127), 2 * PAGE)] * 2)
    if name == "mamba":
        return Model([full] + [(group(BLOCK_TOKENS, "state"), 16 * PAGE)] * 2)
    return Model([(group(BLOCK_TOKENS), 2 * PAGE)], readers=4 if name == "mla" else 1)


class Host:
    """An SSD holds a copy of the pool, so the larger of the two is the host's capacity."""

    def __init__(self, manager: Any, pool_bytes: int, ssd_bytes: int = 0) -> None:
        self.manager, self.pool_bytes = manager, pool_bytes
        self.capacity = max(pool_bytes, ssd_bytes)
        self.usable = max(pool_bytes, USABLE_SSD * ssd_bytes)
        self.is_up = self.has_engines = True
        self.idle_engines: list[Engine] = []
        self._earlier: collections.Counter[str] = collections.Counter()

    def start(self) -> None:
        self.manager.start()
        self.is_up = True

    def stop(self) -> None:
        self.close_engines()
        self._earlier = self.traffic()
        self.manager.stop()
        self.is_up = False

    def kill(self) -> None:
        self.close_engines()
        self.manager.kill()
        self.is_up = False

    def remove(self) -> None:
        address = f"{self.manager.host}:{self.manager.http_port}"
        command = [sys.executable, "-m", "orbitkv", "drain", "--manager", address]
        subprocess.run(command, check=True, capture_output=True, timeout=SETTLE_S)
        self.stop()

    def traffic(self) -> collections.Counter[str]:
        """In bytes, since its first start."""
        metrics = self.manager.metrics() if self.is_up else {}
        names = "save", "ssd_write", "ssd_moved"
        now = {name: int(metrics.get(f"orbitkv_{name}_bytes_total", 0)) for name in names}
        return self._earlier + collections.Counter(now)

    def close_engines(self) -> None:
        while self.idle_engines:
            self.idle_engines.pop().close()

    def members(self) -> int:
        return len(json.loads(self.manager.get("/status")[1])["cluster"]["members"])


def start_hosts(kv: Any, sizes: list[tuple[int, int]], flags: list[str]) -> list[Host]:
    """Each has a pool and an SSD of these sizes. The first has a replica of the catalog."""
    etcd, hosts = kv.etcd(), []
    for name, (pool_bytes, ssd_bytes) in zip("abcdefgh", sizes, strict=False):
        own = ["--catalog-placement=auto", f"--pool-size={pool_bytes}"]
        if ssd_bytes:
            own += [f"--ssd-cache-capacity={ssd_bytes}", f"--ssd-cache-path={kv.directory / name}"]
        hosts.append(Host(kv.member(etcd, name, "a", *own, *flags), pool_bytes, ssd_bytes))
    return hosts


class Fleet:
    """Nothing waits for moves or for the catalog between its requests."""

    def __init__(self, kv: Any, hosts: list[Host], model: Model, talks: Conversations) -> None:
        self.hosts, self.talks, self._model = hosts, talks, model
        self.routing, self.clients, self.block_s = "random", 3, 0.001
        self._ideal, self._rng = Ideal(model, talks.shape), random.Random(2)
        self._lock = threading.Lock()
        self._busy: set[int] = set()
        for host in hosts:
            kv.callback(host.kill)
        self.await_members()

    def running(self) -> list[Host]:
        return [host for host in self.hosts if host.is_up]

    def usable_capacity(self) -> float:
        return sum(host.usable for host in self.running())

    def traffic(self) -> collections.Counter[str]:
        return sum((host.traffic() for host in self.hosts), collections.Counter())

    def await_members(self) -> None:
        up = self.running()
        wait_for(lambda: all(host.members() == len(up) for host in up), "the members", SETTLE_S)
        for host in up:
            host.manager.post("/cache/sync")

    def restart_each(self) -> None:
        for host in self.hosts:
            host.stop()
            host.start()
            self.await_members()
            time.sleep(ROLLOUT_S)

    @contextlib.contextmanager
    def engine(self, host: Host) -> Iterator[Engine]:
        with self._lock:
            if not host.idle_engines:
                longest = self.talks.shape.longest
                host.idle_engines.append(Engine(host.manager, self._model, longest))
            engine = host.idle_engines.pop()
        yield engine
        host.idle_engines.append(engine)

    def _route(self, turn: Turn) -> list[Host]:
        """The host of a request, or those of its prefill and its decode. None may be running."""
        serving = [host for host in self.running() if host.has_engines]
        if self.routing == "handoff":
            halves = self.hosts[:2], self.hosts[2:]
            return [self._rng.choice([h for h in half if h in serving]) for half in halves]
        if not serving:
            return []
        if self.routing == "random":
            return [self._rng.choice(serving)]
        rest, home = divmod(turn.name, len(self.hosts))
        return [self.hosts[home] if self.hosts[home] in serving else serving[rest % len(serving)]]

    def _request(self, _number: int) -> collections.Counter[str]:
        """What a decode engine has to compute counts against the prefill's hits."""
        with self._lock:
            turn = self.talks.next(self._busy)
            if not (chosen := self._route(turn)):
                return collections.Counter()
            self._busy.add(turn.name)
            counts = collections.Counter(ideal=self._ideal.serve(turn, self.usable_capacity()))
        counts["hits"], announced = len(turn.hashes), None
        for host in chosen:
            with self.engine(host) as engine:
                engine.short_loads, hands_off = 0, host is not chosen[-1]
                hits, announced = engine.serve(turn.hashes, self.block_s, hands_off, announced)
                counts.update(hits=hits - len(turn.hashes), short_loads=engine.short_loads)
        time.sleep(PAUSE_S)
        with self._lock:
            self._busy.remove(turn.name)
        return counts

    def run(self, requests: int) -> collections.Counter[str]:
        """Counts `hits`, the `ideal` hits and `short_loads`."""
        total: collections.Counter[str] = collections.Counter()
        with ThreadPoolExecutor(self.clients) as pool:
            for counts in pool.map(self._request, range(requests)):
                total.update(counts)
        return total

    def age(self) -> None:
        """Fills the hosts with conversations that have ended, each in one request."""
        size = self._model.bytes_to_resume(self.talks.shape.longest - self.talks.shape.system)
        for number in range(int(AGED_TURNOVERS * self.usable_capacity() / size)):
            turn = self.talks.ended()
            self._ideal.serve(turn, self.usable_capacity())
            with self.engine(self.hosts[number % len(self.hosts)]) as engine:
                engine.serve(turn.hashes, self.block_s, False, None)

    def census(self, histories: Iterable[list[bytes]]) -> Census:
        self.await_members()
        time.sleep(CANDIDATES_S)
        with self.engine(self.running()[-1]) as engine:
            counts = [engine.census(hashes, self.talks.shape.system) for hashes in histories]
        return Census(sum(c.usable_blocks for c in counts), sum(c.stranded_bytes for c in counts))
