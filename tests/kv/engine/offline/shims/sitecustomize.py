"""Patches modules as any process imports them, so that vLLM's files stay as published."""

import importlib.util
import os
import sys

HOOKS = {"vllm.env_override": ["older_torch.install"]}
if os.environ.get("OCACHE_GPU_REHEARSAL") == "pretend":
    HOOKS["vllm.env_override"].append("pretend.torch_cuda")
    HOOKS |= {
        "vllm.third_party.pynvml": ["pretend.nvml"],
        "vllm.platforms.cuda": ["pretend.platform"],
        "vllm.v1.worker.gpu_worker": ["pretend.worker"],
        "vllm.vllm_flash_attn.flash_attn_interface": ["pretend.flash_attention"],
    }


class AfterImport:
    def find_spec(self, name, path, target=None):
        if not (hooks := HOOKS.pop(name, None)):
            return None
        spec = importlib.util.find_spec(name)
        load = spec.loader.exec_module

        def load_and_patch(module):
            load(module)
            for source, function in (hook.split(".") for hook in hooks):
                getattr(importlib.import_module(source), function)(module)

        spec.loader.exec_module = load_and_patch
        return spec


sys.meta_path.insert(0, AfterImport())
