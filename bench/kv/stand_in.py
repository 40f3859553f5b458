"""The vLLM connector's scheduler side, with stand-ins for vLLM and its workers."""

import importlib
import itertools
import sys
import time
from types import SimpleNamespace
from typing import Any, NamedTuple

from kvconnector import stand_in_modules, vllm_config

import orbitkv

BLOCK_TOKENS = 16
STUCK_S = 60
_numbers = itertools.count()


def connector(*names: str) -> tuple[Any, ...]:
    """The connector's modules that need neither vLLM nor torch."""
    sys.modules |= stand_in_modules()
    return tuple(importlib.import_module(f"orbitkv.vllm.{name}") for name in names)


def config_of(manager: Any) -> Any:
    return vllm_config(manager, BLOCK_TOKENS)


class Model(NamedTuple):
    groups: list[tuple[Any, int]]  # each orbitkv.Group, and the bytes of one of its blocks
    readers: int = 1  # ranks that load the same bytes

    def bytes_to_resume(self, blocks: int) -> int:
        return sum(size * len(group.blocks(blocks * BLOCK_TOKENS)) for group, size in self.groups)


class Census(NamedTuple):
    usable_blocks: int
    stranded_bytes: int  # that the next turn would need, but cannot use because others are missing


class Served(NamedTuple):
    hits: int  # blocks
    announcement: Any


