"""With data parallelism, each rank of a mixture-of-experts model has only some of the experts.

Its blocks depend on all of them, so the ranks combine their checksums.
"""

from __future__ import annotations

import logging
import os
import time
from typing import Any, TypeVar

import torch.distributed

from ..._identity.model import digest
from ..._identity.weights import Weights

_T = TypeVar("_T")
_NAMING_S = 600  # Each rank may get its update from a call of its own.
_POLL_S = 0.1


def from_expert_ranks(value: _T) -> list[_T]:
    """Runs in a worker at the start, and waits for its peers in the other data-parallel ranks."""
    from vllm.distributed.parallel_state import get_dp_group

    group = get_dp_group()
    values = [value] * group.world_size
    torch.distributed.all_gather_object(values, value, group=group.cpu_group)
    return values


class ExpertRanks:
    """Applies a weight version once every rank has given its checksum for it. It never waits.

    Two training runs can use one version name, and differ only in the experts of another rank.
    """

    def __init__(self, core: Any, weights: Weights) -> None:
        self._core, self._weights = core, weights
        self._published: dict[str, str] = {}  # this rank's checksum for each version
        self._keys: list[str] = []  # of the ranks, while a version is pending
        self._version, self._epoch = "", 0
        self._next_poll_s = self._deadline_s = 0.0

    def name(self, version: str) -> None:
        weights, parallel = self._weights, self._core.vllm_config.parallel_config
        self._keys = []
        weights.touched()
        weights.verify()
        if weights.is_updating or not weights.is_verified or weights.checksums is None:
            _log_unnamed(version, "it was set while the weights were incomplete")
            return
        if not hasattr(self._core, "dp_store"):
            _log_unnamed(version, "this engine cannot reach its data-parallel ranks")
            return
        keys = [f"orbitkv/{digest(version)}/{n}" for n in range(parallel.data_parallel_size)]
        own = digest([each.hex() for each in weights.checksums.ranks])
        if self._published.setdefault(version, own) != own:
            # Another rank may still read the key, and must not take it for the present weights.
            self._core.dp_store.set(keys[parallel.data_parallel_rank], os.urandom(16).hex())
            _log_unnamed(version, "it has stood for other weights")
            return
        self._core.dp_store.set(keys[parallel.data_parallel_rank], own)
        self._keys = keys
        self._version, self._epoch = version, weights.epoch
        self._next_poll_s, self._deadline_s = 0, time.monotonic() + _NAMING_S

    def poll(self) -> None:
        """Call it before each step."""
        if not self._keys or (now_s := time.monotonic()) < self._next_poll_s:
            return
        self._next_poll_s, store = now_s + _POLL_S, self._core.dp_store
        if self._weights.epoch != self._epoch:
            self._keys = []
        elif store.check(self._keys):
            checksums = [store.get(key) for key in self._keys]
            self._keys = []
            self._weights.name(self._version, checksums)
            self._weights.verify()
        elif now_s > self._deadline_s:
            self._keys = []
            _log_unnamed(self._version, "not every data-parallel rank has it")


def _log_unnamed(version: str, reason: str) -> None:
    logging.getLogger("orbitkv").warning(
        "OrbitKV ignores the weight version %r, because %s (set a new one on all ranks)",
        version,
        reason,
    )
