"""OrbitKVTier, a secondary tier for vLLM's OffloadingConnector.

vLLM calls it from the scheduler, so every call to the manager runs on another thread. vLLM asks
about one key at a time; the tier collects the keys of a step and answers them in a later one.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
import itertools
import time
from collections.abc import Callable, Iterable
from typing import Any

from vllm.logger import init_logger
from vllm.platforms import current_platform
from vllm.v1.kv_offload.base import LookupResult, Medium, OffloadKey, get_offload_group_idx
from vllm.v1.kv_offload.tiering.base import JobResult, SecondaryTierManager

from ..._adapter.drops import DropWatch
from ..._adapter.hints import Hint, Retains, Sender
from ..._adapter.options import Options
from ..._adapter.store import Jobs, Lane, Store, find
from ..._client.cache import Keys
from ..._client.chains import Chain
from ..._client.errors import Error
from ..._client.layout import Layout, Piece
from ..._identity.model import digest
from ..._identity.weights import Checksums, UnseenEngine, Weights
from .._common.options import DROP_ON_RESET
from .._internals import features
from .._internals.callers import configs_of_tier
from .._internals.engine import Engine, find_engine
from .._internals.kernels import cpu_kernel
from .._internals.name_checks import check_names
from .._internals.release import (
    PRIMARY_TIER_KEYWORDS,
    allocate_chunks,
    chunk_ends,
    naming_the_releases,
    primary_memory,
)
from .._internals.scheduling import evict_uncomputed
from .._start.identity import (
    cache_identity,
    has_only_attention,
    model_identity,
    overrides_of,
    stored_config,
)
from .._start.launchers import TORCHRUN, has_scheduler_in_each_rank
from .contents import ContentGuard
from .requests import TierRequest
from .taint import TaintWatch

_logger = init_logger("vllm.orbitkv")

# About as many as a GPU's cache holds, from which vLLM offers them again.
_MAX_LOADED_KEYS = 1 << 17
# The keywords that belong to vLLM's base class.
_BASE_OPTIONS = ("tier_type", "backpressure_detector", "access_mode", *PRIMARY_TIER_KEYWORDS)


def _device() -> object:
    if not current_platform.is_cpu():
        return current_platform.get_device_name()
    return list(cpu_kernel())


def _identity(
    vllm_config: Any,
    kv_cache_config: Any,
    config: Any,
    options: Options,
    engine: Engine | None = None,
) -> dict[str, object]:
    parallel, draft = config.parallel, vllm_config.speculative_config
    model = vllm_config.model_config
    common = model_identity(vllm_config, options, engine, sees_workers=False)
    # "draft" has the method, and keys with another lookahead differ anyway.
    common.pop("speculation", None)
    identity = {
        **common,
        "interface": "secondary tier",
        "config": digest([stored_config(model), overrides_of(model)]),
        "draft": draft and [draft.method, None if "draft_model" in common else draft.model],
        # These decide which attention kernel the workers choose, and it orders a block's bytes.
        "attention": digest(dataclasses.asdict(vllm_config.attention_config)),
        "device": _device(),
        "layout": [config.kv_cache_layout, config.canonical_layout, config.replicated_layout],
        "groups": digest([dataclasses.astuple(group) for group in config.groups]),
        "chunk": dataclasses.astuple(config.cache),
        "ranks": [parallel.tp_size, parallel.pp_size, parallel.pcp_size, parallel.dcp_size],
    }
    # The specs of attention layers follow from the entries above.
    if kv_cache_config is not None and not has_only_attention(kv_cache_config):
        identity["cache"] = digest(cache_identity(kv_cache_config))
    return identity


class _OffloadingEngine:
    """An engine whose primary tier keeps its KV until the connector is reset."""

    def __init__(self, engine: Engine | UnseenEngine) -> None:
        self._engine = engine
        self.has_offloaded = False

    def checksums(self) -> Checksums | None:
        return self._engine.checksums()

    def holds_kv(self) -> bool:
        return self.has_offloaded or self._engine.holds_kv()


class OrbitKVTier(SecondaryTierManager):  # type: ignore[misc]
    medium = Medium.STORAGE

    @naming_the_releases()
    def __init__(self, offloading_spec: Any, *args: Any, **given: Any) -> None:
        base = {name: given.pop(name) for name in _BASE_OPTIONS if name in given}
        super().__init__(offloading_spec, *args, **base)
        config = offloading_spec.config
        name, switches = f"vllm-{config.engine_id:.64}", {DROP_ON_RESET: False}
        options = Options(name, given, "secondary_tiers", switches)
        if given.get(DROP_ON_RESET):  # vLLM's hook for a reset cannot report a failed drop.
            raise Error(f"OrbitKVTier takes {DROP_ON_RESET} only as false")
        vllm_config, kv_cache_config = configs_of_tier()
        if vllm_config is None:
            raise Error("OrbitKVTier must be created by vLLM's OffloadingConnector")
        check_names(*features.of_tier(vllm_config))
        if has_scheduler_in_each_rank(vllm_config):
            raise Error(f"OrbitKVTier does not support {TORCHRUN}")
        if config.parallel.dcp_size * config.parallel.pcp_size > 1:
            _logger.warning(
                "OrbitKVTier is untested with context parallelism; OrbitKVConnector supports "
                "--decode-context-parallel-size"
            )
        options.label.model = vllm_config.model_config.served_model_name
        self._engine = find_engine(shares_media=False)
        identity = _identity(vllm_config, kv_cache_config, config, options, self._engine)
        self._holder = _OffloadingEngine(self._engine or UnseenEngine())
        self._weights = Weights(self._holder)
        self._cache = options.connect_and_watch("tier")
        self._store = Store(self._cache, options, identity, self.block_size_bytes)
        self._layout = Layout([Piece(primary_memory(self), self.block_size_bytes)])
        # vLLM needs a prefix of a full-attention group, but only some chunks of a windowed one.
        self._windowed = {g.group_id for g in config.groups if g.sliding_window_size_in_chunks}
        self._contents = ContentGuard(vllm_config, self._engine)
        self._taint = TaintWatch(vllm_config.model_config)
        self._retains, self._hints = Retains(), Sender()
        self._requests: dict[str, TierRequest] = {}
        self._asked: dict[str, tuple[dict[bytes, Any], dict[int, list[bytes]]]] = {}
        self._lookups: Jobs[tuple[dict[bytes, Any], dict[bytes, bool]]] = Jobs("lookup")
        self._transfers: Jobs[tuple[Any, int, float]] = Jobs("load", "store")
        # Loaded chunks are not stored again, or they would return after a drop. The newest is last.
        # Each has the last drop before its load.
        self._loaded: collections.OrderedDict[bytes, int] = collections.OrderedDict()
        self._drops = DropWatch(self._cache, [self._store])
        self._skipped: list[Any] = []  # the results of jobs that copy nothing
        self._saves = self._engine is not None and self._engine.can_save()
        self._suffix = self._weights.suffix
        if self._engine:
            self._engine.watch(self._weights, None if DROP_ON_RESET in given else self._drop)
        # Only a scheduler with priorities withdraws requests from a step.
        self._withdraws = vllm_config.scheduler_config.policy != "fcfs"
        self._processed: dict[str, int] = {}  # the tokens of each running request
        _logger.info("OrbitKV chunks have the identity %s", self._store.identity)

    def on_new_request(self, req_context: Any) -> Any:
        """A prefetch needs nothing: vLLM gives no keys before it looks them up and loads them."""
        self._follow_drops()
        self._requests[req_context.req_id] = TierRequest()
        self._contents.add(req_context.req_id)
        for hint in self._retains.arrive(req_context.req_id, req_context.kv_hints):
            if hint.action == "release":
                self._send(hint, [])
        return super().on_new_request(req_context)

    def on_request_finished(self, req_context: Any) -> None:
        """Retains the prefix of each full-attention group, and the other chunks that were used."""
        request = self._requests.pop(req_context.req_id, None) or TierRequest()
        self._contents.remove(req_context.req_id)
        if not (hints := self._retains.end(req_context.req_id)):
            return
        groups: dict[int, list[bytes]] = {}
        ends = chunk_ends(req_context)
        for key in sorted(ends, key=ends.__getitem__):
            if (group := get_offload_group_idx(key)) not in self._windowed or key in request.copied:
                groups.setdefault(group, []).append(key)
        for hint in hints:
            self._send(hint, [self._store.part(keys, False) for keys in groups.values()])

    def _send(self, hint: Hint, parts: list[Keys]) -> None:
        self._hints.send(hint, lambda: hint.start(self._cache, parts))

    def lookup(self, key: OffloadKey, req_context: Any) -> Any:
        if not self._contents.may_share(key, req_context):
            return LookupResult.MISS
        if req_context.req_id not in self._requests:
            self._requests[req_context.req_id] = TierRequest()
        answers = self._requests[req_context.req_id].answers
        if answers.get(key) is LookupResult.RETRY:
            self._take_answers()
        elif key not in answers:
            answers[key] = LookupResult.RETRY
            _, groups = self._asked.setdefault(req_context.req_id, (answers, {}))
            groups.setdefault(get_offload_group_idx(key), []).append(key)
        return answers[key]

    def on_schedule_end(self, context: Any) -> None:
        self._follow_weights()
        self._contents.find_requests()
        if self._engine:
            self._taint.check(self._engine.scheduler.running)
        if self._engine and self._withdraws:
            self._evict_withdrawn(self._engine.scheduler, context.preempted_req_ids)
        self._take_answers()
        self._hints.poll()
        asked, self._asked = self._asked, {}
        for answers, groups in asked.values():
            misses = dict.fromkeys(itertools.chain(*groups.values()), False)
            if self._has_current_keys():
                call = functools.partial(self._find, answers, groups)
                self._lookups.submit("lookup", call, (answers, misses))
            else:
                answers.update(dict.fromkeys(misses, LookupResult.MISS))

    def submit_store(self, job: Any) -> None:
        may_save = self._saves and self._has_current_keys() and not self._taint.is_tainted
        if may_save and not self._builds_on_dropped_chunks(job):
            save = functools.partial(self._store.save, drop_mark=self._drops.known.mark)
            self._submit("store", save, job)
        else:
            self._skipped.append(JobResult(job.job_id, True))

    def _follow_drops(self) -> None:
        before = self._drops.known.last
        if self._drops.follow() and self._drops.known.last > before:
            for request in self._requests.values():
                request.is_older_than_drop = True

    def _builds_on_dropped_chunks(self, job: Any) -> bool:
        """vLLM's caches keep the chunks that were loaded before a drop."""
        self._follow_drops()
        request, last = self._request_of(job), self._drops.known.last
        if last and request.is_older_than_drop is None:
            drops = (self._loaded.get(key, last) for key in chunk_ends(job.req_context))
            request.is_older_than_drop = min(drops, default=last) < last
        return bool(request.is_older_than_drop)

    def submit_load(self, job: Any) -> None:
        if not allocate_chunks(job):
            self._skipped.append(JobResult(job.job_id, True))  # vLLM asks for success then.
        elif self._weights.is_verified and self._has_current_keys():
            self._submit("load", self._store.restore, job)
        else:
            self._transfers.submit("load", lambda: (job, 0, 0.0), (job, 0, 0.0))

    def get_finished_jobs(self) -> list[Any]:
        results, self._skipped = self._skipped, []
        for job, done, seconds in self._transfers.take_results():
            keys = list(job.keys)
            result = JobResult(job.job_id, done == len(keys))
            result.transfer_time, result.transfer_bytes = seconds, done * self.block_size_bytes
            answers = self._request_of(job).answers
            if job.is_promotion:  # a load
                self._note_loaded(keys[:done], self._request_of(job))
            else:
                # A preempted request asks again for chunks that were missing when it arrived.
                # A store skips the loaded chunks, so it proves nothing about those.
                stored = (key for key in keys[:done] if key not in self._loaded)
                answers.update(dict.fromkeys(stored, LookupResult.HIT))
            if job.is_promotion and not result.success:
                result.successful_keys = keys[:done]
                # Otherwise the request would be told of a hit again, and would never be computed.
                answers.update(dict.fromkeys(keys[done:], LookupResult.MISS))
            results.append(result)
        return results

    def drain_jobs(self) -> None:
        """Only a reset of vLLM's cache calls this. The weights may have changed."""
        self._transfers.drain()
        self._holder.has_offloaded = False
        self._weights.replaced()
        self._follow_weights()

    def _drop(self) -> bool:
        try:
            self._store.drop()
        except Error as error:
            _logger.warning("engines may still get chunks from before the reset: %s", error)
            return False
        return True

    def shutdown(self) -> None:
        self._lookups.close()
        self._transfers.close()
        self._cache.close()
        # vLLM cannot unmap its primary tier while a view of it exists.
        self.__dict__.pop("_layout", None)

    def _follow_weights(self) -> None:
        self._weights.verify()
        if self._suffix != self._weights.suffix:
            self._transfers.drain()  # A job names its chunks when it starts.
            self._suffix = self._weights.suffix
            self._store.use_suffix(self._suffix)
        if self._engine and self._engine.scheduler.running:
            self._holder.has_offloaded = True

    def _has_current_keys(self) -> bool:
        """vLLM's keys do not tell the chunks of older weights from the others."""
        if self._weights.has_foreign_code:
            return False
        return self._suffix == self._weights.suffix and not self._weights.holds_older_kv

    def _evict_withdrawn(self, scheduler: Any, preempted: Iterable[str]) -> None:
        for request_id in preempted:
            if request := scheduler.requests.get(request_id):
                hashes = self._processed.get(request_id, 0) // scheduler.hash_block_size
                evict_uncomputed(scheduler.kv_cache_manager, request, hashes)
        self._processed = {
            request.request_id: request.num_computed_tokens - request.num_in_flight_tokens
            for request in scheduler.running
        }

    def _request_of(self, job: Any) -> TierRequest:
        """A job may outlast its request."""
        return self._requests.get(job.req_context.req_id) or TierRequest()

    def _take_answers(self) -> None:
        for answers, found in self._lookups.take_results():
            for key, hit in found.items():
                answers[key] = LookupResult.HIT if hit else LookupResult.MISS
                if not hit:  # vLLM asks only for chunks that it lacks, and now computes this one.
                    self._loaded.pop(key, None)

    def _note_loaded(self, keys: Iterable[bytes], request: TierRequest) -> None:
        for key in keys:
            self._loaded[key] = 0 if request.is_older_than_drop else self._drops.known.last
            self._loaded.move_to_end(key)
        while len(self._loaded) > _MAX_LOADED_KEYS:
            self._loaded.popitem(last=False)

    def _find(
        self, answers: dict[bytes, Any], groups: dict[int, list[bytes]]
    ) -> tuple[dict[bytes, Any], dict[bytes, bool]]:
        """All groups of a request share one round of discovery."""
        parts = [self._store.part(keys, g not in self._windowed) for g, keys in groups.items()]
        found = itertools.chain(*find(self._cache, parts))
        return answers, dict(zip(itertools.chain(*groups.values()), found, strict=True))

    def _may_store(self, key: bytes, job: Any) -> bool:
        return key not in self._loaded and self._contents.may_share(key, job.req_context)

    def _submit(
        self, lane: Lane, copy: Callable[[list[bytes], Layout, list[int]], int], job: Any
    ) -> None:
        self._holder.has_offloaded = True
        request = self._request_of(job)
        keys = request.chain(job, self._windowed)
        if job.req_context.kv_hints:
            request.copied.update(keys)

        places = [i for i, key in enumerate(keys) if lane == "load" or self._may_store(key, job)]
        chosen = Chain.linked((keys[i] for i in places), (keys.parents[i] for i in places))
        chunk_ids = job.chunk_ids[places].tolist()

        def run() -> tuple[Any, int, float]:
            start_s = time.monotonic()
            copied = copy(chosen, self._layout, chunk_ids) if places else 0
            done = places[copied] if copied < len(places) else len(keys)
            return job, done, time.monotonic() - start_s

        self._transfers.submit(lane, run, (job, 0, 0.0))
