"""Notices when a program writes to the tensors of a worker's loaded LoRA adapters."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch

from ..._identity.model_edits import Writer
from ..._identity.weight_checksum import tensor_checksums
from ..._identity.weight_signs import Signs, signs_of

Distrust = Callable[[Iterable[int]], None]  # takes the ids of adapters


def watch_adapters(manager: Any, distrust: Distrust) -> None:
    watch = AdapterWatch(manager._adapter_manager, distrust)
    manager.orbitkv_watches = [*getattr(manager, "orbitkv_watches", ()), watch]


def adapter_watches(worker: Any) -> list[AdapterWatch]:
    """One for each connector."""
    if not worker.vllm_config.lora_config:
        return []
    return getattr(worker.model_runner.lora_manager, "orbitkv_watches", [])


class AdapterWatch:
    """vLLM keeps each adapter on the host, and copies it to a slot of each layer to activate it.

    Any other change of a slot is a program's. A server that runs no program's code takes no signs.
    """

    def __init__(self, manager: Any, distrust: Distrust) -> None:
        self._manager, self._distrust = manager, distrust
        self._is_with_program = False
        # These describe the slots, and are None from an activation until a program gets them.
        self._signs: Signs | None = None
        self._checksums: list[bytes] | None = None
        # Of the copies on the host, since a program first had them.
        self._host_signs: weakref.WeakKeyDictionary[Any, Signs] = weakref.WeakKeyDictionary()
        manager.activate_adapter = functools.partial(self._activate, manager.activate_adapter)

    def hand_over(self, past: Writer, upcoming: Writer, is_idle: bool) -> None:
        """Only an idle engine spends the time for checksums."""
        if past is Writer.UPDATE:
            self._signs = self._checksums = None
        elif past is Writer.PROGRAM:
            self._compare_slots(is_idle)
        self._is_with_program = upcoming is Writer.PROGRAM
        if self._is_with_program:
            self._record(is_idle)

    def _activate(self, activate: Callable[[int], bool], number: int) -> bool:
        if number in self._manager.lora_index_to_id:
            return activate(number)
        if self._is_with_program:
            self._compare_slots(thorough=True)
        adapter = self._manager._registered_adapters.cache.get(number)
        known = None if adapter is None else self._host_signs.get(adapter)
        if known is not None and known != _signs_on_host(adapter):
            self._distrust([number])
        self._signs = self._checksums = None
        result = activate(number)
        if self._is_with_program:
            self._record(thorough=True)
        return result

    def _record(self, thorough: bool) -> None:
        if self._signs is None:
            self._signs = signs_of(self._slots())
            for adapter in self._manager._registered_adapters.cache.values():
                if adapter not in self._host_signs:
                    self._host_signs[adapter] = _signs_on_host(adapter)
        if thorough and self._checksums is None:
            self._checksums = tensor_checksums(self._slots())

    def _compare_slots(self, thorough: bool) -> None:
        if self._signs is None:
            return
        slots = self._slots()
        is_edited = signs_of(slots) != self._signs
        if thorough and not is_edited and self._checksums is not None:
            is_edited = tensor_checksums(slots) != self._checksums
        if is_edited:
            self._distrust(each for each in self._manager.lora_index_to_id if each is not None)
            self._signs = self._checksums = None

    def _slots(self) -> list[Any]:
        fields = (each for layer in self._manager.modules.values() for each in _fields_of(layer))
        return list(_tensors_in([each for each in fields if id(each) not in self._views]))

    @functools.cached_property
    def _views(self) -> dict[int, object]:
        """The fields that only show the memory of earlier ones, by their ids.

        An MoE layer lists six such tensors for each expert and slot, a million in a large model.
        """
        found: dict[int, object] = {}
        for layer in self._manager.modules.values():
            covered: set[int] = set()
            for field in {id(each): each for each in _fields_of(layer)}.values():
                storages = [(each, each.untyped_storage()) for each in _tensors_in(field)]
                if storages and all(s.data_ptr() in covered for _, s in storages):
                    found[id(field)] = field
                covered |= {s.data_ptr() for each, s in storages if each.nbytes == s.nbytes()}
        return found


def _fields_of(layer: Any) -> list[object]:
    return [each for name, each in vars(layer).items() if name.endswith("_stacked")]


def _signs_on_host(adapter: Any) -> Signs:
    pairs = [(each.lora_a, each.lora_b) for each in adapter.loras.values()]
    return signs_of(list(_tensors_in(pairs)))


def _tensors_in(value: object) -> Iterator[Any]:
    if isinstance(value, torch.Tensor):
        yield value
    elif isinstance(value, (list, tuple)):
        for each in value:
            yield from _tensors_in(each)
