"""Checks the SGLang backend on real host pools, without a model. usage: MODEL SOCKET"""

import torch
from sglang_pools import attach, pages, refused, slots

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
