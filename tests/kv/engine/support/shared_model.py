"""A worker extension with which other processes can write to the model, as with CUDA IPC.

Two tensors are in files of the folder SHARED_TENSORS. The model has scratch buffers too.
"""

import os
import threading

import torch
from vllm.model_executor.models.qwen3 import Qwen3ForCausalLM as Model
from weight_cases import with_scratch_buffers

from orbitkv.vllm._internals import edits

_load_weights = Model.load_weights


def _load_into_files(model, weights):
    loaded, layer = _load_weights(model, weights), model.model.layers[0]
    tensors = {
        "buffer": layer.self_attn.rotary_emb.cos_sin_cache,
        "weight": layer.input_layernorm.weight,
    }
    for name, tensor in tensors.items():
        path = f"{os.environ['SHARED_TENSORS']}/{name}"
        mapped = torch.from_file(path, True, tensor.numel(), dtype=tensor.dtype)
        tensor.data = mapped.view(tensor.shape).copy_(tensor.data)
    return loaded


Model.load_weights = _load_into_files
with_scratch_buffers()
if os.environ.get("WEIGHT_MOVES"):  # vLLM balances experts only on GPUs.
    edits._written_in_steps = lambda _config: ["input_layernorm"]


class Extension:
    def export_tensors(self):
        """On a GPU this would return the tensors' handles."""

    def hang_in_probes(self):
        self.probe_forward = threading.Event().wait
