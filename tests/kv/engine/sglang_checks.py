"""Checks the SGLang backend on real host pools, without a model. usage: MODEL SOCKET"""

import pkgutil
import tempfile
from array import array
from pathlib import Path
from unittest import mock

import torch
from sglang_pools import PAGE, attach, pages, refused, slots

# isort: split
from sglang.srt.disaggregation.decode_kvcache_offload_manager import DecodeKVCacheOffloadManager
from sglang.srt.managers.req import Req
from sglang.srt.plugins.hook_registry import HookRegistry
from sglang.srt.sampling.sampling_params import SamplingParams

from orbitkv.sglang._keys import WeightKeys
from orbitkv.sglang._weights import WEIGHTS

KEYS = ["aa", "bb"]


def round_trip(reader_rank=None, **settings):
    """Nothing saved before may be found. Only the two destination pages may change."""
    writer, reader = attach(**settings), attach(**{"rank": reader_rank, **settings})
    assert writer.batch_exists(KEYS) == 0, settings
    last = writer.mem_pool_host.page_num - 1
    assert writer.batch_set_v1(KEYS, slots(last, 1)) == [True, True]
    expected = pages(reader)
    expected[2], expected[0] = pages(writer)[last], pages(writer)[1]
    assert reader.batch_exists([*KEYS, "cc"]) == 2
    assert reader.batch_get_v1([*KEYS, "cc"], slots(2, 0, 3)) == [True, True, False]
    assert pages(reader) == expected, settings


def check_each_missing_hook_is_named():
    assert any(target.endswith(".update_weights_from_disk") for target in WEIGHTS._targets)
    for target in sorted(WEIGHTS._targets):
        if target.endswith("__init__"):
            continue  # Every class has one.
        path, name = target.rsplit(".", 1)
        owner = pkgutil.resolve_name(path)
        method = getattr(owner, name)
        delattr(owner, name)
        HookRegistry._patched.remove(target)
        HookRegistry.apply_hooks()
        assert refused(attach, target), target
        setattr(owner, name, method)
        HookRegistry._patched.add(target)


def check_keys_without_checksums():
    """As on pipeline stages, where nothing can show that the weights are unchanged."""
    keys = WeightKeys()
    keys.settle(None, "a new name", has_kv=True)
    assert keys.suffix == b""
    for event in (WeightKeys.release, WeightKeys.begin_update):
        keys = WeightKeys()
        event(keys)
        keys.settle(None, "1", has_kv=True)
        keys.clear()
        keys.settle(None, None, has_kv=True)
        assert keys.suffix is None
        keys.flush()
        private = keys.suffix
        keys.clear()
        keys.settle(None, None, has_kv=True)
        assert len({None, b"", private, keys.suffix}) == 4


check_each_missing_hook_is_named()
check_keys_without_checksums()
for layout in ("page_first_direct", "page_first", "layer_first"):
    round_trip(hicache_mem_layout=layout)
    round_trip(hicache_mem_layout=layout, mla=True, reader_rank={"tp_rank": 1})
round_trip(hicache_mem_layout="page_head")
for dtype in (torch.bfloat16, torch.float8_e4m3fn, torch.float8_e5m2):
    round_trip(dtype=dtype)
for part in ("tp_rank", "pp_rank", "attn_cp_rank", "tp_size"):
    round_trip(rank={part: 1})
for option in ("orbitkv.model_fingerprint", "orbitkv.cache_scope"):
    round_trip(extra={option: "other"})
round_trip(attention_backend="intel_amx")
round_trip(quantization="fp8")
round_trip(weight_version="2")
with tempfile.NamedTemporaryFile("w") as scales:
    for calibration in "12":
        Path(scales.name).write_text(calibration)
        round_trip(dtype=torch.float8_e4m3fn, quantization_param_path=scales.name)


def offloads_output(backend, **request):
    """Whether SGLang's decode offloading begins to copy a page of this request's output."""
    manager = mock.MagicMock(offload_stride=PAGE, offloaded_state={})
    manager.cache_controller.storage_backend = backend
    manager._prefill_offloaded_len.return_value = PAGE
    manager._resolve_offload_transfers.return_value = slots(1), []
    req = Req("id", "", array("q", range(PAGE)), SamplingParams(), **request)
    req.output_ids.extend(range(PAGE + 1))
    DecodeKVCacheOffloadManager.offload_kv_cache(manager, req)
    return manager.cache_controller.write.called


assert offloads_output(attach())
assert not offloads_output(attach(), positional_embed_overrides=object())
assert not offloads_output(attach(), input_embeds=[[0.5]] * PAGE)
assert offloads_output("another backend", positional_embed_overrides=object())

backend = attach()
assert backend.batch_get_v1(KEYS, slots(0, 99)) == [False, False]
assert backend.batch_set_v1(KEYS, slots(0)) == [False, False]
assert backend.exists(KEYS[0])
backend.clear()
assert not backend.exists(KEYS[0])
backend.close()
assert backend.batch_exists(KEYS) == 0
assert refused(lambda: attach(enable_lora=True), "LoRA")
assert refused(lambda: attach(extra={"orbitkv.socket": "x"}), "unknown option 'orbitkv.socket'")
print("passed")
