"""Maps LMCache's native plug-in interface to namespaces, one for each size of chunk."""

from __future__ import annotations

import collections
import functools
import hashlib
import importlib.metadata
import itertools
import logging
import math
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from .._adapter.options import Options
from .._adapter.store import Jobs, Lane, Store, or_else, view_at
from .._client.buffers import region_of
from .._client.chains import Chain
from .._client.errors import InvalidArgumentError
from .._client.layout import Layout, Piece
from .._identity.model import Settings
from ._internals import HiddenSettingsError, settings_of_caller, tensors_of_lookup
from ._layouts import Layouts
from ._sizes import RECORD_BYTES, ChunkSizes, Family

_MAX_GAP = 4
_MAX_OPEN_SIZES = 64
_MAX_LINKS = 1 << 17

# The fields of LMCache's configurations of its server and of this adapter. One that is missing
# counts as `always`, and tests/kv/engine/test_identities.py fails.
_SETTINGS = Settings(
    always="""
        enable_blend_reorder enable_dedup_content enable_segmented_prefix engine_type serde_config
    """,
    # By the keys and the size of a chunk, or by the options.
    covered="adapter_params chunk_size hash_algorithm separate_object_groups",
    irrelevant="""
        api_key_files class_name eviction_config grpc_server_mode grpc_server_workers host
        instance_id isolated_ipc kv_event_log_size kv_load_policy max_capacity_gb max_cpu_workers
        max_gpu_workers max_workers module_path null_block_id p2p_config persist_config port
        run_script_api_enabled runtime_plugin_config script_allowed_imports server_modules
        session_ttl_seconds shared shm_name supported_transfer_mode transport
        worker_reap_timeout_seconds worker_registration_grace_seconds
    """,
)

# The job's id, whether it succeeded, an error text, and a result for each key.
_Completion = tuple[int, bool, str, list[bool]]