class Engine:
    """It serves one prompt at a time, in one step, and has no prefix cache.

    Each block begins with its key, and every load is checked for that.
    """

    def __init__(self, manager: Any, model: Model, longest: int) -> None:
        options, messages, rules, scheduler = connector(
            "_start.config", "_common.messages", "_common.rules", "_scheduler.side"
        )
        config = config_of(manager)
        self.short_loads, self._report = 0, messages.Report
        ids = range(longest + 1)
        table = [SimpleNamespace(block_id=i, is_null=False, block_hash=None) for i in ids]
        self._table = table
        self._tables: dict[str, Any] = {}  # by request
        pool = SimpleNamespace(blocks=table, touch=len, free_blocks=list)
        shapes = [
            messages.Geometry(f"group {number}", {(0, 0): 0}, [size], number)
            for number, (_, size) in enumerate(model.groups)
        ]
        groups = {number: group for number, (group, _) in enumerate(model.groups)}
        self._model, self._rules = model, rules.Rules(groups, BLOCK_TOKENS, BLOCK_TOKENS)
        self._scheduler = scheduler.Scheduler(
            config,
            options.Options(config),
            shapes[0],
            SimpleNamespace(get_blocks=self._tables.get, block_pool=pool),
            shapes[1:],
            self._rules,
        )
        cache, sizes = manager.connect(), [size for _, size in model.groups]
        self._cache, self._memory = cache, cache.allocate(len(ids) * max(sizes))
        self._spaces = [cache.namespace(shape.identity, shape.slot_bytes) for shape in shapes]
        self._layouts = [orbitkv.Layout([orbitkv.Piece(self._memory, size)]) for size in sizes]

    def close(self) -> None:
        self._scheduler.close()
        self._cache.close()

    def serve(
        self,
        hashes: list[bytes],
        block_s: float,
        hands_off: bool = False,
        announced: Any = None,
        **fields: object,
    ) -> Served:
        """Computing a block takes `block_s`. The `fields` replace those of the request."""
        name, tokens = str(next(_numbers)), len(hashes) * BLOCK_TOKENS + 1
        request = SimpleNamespace(
            request_id=name,
            block_hashes=hashes,
            num_tokens=tokens,
            num_prompt_tokens=tokens,
            num_computed_tokens=0,
            num_in_flight_tokens=0,
            shared_prefix_boundary=0,
            mm_features=None,
            lora_request=None,
            kv_transfer_params={"do_remote_decode": hands_off},
        )
        vars(request).update(fields)
        deadline_s = time.monotonic() + STUCK_S
        self._scheduler.add(request, announced)
        table, groups = self._table, len(self._model.groups)
        ids = [block.block_id for block in table]
        self._tables[name] = SimpleNamespace(
            blocks=[table] * groups, get_block_ids=lambda: [ids] * groups
        )
        hit = self._admit(request, deadline_s)
        time.sleep(block_s * (len(hashes) - hit // BLOCK_TOKENS))
        stops = sorted({request.shared_prefix_boundary, tokens - 1} - {0})
        states = [
            (g, ids[stop // BLOCK_TOKENS - 1], stop) for g in self._rules.states for stop in stops
        ]
        self._step({name: tokens - hit}, {name: states})
        request.num_computed_tokens = tokens
        announcement = self._scheduler.announce(name)
        self._scheduler.remove(name)
        while self._scheduler.needs_steps:
            self._step({}, {})
            _pause(deadline_s)
        del self._tables[name]
        return Served(hit // BLOCK_TOKENS, announcement)

    def _admit(self, request: Any, deadline_s: float) -> int:
        """Returns the tokens that were loaded.

        If a load ends early, vLLM keeps what has arrived of a model with only full attention. For
        any other it discards the load, and asks again.
        """
        name = request.request_id
        while True:
            while (hit := self._scheduler.match(request, 0)) is None:
                _pause(deadline_s)
                self._step({}, {})
            self._scheduler.allocated(name, self._tables[name], hit)
            missing_blocks = self._step({}, {})
            if not missing_blocks or len(self._model.groups) == 1:
                loaded: int = hit - missing_blocks * BLOCK_TOKENS
                request.num_computed_tokens = loaded
                self._scheduler.allocated(name, self._tables[name], 0)
                return loaded

    def census(self, hashes: list[bytes], shared: int) -> Census:
        """What the cluster has of a conversation, after its first `shared` blocks."""
        with self._cache.start_find([orbitkv.Keys(s, hashes) for s in self._spaces]) as search:
            search.wait()
            found = search.sources()
        hit = orbitkv.longest_hit([group for group, _ in self._model.groups], found)
        start, stranded = max(hit, shared * BLOCK_TOKENS), 0
        for (group, size), sources in zip(self._model.groups, found, strict=True):
            needed = group.blocks(len(hashes) * BLOCK_TOKENS, start)
            stranded += size * sum(1 for block in needed if sources[block])
        return Census(start // BLOCK_TOKENS - shared, stranded)

    def _step(self, scheduled: dict[str, int], states: dict[str, Any]) -> int:
        """Returns the most blocks that a load has left out, as that of a sliding lease may."""
        missing_blocks = 0
        plan = self._scheduler.plan(
            SimpleNamespace(
                preempted_req_ids=(),
                num_scheduled_tokens=scheduled,
                scheduled_spec_decode_tokens={},
                kv_connector_block_state=SimpleNamespace(boundary_state_offloads=states),
            )
        )
        for load in plan.loads.values():
            for part in list(load.parts()) * self._model.readers:
                missing_blocks = max(missing_blocks, self._load(*part))
        for save in plan.saves.values():
            for part in save.parts():
                self._save(*part)
        self._scheduler.update(
            SimpleNamespace(
                finished_recving=list(plan.loads),
                invalid_block_ids=set(),
                kv_connector_worker_meta=self._report(saves=list(plan.saves)),
            )
        )
        if missing_blocks:
            self.short_loads += 1
        return missing_blocks

    def _heads(self, group: int, ids: list[int]) -> list[memoryview]:
        size = self._model.groups[group][1]
        return [self._memory[i * size : i * size + 16] for i in ids]

    def _load(self, group: int, keys: list[bytes], ids: list[int]) -> int:
        heads = self._heads(group, ids)
        for head in heads:
            head[:] = bytes(16)
        with self._spaces[group].start_restore(keys, self._layouts[group], ids) as restore:
            count: int = restore.wait()
        if [bytes(head) for head in heads[:count]] != [key[:16] for key in keys[:count]]:
            sys.exit("a load has brought wrong bytes")
        return len(keys) - count

    def _save(self, group: int, keys: list[bytes], ids: list[int]) -> None:
        for head, key in zip(self._heads(group, ids), keys, strict=True):
            head[:] = key[:16]
        with self._spaces[group].start_save(keys, self._layouts[group], ids) as save:
            save.wait()


def _pause(deadline_s: float) -> None:
    if time.monotonic() > deadline_s:
        sys.exit(f"a request has not ended within {STUCK_S} s")
    time.sleep(0.001)
