"""The scenarios of bench/kv/cluster that have their own traffic and targets."""

import math
import random
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import kvharness
import kvhosts
from conversations import Conversations, Shape
from fleet import MIB, PAGE, SSD_POOLS, Fleet, Host, model_of, start_hosts
from stand_in import Model

CHAT = Shape(system_prompts=8, system=32, first=96, growth=16, turns=10)
SHORT_CHAT = Shape(system_prompts=8, system=8, first=24, growth=4, turns=10)
POOL_PROMPTS = 32  # the size of a pool, in the longest prompts
WITH_SSD = 8 * MIB, 32 * MIB  # the one host of other proportions, those of the chart's defaults


class Figure(NamedTuple):
    name: str
    value: float
    least: float = -math.inf
    most: float = math.inf


def _dense() -> Model:
    return Model([(model_of("dense").groups[0][0], PAGE)])


def _pool_bytes(model: Model, shape: Shape) -> int:
    return math.ceil(POOL_PROMPTS * model.bytes_to_resume(shape.longest) / MIB) * MIB


def _with_ssds(
    kv: Any, flags: list[str], model: Model, talks: Conversations, hosts: int = 4
) -> Fleet:
    pool_bytes = _pool_bytes(model, talks.shape)
    sizes = [(pool_bytes, SSD_POOLS * pool_bytes)] * hosts
    fleet = Fleet(kv, start_hosts(kv, sizes, flags), model, talks)
    fleet.clients, fleet.block_s = 4, 0.0001
    return fleet


def _open_share(fleet: Fleet) -> float:
    """The share of the open conversations' own blocks from which they can resume."""
    histories = fleet.talks.open_histories()
    blocks = sum(len(hashes) - fleet.talks.shape.system for hashes in histories)
    return fleet.census(histories).usable_blocks / blocks


def _scale_in(kv: Any, flags: list[str], full: bool) -> Iterator[Figure]:
    """The active conversations are twice the size of the pools."""
    fleet = _with_ssds(kv, flags, _dense(), Conversations(SHORT_CHAT, 512))
    if full:
        fleet.age()
    fleet.run(1500)
    for host in fleet.hosts[:2]:
        host.stop()
    yield Figure("active blocks that are kept", _open_share(fleet), least=0.95)


def scale_in(kv: Any, flags: list[str]) -> Iterator[Figure]:
    return _scale_in(kv, flags, full=False)


def scale_in_full(kv: Any, flags: list[str]) -> Iterator[Figure]:
    return _scale_in(kv, flags, full=True)


def _restart(fleet: Fleet, most_lost: float) -> Iterator[Figure]:
    usable, before = fleet.census(fleet.talks.histories.values()).usable_blocks, fleet.traffic()
    fleet.restart_each()
    left = fleet.census(fleet.talks.histories.values()).usable_blocks
    writes, pools = fleet.traffic() - before, sum(host.pool_bytes for host in fleet.hosts)
    yield Figure("active blocks that are lost", 1 - _open_share(fleet), most=0.03)
    yield Figure("usable blocks that are lost", 1 - left / usable, most=most_lost)
    written = writes["ssd_write"] + writes["ssd_moved"]
    yield Figure("SSD writes / the pools' size", written / pools, most=1)


def rolling_restart(kv: Any, flags: list[str]) -> Iterator[Figure]:
    fleet = _with_ssds(kv, flags, _dense(), Conversations(SHORT_CHAT, 96))
    fleet.age()
    fleet.run(1400)
    return _restart(fleet, most_lost=0.05)


def small_ssds(kv: Any, flags: list[str]) -> Iterator[Figure]:
    fleet = Fleet(kv, start_hosts(kv, [WITH_SSD] * 4, flags), _dense(), Conversations(CHAT, 24))
    fleet.clients, fleet.block_s = 4, 0.0001
    fleet.run(1400)
    return _restart(fleet, most_lost=0.125)


def host_loss(kv: Any, flags: list[str]) -> Iterator[Figure]:
    talks = Conversations(CHAT._replace(first=32, growth=8, turns=30), 72)
    fleet = _with_ssds(kv, flags, _dense(), talks, hosts=6)
    fleet.run(2000)
    before = _open_share(fleet)
    fleet.hosts[-1].kill()
    yield Figure("active blocks that are lost", 1 - _open_share(fleet) / before)


def _hybrid_share(kv: Any, flags: list[str], branches: float) -> float:
    talks = Conversations(SHORT_CHAT._replace(branches=branches), 1000)
    fleet = _with_ssds(kv, flags, model_of("mamba"), talks)
    fleet.run(6000)
    counts = fleet.run(4000)
    return counts["hits"] / counts["ideal"]


def linear(kv: Any, flags: list[str]) -> Iterator[Figure]:
    yield Figure("hits / the ideal", _hybrid_share(kv, flags, 0), least=0.99)


def branches(kv: Any, flags: list[str]) -> Iterator[Figure]:
    yield Figure("hits / the ideal", _hybrid_share(kv, flags, 0.15), least=0.97)


def _second_turns(kv: Any, flags: list[str], turnovers: int) -> float:
    """A pool serves popular documents and one-time prompts, and then prompts that return once."""
    length, prompts, gap = 16, 256, 38
    manager = kv.manager(f"--pool-size={prompts * length * PAGE}", *flags)
    blocks, data = manager.connect().namespace("model", PAGE), bytearray(length * PAGE)
    rng = random.Random(1)

    def serve(name: object) -> float:
        found: int = blocks.restore(kvharness.hashes(length, name), data)
        if found < length:
            blocks.save(kvharness.hashes(length, name), data)
        return found / length

    written = hits = 0.0
    while written < turnovers * prompts:
        written += 2 - serve(rng.random()) - serve(int(3 * prompts * rng.random() ** 2.5))
    for number in range(8 * prompts):
        serve(f"chat {number}")
        if number >= gap:
            hits += serve(f"chat {number - gap}")
    return hits


def new_workload(kv: Any, flags: list[str]) -> Iterator[Figure]:
    ratio = _second_turns(kv, flags, 30) / _second_turns(kv, flags, 3)
    yield Figure("an old pool's hits / a young pool's", ratio, least=0.9)


def busy(kv: Any, flags: list[str]) -> Iterator[Figure]:
    """In blocks a second, the links are those of 400 Gbit/s for blocks of 5 MiB."""
    shape = Shape(system_prompts=8, system=64, first=640, growth=64, turns=8)
    pool_bytes, requests = _pool_bytes(_dense(), shape), 1200
    lan = kvhosts.Lan(kv, "abcd", "--catalog-placement=auto", f"--pool-size={pool_bytes}", *flags)
    for manager in lan.managers:
        kvhosts.limit(manager.place, 320)
    talks = Conversations(shape, 108)
    fleet = Fleet(kv, [Host(manager, pool_bytes) for manager in lan.managers], _dense(), talks)
    fleet.clients = 8
    fleet.run(600)
    counts = fleet.run(requests)
    yield Figure("hits / the ideal", counts["hits"] / counts["ideal"], least=0.96)
    yield Figure("loads that end early", counts["short_loads"] / requests)


ALL: dict[str, Callable[[Any, list[str]], Iterator[Figure]]] = {
    each.__name__.replace("_", "-"): each
    for each in (
        scale_in,
        scale_in_full,
        rolling_restart,
        small_ssds,
        host_loss,
        linear,
        branches,
        new_workload,
        busy,
    )
}