def _digest(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()


def _family(key: str) -> Family:
    """A key is model@rank@group@hash, and perhaps @salt."""
    return tuple(key.split("@", 3)[:3])


class _Scattered(Layout):
    """Buffers of one size anywhere in memory, so that one operation can copy them all.

    The stride is the largest that reaches each of them. Only the blocks in `ids` may be used.
    """

    def __init__(self, addresses: list[int], size: int) -> None:
        base = min(addresses)
        super().__init__([Piece(view_at(base, size), size)])
        stride = math.gcd(*(address - base for address in addresses)) or size
        self._native.pieces[0].stride = stride
        self.ids = [(address - base) // stride for address in addresses]
        self.block_count = max(self.ids) + 1


def _batches(
    keys: Sequence[str], views: Sequence[memoryview]
) -> Iterator[tuple[int, list[bytes], _Scattered]]:
    """Yields (size, names, layout) for each run of chunks that have one size."""
    chunks = zip(map(_digest, keys), (region_of(view, "a chunk") for view in views), strict=True)
    for size, run in itertools.groupby(chunks, lambda chunk: chunk[1].nbytes):
        names, regions = zip(*run, strict=True)
        layout = _Scattered([region.address for region in regions], size)
        if layout.block_count <= 1 << 32:
            yield size, list(names), layout
        else:
            # The buffers are too far apart for block ids of 32 bits.
            for name, region in zip(names, regions, strict=True):
                yield size, [name], _Scattered([region.address], size)


def _version() -> str:
    try:
        return importlib.metadata.version("lmcache")
    except importlib.metadata.PackageNotFoundError:
        return ""


class OrbitKVPlugin:
    """No submit method waits for the manager or raises."""

    def __init__(self, **params: Any) -> None:
        options = Options(f"lmcache-{os.getpid()}", params, "adapter_params")
        if not options.model_fingerprint:
            raise InvalidArgumentError(
                "LMCache's keys name only the model: set orbitkv.model_fingerprint to a name that "
                "changes with the weights, and with the engine's version and kernels"
            )
        identity: dict[str, object] = {
            "engine": f"lmcache {_version()}",
            "weights": options.model_fingerprint,
        }
        self._off_reason: str | None = None
        try:
            if changed := _SETTINGS.changed(settings_of_caller()):
                identity["settings"] = dict(sorted(changed.items()))
        except HiddenSettingsError as missing:
            self._off_reason = (
                f"OrbitKV loads and saves nothing, because it cannot find LMCache's {missing} "
                "(it supports LMCache 0.5.7)"
            )
            logging.getLogger("orbitkv").warning("%s", self._off_reason)
        self._cache = options.connect_and_watch("server")
        self._chunks = functools.lru_cache(_MAX_OPEN_SIZES)(
            functools.partial(Store, self._cache, options, identity)
        )
        self._size_blocks = Store(
            self._cache, options, {**identity, "holds": "sizes"}, RECORD_BYTES
        )
        self._sizes = ChunkSizes(self._size_blocks)
        self._layouts = Layouts()
        self._parents: collections.OrderedDict[bytes, bytes] = collections.OrderedDict()
        self._ids = itertools.count(1)
        self._ready, self._signal = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._lock = threading.Lock()
        self._signalled = self._closed = False
        self._jobs: Jobs[_Completion] = Jobs("lookup", "load", "store", notify=self._notify)

    def event_fd(self) -> int:
        """Readable while there are completions. LMCache only polls it."""
        return self._ready

    def submit_batch_exists(self, keys: Sequence[str]) -> int:
        self._layouts.note(keys, or_else(tensors_of_lookup, []))
        return self._submit("lookup", keys, self._exists)

    def submit_batch_get(self, keys: Sequence[str], views: Sequence[memoryview]) -> int:
        return self._submit("load", keys, lambda names: self._get(names, views))

    def submit_batch_set(self, keys: Sequence[str], views: Sequence[memoryview]) -> int:
        return self._submit("store", keys, lambda names: self._set(names, views))

    def drain_completions(self) -> list[_Completion]:
        with self._lock:
            if self._signalled and not self._closed:
                os.read(self._ready, 1)
                self._signalled = False
            return self._jobs.take_results()

    def close(self) -> None:
        self._jobs.close()
        self._cache.close()
        with self._lock:
            if not self._closed:
                self._closed = True
                os.close(self._ready)
                os.close(self._signal)

    def _notify(self) -> None:
        with self._lock:
            if not self._signalled and not self._closed:
                os.write(self._signal, b"x")
                self._signalled = True

    def _submit(
        self, lane: Lane, keys: Sequence[str], call: Callable[[list[str]], list[bool]]
    ) -> int:
        job, names = next(self._ids), self._layouts.complete(keys)

        def run() -> _Completion:
            results = [False] * len(keys)
            if names is None:  # The log has said why, and LMCache would repeat an error.
                return job, True, "", results
            if self._off_reason is None:
                results = call(names)
            if lane == "store" and not all(results):
                error = self._off_reason or "the manager is unavailable or has no room"
                return job, False, error, results
            return job, True, "", results  # A miss is no failure.

        self._jobs.submit(lane, run, (job, False, "see the log", [False] * len(keys)))
        return job

    def _exists(self, keys: Sequence[str]) -> list[bool]:
        self._note_order(keys)
        families = [_family(key) for key in keys]
        sizes = self._sizes.candidates(families)
        indices_by_size = collections.defaultdict(list)
        for index, family in enumerate(families):
            for size in sizes[family]:
                indices_by_size[size].append(index)
        found = [False] * len(keys)
        for size, indices in indices_by_size.items():
            hits = self._chunks(size).find([_digest(keys[index]) for index in indices], _MAX_GAP)
            for index in itertools.compress(indices, hits):
                found[index] = True
        return found

    def _note_order(self, keys: Sequence[str]) -> None:
        """A call lists a family's chunks in order. A store does not say what its first chunk
        continues, but the lookup that came before it did.
        """
        last: dict[Family, bytes] = {}
        links = {}
        for key in keys:
            family, name = _family(key), _digest(key)
            if family in last:
                links[name] = last[family]
            last[family] = name
        with self._lock:
            for name, parent in links.items():
                self._parents.setdefault(name, parent)
            while len(self._parents) > _MAX_LINKS:
                self._parents.popitem(last=False)

    def _get(self, keys: Sequence[str], views: Sequence[memoryview]) -> list[bool]:
        if any(view.readonly for view in views):
            raise InvalidArgumentError("a chunk's buffer is read-only")
        found = []
        for size, names, layout in _batches(keys, views):
            found += self._chunks(size).restore_each(names, layout, layout.ids, _MAX_GAP)
        loaded = itertools.compress(zip(keys, views, strict=True), found)
        self._sizes.note_own({_family(key): view.nbytes for key, view in loaded})
        return found

    def _set(self, keys: Sequence[str], views: Sequence[memoryview]) -> list[bool]:
        self._note_order(keys)
        stored = []
        for size, names, layout in _batches(keys, views):
            chain = Chain.linked(names, (self._parents.get(name, b"") for name in names))
            saved = self._chunks(size).save(chain, layout, layout.ids)
            stored += [index < saved for index in range(len(names))]
        sizes = {_family(key): view.nbytes for key, view in zip(keys, views, strict=True)}
        self._sizes.note_own(sizes)
        self._sizes.record(sizes)
        return stored
