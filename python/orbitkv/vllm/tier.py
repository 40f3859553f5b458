"""A secondary tier for vLLM's OffloadingConnector. Put this in its `secondary_tiers`:

{"type": "OrbitKVTier", "module_path": "orbitkv.vllm.tier"}

vLLM calls it from the scheduler, so every call to the manager runs on another thread. vLLM asks
about one key at a time; the tier collects the keys of a step and answers them in a later one.
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
import time
from collections.abc import Callable
from typing import Any

import torch
from vllm.logger import init_logger
from vllm.platforms import current_platform
from vllm.v1.kv_offload.base import LookupResult, Medium, OffloadKey, get_offload_group_idx
from vllm.v1.kv_offload.tiering.base import JobResult, SecondaryTierManager

from .._chains import Chain
from .._client import Keys
from .._errors import Error
from .._hints import Hint, Retains, Sender
from .._identity import digest, from_caller
from .._layout import Layout, Piece
from .._options import Options
from .._store import Jobs, Lane
from .._store_sets import GroupStore, find
from ._identity import cache_identity, has_only_attention, model_identity, stored_config

__all__ = ["OrbitKVTier"]

_logger = init_logger("vllm.orbitkv")

# The keywords that belong to vLLM's base class.
_BASE_OPTIONS = ("backpressure_detector", "access_mode")


class _Answers(dict[bytes, Any]):
    """What one request has been told about each key. vLLM keeps it in the request's context."""


class _Copied(set[bytes]):
    """The keys that a request with hints has stored or loaded."""


class _Chunks:
    """One request's keys by group and end token, as far as they have been read from its context."""

    def __init__(self) -> None:
        self.count = 0
        self.keys: dict[tuple[int, int], bytes] = {}
        self.tokens: dict[int, int] = {}  # in a chunk of each group

    def parent(self, group: int, end: int) -> bytes:
        """A key may end inside a chunk."""
        return self.keys.get((group, end - 1 - (end - 1) % self.tokens.get(group, 1)), b"")


def _device() -> object:
    if not current_platform.is_cpu():
        return current_platform.get_device_name()
    from vllm import _cpu_ops

    return [
        _cpu_ops.cpu_attn_reshape_and_cache.__module__,
        torch.backends.cpu.get_cpu_capability(),
        torch.cpu._is_amx_tile_supported(),
    ]


