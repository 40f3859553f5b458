"""Checks the SGLang backend on each kind of host pool, without a model. usage: MODEL SOCKET"""

from functools import partial
from unittest import mock

import torch
from sglang_pools import PAGE, attach, refused

# isort: split
from sglang.srt import runtime_context
from sglang.srt.mem_cache import device_pool_info as info
from sglang.srt.mem_cache.deepseek_v4_buffer_info import DSV4StateBufferInfo
from sglang.srt.mem_cache.hicache_storage import PoolHitPolicy, PoolName, PoolTransfer
from sglang.srt.mem_cache.hybrid_cache.hybrid_pool_assembler import build_kv_host_pool
from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool, MHATokenToKVPoolMXFP8
from sglang.srt.mem_cache.memory_pool_host import (
    DeepSeekV4PagedHostPool,
    DeepSeekV4StateHostPool,
    LogicalHostPool,
)
from sglang.srt.mem_cache.pool_host import mha, mha_mxfp8
from sglang.srt.mem_cache.pool_host.dsa import DSAIndexerPoolHost
from sglang.srt.mem_cache.pool_host.mamba import MambaPoolHost

from orbitkv._identity import named_files

KEYS = [f"page {index}" for index in range(8)]
LAYOUT = "page_first_direct"


def attention_pool():
    device = MHATokenToKVPool(4 * PAGE, PAGE, torch.float16, 8, 8, 3, "cpu", False)
    return build_kv_host_pool(kv_pool=device, page_size=PAGE)


def state_pool(ssm=torch.float16, conv=(6, 3), side_states=()):
    state = info.MambaStateBufferInfo(
        temporal=torch.zeros(2, 4, 8, 8, dtype=ssm),
        conv=(torch.zeros(2, 4, *conv),),
        extra_checkpoint_buffers=side_states,
    )
    return MambaPoolHost(state, 2, 0, device_capacity=4, allocator_type="dynamic", layout=LAYOUT)


def index_pool(layout=LAYOUT):
    keys = info.IndexKeyLayout.PAGED_FP8_KEYS_WITH_SCALES
    buffers = tuple(torch.zeros(4, keys.page_bytes(PAGE), dtype=torch.uint8) for _ in range(2))
    return DSAIndexerPoolHost(
        info.IndexKeyBufferInfo(page_size=PAGE, buffers=buffers, compress_ratio=1, key_layout=keys),
        layer_mapping={0: 0, 1: 1},
        target_device_layer_num=2,
        num_host_pages=9,
        transfer_page_size=PAGE,
        layout=layout,
        buffer_device="cpu",
        dtype=torch.uint8,
        allocator_type="dynamic",
    )


class Rank:
    """A backend with the first pool and those that `makers` give, all with random bytes."""

    def __init__(self, scope, makers, **settings):
        self.backend = attach(extra={"orbitkv.cache_scope": scope}, **settings)
        if "kv" in makers:
            self.backend.register_mem_pool_host(makers["kv"]())
        self.pools = {"kv": self.backend.mem_pool_host}
        self.pools |= {name: make() for name, make in makers.items() if name != "kv"}
        for name, pool in self.pools.items():
            for page in range(len(KEYS)):
                data = self.page(name, page).random_()
                dtype = pool.get_data_page(0).dtype
                pool.set_from_flat_data_page(page * pool.page_size, data.view(dtype))
            self.backend.register_mem_host_pool_v2(pool, PoolName(name))

    def page(self, name, page):
        pool = self.pools[name]
        return pool.get_data_page(page * pool.page_size).view(torch.uint8).clone()

    def transfer(self, name, keys, pages):
        size = self.pools[name].page_size
        slots = torch.cat([torch.arange(size) + page * size for page in pages])
        return PoolTransfer(name, slots, keys=[KEYS[key] for key in keys])

    def save(self, name, *keys):
        saved = self.backend.batch_set_v2([self.transfer(name, keys, keys)])
        assert saved == {name: [True] * len(keys)}

    def restorable(self, **reaches):
        """A reach of None stands for all pages."""
        transfers = [
            PoolTransfer(name, keys=["?"] * reach, hit_policy=PoolHitPolicy.TRAILING_PAGES)
            if reach
            else PoolTransfer(name)
            for name, reach in reaches.items()
        ]
        result = self.backend.batch_exists_v2(KEYS, transfers)
        assert result.kv_hit_pages == max(result.restorable_prefix_pages, default=0)
        return result.restorable_prefix_pages


