"""Identifies LoRA adapters by their contents. vLLM's hashes cover only the name and the path.

The scheduler reads an adapter's files to make its keys. A worker may have read them earlier, or
may read them again, so it copies such blocks only if it has loaded those very contents.
"""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, NamedTuple

from ..._client.errors import Error, RateLimitedLog
from ..._identity.model import weight_files, weights_digest
from .._internals.lora import Load, with_local_path
from .hubs import adapter_folder, is_hub_adapter
from .messages import Adapter

_MAX_ADAPTERS = 65536


def _version(lora: Any) -> object:
    stats = [path.stat() for path in weight_files(adapter_folder(lora.lora_path))]
    return [(stat.st_dev, stat.st_ino, stat.st_size, stat.st_ctime_ns) for stat in stats]


class _Digests:
    """The contents that each id stands for. An id that has had two has none from then on."""

    def __init__(self) -> None:
        self.by_id: dict[int, bytes | None] = {}
        self._versions: dict[int, object] = {}
        self._log = RateLimitedLog()

    def read(self, lora: Any, version: object = None) -> bytes | None:
        """`version` is that of the files before vLLM read them, if it has."""
        try:
            self._read(lora, _version(lora) if version is None else version)
        except (Error, OSError, ValueError) as error:
            self.give_up(lora, error)
        return self.by_id.get(lora.lora_int_id)

    def give_up(self, lora: Any, reason: object) -> None:
        if lora.lora_int_id in self.by_id or len(self.by_id) < _MAX_ADAPTERS:
            self.by_id[lora.lora_int_id] = None
        self._log.warn("the LoRA adapter %r bypasses the cache: %r", lora.lora_name, reason)

    def _read(self, lora: Any, version: object) -> None:
        number = lora.lora_int_id
        if number not in self.by_id and len(self.by_id) >= _MAX_ADAPTERS:
            raise Error(f"more than {_MAX_ADAPTERS} adapters have been used")
        if self.by_id.get(number, b"") is None:
            return
        if self._versions.get(number) == version:
            contents = self.by_id[number]
        else:
            contents = bytes.fromhex(weights_digest(adapter_folder(lora.lora_path)))
        # vLLM's prefix cache may hold blocks of both versions under the same hashes.
        if _version(lora) != version or self.by_id.setdefault(number, contents) != contents:
            raise Error("its files have changed; load it again with a new id")
        self._versions[number] = version


class Adapters:
    """Reads the files on a thread of its own, so that the scheduler never waits for a disk."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, "orbitkv-adapters")
        self._digests = _Digests()

    def identify(self, lora: Any) -> Future[bytes | None]:
        """The adapter's digest, or None if its requests must bypass the cache."""
        return self._thread.submit(self._identify, lora)

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _identify(self, lora: Any) -> bytes | None:
        if is_hub_adapter(lora.lora_path) and lora.load_inplace:
            self._digests.give_up(lora, "load_inplace may download another revision")
            return None
        try:
            adapter_folder(lora.lora_path)
        except (OSError, ValueError):
            return None  # A worker will download it for this request, so the id stays usable.
        return self._digests.read(lora)


class _Early(NamedTuple):
    """An adapter that was read before vLLM has asked for it."""

    path: str
    loaded: Any
    request_ids: set[str]


class LoadedAdapters:
    """The adapters that a worker has loaded. vLLM must call load() in place of its own function."""

    vllms_load: Load

    def __init__(self) -> None:
        self._digests = _Digests()
        self._downloads: dict[tuple[int, str], str] = {}  # folders, by id and name on the hub
        self._early: dict[int, _Early] = {}  # by id
        self._log = RateLimitedLog()

    def read_early(self, lora: Any, request_id: str) -> None:
        """vLLM reads a new adapter only after its request's blocks, when its files may differ."""
        import torch  # The scheduler's side does not need torch.

        number = lora.lora_int_id
        if number in self._early:
            self._early[number].request_ids.add(request_id)
        elif number not in self._digests.by_id:
            try:
                with torch.inference_mode(False):  # add_lora() scales the tensors outside a step.
                    self._early[number] = _Early(lora.lora_path, self._read(lora), {request_id})
            except Exception as error:  # vLLM reports it when it loads the adapter.
                self._log.warn("cannot read the LoRA adapter %r: %r", lora.lora_name, error)

    def forget_requests(self, request_ids: Iterable[str]) -> None:
        for number, early in list(self._early.items()):
            early.request_ids.difference_update(request_ids)
            if not early.request_ids:
                del self._early[number]

    def load(self, lora: Any) -> Any:
        early = self._early.pop(lora.lora_int_id, None)
        if early and early.path == lora.lora_path and not lora.load_inplace:
            return early.loaded
        return self._read(lora)

    def agree_with(self, adapter: Adapter) -> bool:
        if self._digests.by_id.get(adapter.number) == adapter.digest:
            return True
        self._log.warn(
            "the LoRA adapter with the id %d bypasses the cache: its files are not those that "
            "were loaded; load it again with a new id",
            adapter.number,
        )
        return False

    def distrust(self, numbers: Iterable[int]) -> None:
        """A program may have written to the tensors of these adapters."""
        for number in self._digests.by_id.keys() & numbers:
            self._digests.by_id[number] = None
            self._log.warn(
                "the LoRA adapter with the id %d bypasses the cache: the loaded adapters were "
                "changed in memory; load it again with a new id",
                number,
            )

    def _read(self, lora: Any) -> Any:
        try:
            # Training frameworks pass tensors in a subclass.
            if type(lora).__name__ != "LoRARequest":
                raise Error("it is not loaded from its files")
            lora = self._resolved(lora)
            version = _version(lora)
        except (Error, OSError, ValueError) as error:
            self._digests.give_up(lora, error)
            return self.vllms_load(lora)
        loaded = self.vllms_load(lora)
        self._digests.read(lora, version)
        return loaded

    def _resolved(self, lora: Any) -> Any:
        """vLLM loads an evicted adapter again after its blocks, so an id keeps its revision."""
        if not is_hub_adapter(lora.lora_path) or lora.load_inplace:
            return with_local_path(lora, lora.lora_path)
        key = lora.lora_int_id, lora.lora_path
        if key not in self._downloads and len(self._downloads) >= _MAX_ADAPTERS:
            raise Error(f"more than {_MAX_ADAPTERS} adapters have been used")
        resolved = with_local_path(lora, self._downloads.get(key, lora.lora_path))
        self._downloads[key] = resolved.lora_path
        return resolved