def _identity(
    vllm_config: Any, kv_cache_config: Any, config: Any, options: Options
) -> dict[str, object]:
    if vllm_config.lora_config and not options.model_fingerprint:
        raise Error(
            "OrbitKVTier does not support LoRA unless orbitkv.model_fingerprint names the weights "
            "and all adapters"
        )
    parallel, draft = config.parallel, vllm_config.speculative_config
    model = vllm_config.model_config
    common = model_identity(vllm_config, options, sees_workers=False)
    # "draft" has the method, and keys with another lookahead differ anyway.
    common.pop("speculation", None)
    identity = {
        **common,
        "interface": "secondary tier",
        "config": digest([stored_config(model), model.hf_overrides]),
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


class OrbitKVTier(SecondaryTierManager):  # type: ignore[misc]
    medium = Medium.STORAGE

    def __init__(
        self, offloading_spec: Any, primary_kv_view: memoryview, tier_type: str, **given: Any
    ) -> None:
        base = {name: given.pop(name) for name in _BASE_OPTIONS if name in given}
        super().__init__(offloading_spec, primary_kv_view, tier_type, **base)
        config = offloading_spec.config
        options = Options(f"vllm-{config.engine_id:.64}", given, "secondary_tiers")
        # A tier is given no more than the model's name.
        vllm_config, kv_cache_config = from_caller("VllmConfig"), from_caller("KVCacheConfig")
        if vllm_config is None:
            raise Error("OrbitKVTier must be created by vLLM's OffloadingConnector")
        identity = _identity(vllm_config, kv_cache_config, config, options)
        self._cache = options.connect("tier")
        self._store = GroupStore(self._cache, options, identity, self.block_size_bytes)
        self._layout = Layout([Piece(primary_kv_view, self.block_size_bytes)])
        # vLLM needs a prefix of a full-attention group, but only some chunks of a windowed one.
        self._windowed = {g.group_id for g in config.groups if g.sliding_window_size_in_chunks}
        self._retains, self._hints = Retains(), Sender()
        self._asked: dict[str, tuple[_Answers, dict[int, list[bytes]]]] = {}
        self._lookups: Jobs[tuple[_Answers, dict[bytes, bool]]] = Jobs("lookup")
        self._transfers: Jobs[tuple[Any, int, float]] = Jobs("load", "store")
        _logger.info("OrbitKV chunks have the identity %s", self._store.identity)

    def on_new_request(self, req_context: Any) -> Any:
        """A prefetch needs nothing: vLLM gives no keys before it looks them up and loads them."""
        for hint in self._retains.arrive(req_context.req_id, req_context.kv_hints):
            if hint.action == "release":
                self._send(hint, [])
        return super().on_new_request(req_context)

    def on_request_finished(self, req_context: Any) -> None:
        """Retains the prefix of each full-attention group, and the other chunks that were used."""
        if not (hints := self._retains.end(req_context.req_id)):
            return
        groups: dict[int, list[bytes]] = {}
        ends: dict[OffloadKey, int] = getattr(req_context, "_offload_key_positions", {})
        copied = req_context.get_state(_Copied) or ()
        for key in sorted(ends, key=ends.__getitem__):
            if (group := get_offload_group_idx(key)) not in self._windowed or key in copied:
                groups.setdefault(group, []).append(key)
        for hint in hints:
            self._send(hint, [self._store.part(keys, False) for keys in groups.values()])

    def _send(self, hint: Hint, parts: list[Keys]) -> None:
        self._hints.send(hint, lambda: hint.start(self._cache, parts))

    def lookup(self, key: OffloadKey, req_context: Any) -> Any:
        answers = self._answers(req_context)
        if answers.get(key) is LookupResult.RETRY:
            self._take_answers()
        elif key not in answers:
            answers[key] = LookupResult.RETRY
            _, groups = self._asked.setdefault(req_context.req_id, (answers, {}))
            groups.setdefault(get_offload_group_idx(key), []).append(key)
        return answers[key]

    def on_schedule_end(self, context: object) -> None:
        self._take_answers()
        self._hints.poll()
        asked, self._asked = self._asked, {}
        for answers, groups in asked.values():
            misses = dict.fromkeys(itertools.chain(*groups.values()), False)
            call = functools.partial(self._find, answers, groups)
            self._lookups.submit("lookup", call, (answers, misses))

    def submit_store(self, job: Any) -> None:
        self._submit("store", self._store.save, job)

    def submit_load(self, job: Any) -> None:
        self._submit("load", self._store.restore, job)

    def get_finished_jobs(self) -> list[Any]:
        results = []
        for job, done, seconds in self._transfers.take_results():
            keys = list(job.keys)
            result = JobResult(job.job_id, done == len(keys))
            result.transfer_time, result.transfer_bytes = seconds, done * self.block_size_bytes
            answers = self._answers(job.req_context)
            if not job.is_promotion:
                # A preempted request asks again for chunks that were missing when it arrived.
                answers.update(dict.fromkeys(keys[:done], LookupResult.HIT))
            elif not result.success:
                result.successful_keys = keys[:done]
                # Otherwise the request would be told of a hit again, and would never be computed.
                answers.update(dict.fromkeys(keys[done:], LookupResult.MISS))
            results.append(result)
        return results

    def drain_jobs(self) -> None:
        """Only a reset of vLLM's cache calls this. The weights may have changed."""
        self._transfers.drain()
        self._store.forget()

    def shutdown(self) -> None:
        self._lookups.close()
        self._transfers.close()
        self._cache.close()
        # vLLM cannot unmap its primary tier while a view of it exists.
        self.__dict__.pop("_layout", None)

    def _answers(self, req_context: Any) -> _Answers:
        answers: _Answers | None = req_context.get_state(_Answers)
        if answers is None:
            req_context.set_state(answers := _Answers())
        return answers

    def _chain(self, job: Any) -> Chain:
        """A job has keys of any groups, in any order. Only vLLM's context relates them."""
        ends: dict[OffloadKey, int] = getattr(job.req_context, "_offload_key_positions", {})
        chunks: _Chunks | None = job.req_context.get_state(_Chunks)
        if chunks is None:
            job.req_context.set_state(chunks := _Chunks())
        for key, end in itertools.islice(ends.items(), chunks.count, None):
            if (group := get_offload_group_idx(key)) not in self._windowed:
                chunks.tokens.setdefault(group, end)
                chunks.keys[group, end] = key
        chunks.count = len(ends)
        parents = (chunks.parent(get_offload_group_idx(key), ends.get(key, 0)) for key in job.keys)
        return Chain.linked(job.keys, parents)

    def _take_answers(self) -> None:
        for answers, found in self._lookups.take_results():
            for key, hit in found.items():
                answers[key] = LookupResult.HIT if hit else LookupResult.MISS

    def _find(
        self, answers: _Answers, groups: dict[int, list[bytes]]
    ) -> tuple[_Answers, dict[bytes, bool]]:
        """All groups of a request share one round of discovery."""
        parts = [self._store.part(keys, g not in self._windowed) for g, keys in groups.items()]
        found = itertools.chain(*find(self._cache, parts))
        return answers, dict(zip(itertools.chain(*groups.values()), found, strict=True))

    def _submit(
        self, lane: Lane, copy: Callable[[list[bytes], Layout, list[int]], int], job: Any
    ) -> None:
        keys = self._chain(job)
        if job.req_context.kv_hints:
            copied = job.req_context.get_state(_Copied) or _Copied()
            copied.update(keys)
            job.req_context.set_state(copied)

        def run() -> tuple[Any, int, float]:
            start_s = time.monotonic()
            done = copy(keys, self._layout, job.chunk_ids.tolist())
            return job, done, time.monotonic() - start_s

        self._transfers.submit(lane, run, (job, 0, 0.0))
