"""Connectors that record a sum of each prompt block when a pass writes it, and when a hit reads it.

The sums are computed on the model's stream behind each layer's attention, and nothing waits for
them, so transfers race with the model as they do without this. They rely on vLLM's own hashes and
block tables, and not on the connector's. ledger.py compares them. Only for full attention.
"""

import itertools
import json
import os
from typing import NamedTuple

import torch

from orbitkv.vllm import OrbitKVConnector


class Entry(NamedTuple):
    admission: int  # A request that is preempted, or whose load fails, is admitted again.
    kind: str
    keys: list[str]
    block_ids: list[int]


class Sums:
    """Of one step's blocks."""

    def __init__(self, entries, layers):
        self.entries, self._layers, self._event = entries, dict(layers), None
        device = next(iter(layers.values()))[1].device
        self._is_on_gpu = device.type == "cuda"
        ids = [block_id for entry in entries for block_id in entry.block_ids]
        self._ids = torch.tensor(ids, pin_memory=self._is_on_gpu).to(device, non_blocking=True)
        self._sums = torch.zeros_like(self._ids)

    def add_layer(self, name):
        number, blocks = self._layers.pop(name)
        words = blocks.index_select(0, self._ids).flatten(1).view(torch.int64)
        self._sums.add_(words.sum(1), alpha=2 * number + 1)

    def finish(self):
        """A full CUDA graph calls no hooks of layers."""
        for name in list(self._layers):
            self.add_layer(name)
        self._sums = self._sums.to("cpu", non_blocking=True)
        if self._is_on_gpu:
            self._event = torch.cuda.Event()
            self._event.record()

    def is_ready(self):
        return self._event is None or self._event.query()

    def records(self):
        sums = iter(self._sums.tolist())
        for entry in self.entries:
            blocks = list(zip(entry.keys, sums, strict=False))
            yield {"admission": entry.admission, "kind": entry.kind, "blocks": blocks}


class Audit:
    def __init__(self, vllm_config, role, kv_cache_config):
        super().__init__(vllm_config, role, kv_cache_config)
        self._numbers = itertools.count()
        self._admissions = {}  # by request id: its number, and the position of its next step
        self._step_sums, self._queued_sums = None, []
        self._step_reads = []

    def build_connector_meta(self, step):
        plan = super().build_connector_meta(step)
        for request_id in step.finished_req_ids | (step.preempted_req_ids or set()):
            self._admissions.pop(request_id, None)
        entries = (self._entries(*each) for each in step.num_scheduled_tokens.items())
        plan.audited = [each for each in itertools.chain(*entries) if each.keys]
        return plan

    def _entries(self, request_id, tokens):
        request, size = self._vllm_scheduler.requests[request_id], self._vllm_scheduler.block_size
        (table,) = self._block_manager.get_block_ids(request_id)
        start = request.num_computed_tokens
        first, end = (min(at, request.num_prompt_tokens) // size for at in (start, start + tokens))
        number, expected = self._admissions.get(request_id, (None, None))
        parts = {"written": slice(first, end)}
        if start != expected:
            number, parts["read"] = next(self._numbers), slice(first)
        self._admissions[request_id] = number, start + tokens
        for kind, part in parts.items():
            keys = [each[:12].hex() for each in request.block_hashes[part]]
            yield Entry(number, kind, keys, table[part])

    def register_kv_caches(self, kv_caches):
        super().register_kv_caches(kv_caches)
        self._audited_layers = {
            name: (number, tensor.unflatten(0, (self._cache_config.num_blocks, -1)))
            for number, (name, tensor) in enumerate(kv_caches.items())
        }

    def bind_connector_metadata(self, plan):
        super().bind_connector_metadata(plan)
        self._step_reads = [each for each in plan.audited if each.kind == "read"]
        if plan.audited:
            self._step_sums = Sums(plan.audited, self._audited_layers)

    def save_kv_layer(self, layer_name, *args, **kwargs):
        if self._step_sums:
            self._step_sums.add_layer(layer_name)
        super().save_kv_layer(layer_name, *args, **kwargs)

    def wait_for_save(self):
        if self._step_sums:
            self._step_sums.finish()
            self._queued_sums.append(self._step_sums)
            self._step_sums = None
        super().wait_for_save()
        while self._queued_sums and self._queued_sums[0].is_ready():
            self._write(self._queued_sums.pop(0).records())

    def get_block_ids_with_load_errors(self):
        """vLLM discards a pass whose own load has failed."""
        failed = super().get_block_ids_with_load_errors()
        for entry in self._step_reads if failed else ():
            if not failed.isdisjoint(entry.block_ids):
                self._write([{"admission": entry.admission, "kind": "discarded", "blocks": []}])
        return failed

    def _write(self, records):
        with open(f"{os.environ['OC_LEDGER']}/{os.getpid()}.jsonl", "a") as file:
            file.writelines(json.dumps(record) + "\n" for record in records)


class AuditedConnector(Audit, OrbitKVConnector):
    pass