def check_each_pool_and_its_rule():
    makers = {"swa": attention_pool, "mamba": state_pool, "indexer": index_pool}
    writer, reader = Rank("rules", makers), Rank("rules", makers)
    saved = {"kv": range(7), "swa": (0, 3, 4, 5, 7), "mamba": (2, 4, 7), "indexer": (0, 1, 2, 3, 5)}
    for name, keys in saved.items():
        assert reader.restorable(swa=2, mamba=1, indexer=None) == []
        writer.save(name, *keys)
    assert reader.restorable(swa=2) == [1, 5, 6]
    assert reader.restorable(swa=8) == [1]
    assert reader.restorable(mamba=1) == [3, 5]
    assert reader.restorable(indexer=None) == [1, 2, 3, 4]
    assert reader.restorable(swa=2, mamba=1) == [5]
    for name, keys in saved.items():
        expected = [reader.page(name, page) for page in range(8)]
        expected[7], expected[1] = (writer.page(name, key) for key in keys[1:3])
        both = reader.transfer(name, keys[1:3], (7, 1))
        assert reader.backend.batch_get_v2([both]) == {name: [True, True]}
        assert all(reader.page(name, page).equal(data) for page, data in enumerate(expected)), name
    missing, present = reader.transfer("swa", [1], [0]), reader.transfer("swa", [3], [1])
    assert reader.backend.batch_get_v2([missing, present]) == {"swa": [False]}
    reader.backend.clear()
    assert reader.backend.batch_get_v2([present]) == {"swa": [False]}


def check_states_of_one_size_are_not_confused():
    writer = Rank("state", {"mamba": state_pool})
    writer.save("kv", 0)
    writer.save("mamba", 0)
    assert Rank("state", {"mamba": state_pool}).restorable(mamba=1) == [1]
    for reader in (
        Rank("state", {"mamba": lambda: state_pool(ssm=torch.bfloat16)}),
        Rank("state", {"mamba": lambda: state_pool(conv=(3, 6))}),
        Rank("state", {"mamba": state_pool}, linear_attn_backend="flashinfer"),
    ):
        assert reader.restorable(mamba=1) == []


def check_ranks_of_an_mla_model():
    """They share the latent pages and the index, but each has its own state and draft."""
    makers = {"indexer": index_pool, "mamba": state_pool, "draft": attention_pool}
    first, second = (Rank("mla", makers, mla=True, rank={"tp_rank": rank}) for rank in (0, 1))
    for name in first.pools:
        first.save(name, 0)
    assert first.restorable(indexer=None, mamba=1, draft=None) == [1]
    assert second.restorable(indexer=None) == [1]
    assert second.restorable(mamba=1) == second.restorable(draft=None) == []


def check_mxfp8():
    """The pool insists on a GPU's kernel for its copies from the device, which do not run here."""

    def allow(pool, *_):
        pool.can_use_write_back_jit, pool.staging_page_capacity = True, 1

    def backend():
        device = MHATokenToKVPoolMXFP8(512, 128, torch.float8_e4m3fn, 2, 128, 2, "cpu", False)
        return attach(dtype=device.dtype, device=device, hicache_mem_layout="page_first")

    def page(pool, index):
        payload = pool.kv_buffer.view(torch.uint8)[:, index * 128 : (index + 1) * 128]
        return [
            part.tolist() for part in (payload, pool.k_scale_host[index], pool.v_scale_host[index])
        ]

    with (
        mock.patch.object(mha.MHATokenToKVPoolHost, "_init_write_back_staging_buffers", allow),
        mock.patch.object(mha_mxfp8, "can_use_write_back_jit_kernel"),
    ):
        writer, reader = backend(), backend()
    source, target = writer.mem_pool_host, reader.mem_pool_host
    source.k_scale_host.random_()
    source.v_scale_host.random_()
    assert writer.batch_set_v1(KEYS[:1], torch.arange(128, 256)) == [True]
    assert reader.batch_get_v1(KEYS[:1], torch.arange(384, 512)) == [True]
    assert page(target, 3) == page(source, 1)

    # The NPU's pool of this kind inherits the description of a page without scales.
    source.__class__ = mha_mxfp8.NPUModelSlimMXFP8KDynamicVPerChannelHost
    assert refused(lambda: writer.register_mem_pool_host(source), "lack their scales")


def v4_pages(name, layout, layers=3, nbytes=584):
    device = [torch.zeros(4, nbytes, dtype=torch.uint8) for _ in range(layers)]
    return DeepSeekV4PagedHostPool(name, device, nbytes, 8, PAGE, layout, allocator_type="dynamic")


def v4_states(name, layout, dtype=torch.bfloat16, ring_size=8):
    pages = torch.zeros(4, 1024, dtype=torch.uint8)
    states = [DSV4StateBufferInfo(pages=pages, ring_size=ring_size, dtype=dtype)] * 2
    return DeepSeekV4StateHostPool(name, states, 8, PAGE, layout, allocator_type="dynamic")


def check_deepseek_v4(layout):
    """Every pool that SGLang has a name for. The paged ones have equal sizes, as do the states."""
    names = ["swa", "draft_swa", *(str(name) for name in PoolName if "deepseek_v4" in name)]
    makers = {"kv": lambda: LogicalHostPool(8 * PAGE, PAGE, layout)}
    for name in names:
        makers[name] = partial(v4_states if name.endswith("state") else v4_pages, name, layout)
    writer, reader = (Rank("v4", makers, mla=True, rank={"tp_rank": rank}) for rank in (0, 1))
    reaches = {name: 1 if name.endswith(("swa", "state")) else None for name in names}
    for name in makers:
        assert reader.restorable(**reaches) == []
        writer.save(name, 0, 1, 7)
    assert reader.restorable(**reaches) == [1, 2]
    for name in makers:
        expected = [reader.page(name, page) for page in range(8)]
        expected[7], expected[2] = writer.page(name, 1), writer.page(name, 7)
        both = reader.transfer(name, (1, 7), (7, 2))
        assert reader.backend.batch_get_v2([both]) == {name: [True, True]}
        assert all(reader.page(name, page).equal(data) for page, data in enumerate(expected)), name
    for name, change in (
        ("deepseek_v4_c4", {"layers": 6, "nbytes": 292}),
        ("deepseek_v4_c4_state", {"dtype": torch.float16}),
        ("deepseek_v4_c4_state", {"ring_size": 16}),
    ):
        for options, lengths in ({}, [1, 2]), (change, []):
            other = Rank(
                "v4", {"kv": makers["kv"], name: partial(makers[name], **options)}, mla=True
            )
            assert other.restorable(**{name: 1}) == lengths, options


def check_refusals():
    backend = attach()
    register = backend.register_mem_host_pool_v2
    side_states = state_pool(side_states=(torch.zeros(4, 2),))
    assert refused(lambda: register(side_states, PoolName.MAMBA), "side states")
    assert refused(lambda: register(index_pool("layer_first"), PoolName.INDEXER), "layer_first")
    logical = LogicalHostPool(4 * PAGE, PAGE)
    assert refused(lambda: register(v4_pages("swa", "page_unified"), PoolName.SWA), "page_unified")
    unknown = type("OtherPool", (LogicalHostPool,), {})(4 * PAGE, PAGE)
    assert refused(lambda: backend.register_mem_pool_host(unknown), "no pages of its own")
    runtime_context.get_context().override("test", device="npu")
    assert refused(lambda: backend.register_mem_pool_host(logical), "DeepSeek V4 on an NPU")


check_each_pool_and_its_rule()
check_states_of_one_size_are_not_confused()
check_ranks_of_an_mla_model()
check_mxfp8()
for layout in ("page_first", "page_first_direct", "layer_first"):
    check_deepseek_v4(layout)
check_refusals()
with mock.patch.object(named_files, "file_digest", wraps=named_files.file_digest) as reads:
    Rank("files", {"swa": attention_pool, "mamba": state_pool}, rl_quant_profile=__file__)
assert reads.call_count == 1
print("passed")
