"""Checks the linker on SGLang's real device pools, without a model. usage: MODEL SOCKET FOLDER

FOLDER has the fake driver. torch has no CUDA here, so its streams and events call that driver.
"""

import collections
import contextlib
import ctypes
import hashlib
import itertools
import sys
import threading
from importlib.metadata import version
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import torch
from sglang_pools import PAGE, attach, refused, slots

# isort: split
from sglang.srt import runtime_context
from sglang.srt.configs.mamba_utils import (
    KimiLinearCacheParams,
    KimiLinearStateShape,
    Mamba2StateDType,
)
from sglang.srt.mem_cache import memory_pool
from sglang.srt.mem_cache.allocator import PagedTokenToKVPoolAllocator
from sglang.srt.mem_cache.allocator.swa import SWATokenToKVPoolAllocator
from sglang.srt.mem_cache.cache_init_params import CacheInitParams
from sglang.srt.mem_cache.hicache_storage import PoolHitPolicy, PoolTransfer
from sglang.srt.mem_cache.kv.plan import TreeSlot
from sglang.srt.mem_cache.kv.state_storage import StateStorage
from sglang.srt.mem_cache.swa_memory_pool import SWAKVPool
from sglang.srt.mem_cache.unified_cache import unified_cache_linker
from sglang.srt.mem_cache.unified_cache.component_type import ComponentType
from sglang.srt.plugins.hook_registry import HookRegistry
from sglang.srt.server_args import ServerArgs

from orbitkv.cli._cuda import Gpu, GpuBuffer
from orbitkv.sglang import OrbitKVLinker, _device
from orbitkv.sglang._internals import linking, names, registry

MODEL, SOCKET, FOLDER = sys.argv[1:]
PAGES = 6  # Of each pool, with SGLang's page 0.
_keys = (f"key {number}" for number in itertools.count())


def new_keys(count):
    return list(itertools.islice(_keys, count))


def mha(dtype=torch.float16, heads=2, size=8, kind=memory_pool.MHATokenToKVPool, **options):
    return kind((PAGES - 1) * PAGE, PAGE, dtype, heads, size, 3, "cpu", False, **options)


def mla(dtype=torch.float16):
    return memory_pool.MLATokenToKVPool((PAGES - 1) * PAGE, PAGE, dtype, 24, 8, 3, "cpu", False)


def windowed():
    """Both pools have pages of one size, so only their identities tell them apart."""
    size = (PAGES - 1) * PAGE
    return SWAKVPool(size, size, PAGE, torch.float16, 2, 8, [0, 2], [1, 3], "cpu")


def buffers_of(pool):
    if isinstance(pool, memory_pool.MLATokenToKVPool):
        return pool.kv_buffer
    return [*pool.k_buffer, *pool.v_buffer]


def contents(pool):
    """A list of each page's bytes."""
    parts = [torch.Tensor.view(each, torch.uint8).reshape(PAGES, -1) for each in buffers_of(pool)]
    return torch.cat(parts, 1).tolist()


def sparse(layers=3, dtype=torch.float8_e4m3fn, **options):
    """Its pages must have 64 tokens."""
    width = 656 if dtype == torch.float8_e4m3fn else 576
    return memory_pool.DSATokenToKVPool(
        (PAGES - 1) * 64, 64, 512, dtype, 64, layers, "cpu", 128, False, width, **options
    )


def recurrent(attention, ssm=torch.float32, **options):
    """The states are those of Kimi Linear."""
    shape = KimiLinearStateShape.create(tp_world_size=1, num_heads=2, head_dim=8)
    states = memory_pool.MambaPool(
        size=PAGES - 1,
        spec_state_size=0,
        cache_params=KimiLinearCacheParams(
            shape=shape, layers=[3, 4], dtype=Mamba2StateDType(conv=torch.bfloat16, temporal=ssm)
        ),
        mamba_layer_ids=[3, 4],
        device="cpu",
        **options,
    )
    return memory_pool.HybridLinearKVPool(
        *(attention.size, attention.dtype, PAGE, 2, 8, [0, 1, 2], "cpu", states),
        use_mla=isinstance(attention, memory_pool.MLATokenToKVPool),
        full_kv_pool=attention,
    )


def tensors_of(cache):
    """All that SGLang's pool holds. The first axis of each divides into the pages."""
    if isinstance(cache, SWAKVPool):
        return [*buffers_of(cache.full_kv_pool), *buffers_of(cache.swa_kv_pool)]
    if isinstance(cache, memory_pool.HybridLinearKVPool):
        states = cache.mamba_pool.mamba_cache
        return [*buffers_of(cache.full_kv_pool), *states.temporal, *itertools.chain(*states.conv)]
    index = getattr(cache, "index_k_with_scale_buffer", [])
    return [each for each in (*buffers_of(cache), *index) if len(each)]


def link(cache, rank=(0, 1), extra=None, forward_stream=None, drafts=(), **settings):
    """A linker on these pools, which it fills with random bytes."""
    args = ServerArgs(model_path=MODEL, device="cpu", attention_backend="torch_native")
    page, size = cache.page_size, (PAGES - 1) * cache.page_size
    if drafts:
        settings = {"speculative_algorithm": "EAGLE"} | settings
    runtime_context.publish(args, role="scheduler").override("test", page_size=page, **settings)
    components, tree_slots = {ComponentType.FULL}, [TreeSlot(component="FULL", family="token")]
    if isinstance(cache, SWAKVPool):
        allocator = SWATokenToKVPoolAllocator(size, size, page, cache.dtype, "cpu", cache, False)
        components.add(ComponentType.SWA)
        tree_slots.append(TreeSlot(component="SWA", family="window", window=page + 1))
    else:
        allocator = PagedTokenToKVPoolAllocator(size, page, cache.dtype, "cpu", cache, False)
    if isinstance(cache, memory_pool.HybridLinearKVPool):
        components.add(ComponentType.MAMBA)
        allocator.state = StateStorage.empty("mamba")
        allocator.state.pool = cache.mamba_pool
        allocator.state.short_conv_pool = allocator.state.ngram_pool = SimpleNamespace(
            enabled=False
        )
    for buffer in itertools.chain(*map(tensors_of, (cache, *drafts))):
        buffer.view(torch.uint8).random_()
    params = CacheInitParams(False, None, allocator, page, tree_slots=tuple(tree_slots))
    params.sidecar_draft_device_pools = drafts
    options = {"orbitkv.bootstrap_socket": SOCKET, "orbitkv.timeout_ms": 30000, **(extra or {})}
    parallel = SimpleNamespace(attn_tp_rank=rank[0], attn_tp_size=rank[1])
    parallel.tp_rank, parallel.tp_size = rank
    with mock.patch.object(_device.runtime_context, "get_parallel", lambda: parallel):
        return OrbitKVLinker(
            args, params, components=components, extra_config=options, forward_stream=forward_stream
        )


def full(keys, *pages):
    return PoolTransfer("kv", keys=keys, device_indices=slots(*pages) if pages else None)


def window(keys, *pages):
    indices = slots(*pages) if pages else None
    policy = PoolHitPolicy.TRAILING_PAGES
    return PoolTransfer("swa", keys=keys, device_indices=indices, hit_policy=policy)


def finish_save(linker):
    linker._saves[0].result(60)
    assert linker.num_completed_offloads() == 1
    assert linker.pop_completed_offload()


def save(linker, *transfers):
    assert linker.offload(transfers)
    finish_save(linker)


def found(linker, *transfers):
    return linker.submit_lookup("id", transfers).result(60)


def load(linker, *transfers):
    return linker.prefetch(transfers).result(60)


def round_trip(make, **settings):
    """Only the two destination pages may change."""
    source, target, keys = make(), make(), new_keys(3)
    writer, reader = link(source, **settings), link(target, **settings)
    save(writer, full(keys[:2], PAGES - 1, 1))
    expected = contents(target)
    expected[2], expected[4] = contents(source)[PAGES - 1], contents(source)[1]
    assert found(reader, full(keys)) == [1, 2]
    assert load(reader, full(keys[:2], 2, 4)) is True
    assert contents(target) == expected
    assert load(reader, full(keys, 2, 4, 3)) is False
    assert contents(target) == expected
    for linker in writer, reader:
        linker.close()


def check_the_bytes_of_each_pool():
    for dtype in torch.float16, torch.bfloat16, torch.float8_e4m3fn:
        round_trip(lambda dtype=dtype: mha(dtype))
        round_trip(lambda dtype=dtype: mla(dtype))
    round_trip(lambda: mha(v_head_dim=4))
    round_trip(lambda: mha(kv_cache_layout="hnd"))


def pages_of(*caches):
    """A row of bytes for each page."""
    tensors = itertools.chain(*map(tensors_of, caches))
    return torch.cat([torch.Tensor.view(t, torch.uint8).reshape(PAGES, -1) for t in tensors], 1)


def one_page(linker, keys, page=None):
    """The transfers that SGLang names. The state has the number of the page."""
    transfers = [PoolTransfer("kv", keys=keys)]
    if "mamba" in linker.pools:
        transfers.append(PoolTransfer("mamba", keys=keys, hit_policy=PoolHitPolicy.TRAILING_PAGES))
    for each in transfers if page else ():
        size = linker.pools[each.name].page_size
        each.device_indices = torch.arange(size) + page * size
    return transfers


def copy_every_pool(make, *make_drafts, **settings):
    """All tensors of the page must arrive, also after they were lost, and no others may change."""
    source, target = ([each() for each in (make, *make_drafts)] for _ in range(2))
    writer, reader = (link(first, drafts=rest, **settings) for first, *rest in (source, target))
    offered, lost, expected = new_keys(1), new_keys(1), pages_of(*target)
    save(writer, *one_page(writer, offered, PAGES - 1))
    writer.save_lost_pages(lost, {t.name: t.device_indices for t in one_page(writer, lost, 1)})
    finish_save(writer)
    for keys, page in (offered, 2), (lost, 4):
        assert found(reader, *one_page(reader, keys)) == [1]
        assert load(reader, *one_page(reader, keys, page))
    expected[[2, 4]] = pages_of(*source)[[PAGES - 1, 1]]
    assert torch.equal(pages_of(*target), expected)


def check_states_drafts_and_indexes():
    shared = {"skip_topk_layers": [False, True, False]}
    copy_every_pool(lambda: recurrent(mha()))
    copy_every_pool(lambda: recurrent(mla()))
    copy_every_pool(lambda: recurrent(mha()), mha)
    copy_every_pool(mla, mla)
    copy_every_pool(mla, mha, speculative_algorithm="EAGLE3")
    copy_every_pool(lambda: sparse(dtype=torch.bfloat16))
    copy_every_pool(lambda: sparse(use_fp4_indexer=True))
    copy_every_pool(lambda: sparse(**shared, skip_kv_layers=[False, True, False]))
    copy_every_pool(lambda: sparse(**shared), lambda: sparse(1))


def check_what_separates_the_further_pools():
    """Each pair has pages of equal size."""
    for first, second in (
        (link(recurrent(mha(), torch.float16)), link(recurrent(mha(), torch.bfloat16))),
        (link(mha(), drafts=[mha()]), link(mha(), drafts=[mha(torch.bfloat16)])),
        (link(mha()), link(mha(), drafts=[mha()])),
        (link(sparse()), link(sparse(kv_scale_ue8m0=True))),
        [link(sparse(2, skip_topk_layers=skips)) for skips in ([False, True], [True, False])],
    ):
        keys = new_keys(1)
        save(first, *one_page(first, keys, 1))
        assert found(first, *one_page(first, keys)) == [1]
        assert found(second, *one_page(second, keys)) == []


def check_each_rank_of_mla_saves_its_state_and_its_draft():
    for make, drafts in (lambda: recurrent(mla()), list), (mla, lambda: [mha()]):
        first, second = (link(make(), rank=(rank, 2), drafts=drafts()) for rank in (0, 1))
        keys, others = new_keys(1), new_keys(1)
        save(first, *one_page(first, keys, 1))
        assert [found(each, *one_page(each, keys)) for each in (first, second)] == [[1], []]
        save(second, *one_page(second, keys, 1))
        assert found(second, *one_page(second, keys)) == [1]
        save(second, *one_page(second, others, 1))
        assert found(second, *one_page(second, others)) == []


def check_the_identities_of_0_6_0():
    """A difference means that users lose their stored pages when they upgrade."""
    digests = {}
    for make, rank in itertools.product((mha, mla, windowed), ((0, 1), (1, 2))):
        with mock.patch("orbitkv.sglang._identity._weights", return_value="golden"):
            identities = [pool.identity for pool in link(make(), rank)._pools.values()]
        text = str(identities).replace(f"sglang {version('sglang')}", "sglang 1.0.1")
        digests[make.__name__, rank[1]] = hashlib.sha256(text.encode()).hexdigest()[:16]
    assert digests == {
        ("mha", 1): "80e6abdb680f27f7",
        ("mha", 2): "d1a60f6990b0aa7a",
        ("mla", 1): "dcd4dad1be76c6ee",
        ("mla", 2): "dcd4dad1be76c6ee",
        ("windowed", 1): "a2da2e27fa4061db",
        ("windowed", 2): "35f6517a38538ed3",
    }, digests


def check_a_window():
    source, target, keys = windowed(), windowed(), new_keys(4)
    writer, reader = link(source), link(target)
    assert reader.window_pages == 2
    save(writer, full(keys, 1, 2, 3, 4), window(keys[2:], 5, 1))
    assert found(reader, full(keys), window(keys[2:])) == [4]
    assert found(reader, full(keys[:3]), window(keys[1:3])) == []
    expected = contents(target.swa_kv_pool)
    expected[3], expected[2] = (contents(source.swa_kv_pool)[page] for page in (5, 1))
    assert load(reader, full(keys, 2, 3, 4, 5), window(keys[2:], 3, 2))
    assert contents(target.swa_kv_pool) == expected
    assert contents(target.full_kv_pool)[2:] == contents(source.full_kv_pool)[1:5]
    assert not load(reader, full(keys[:3], 2, 3, 4), window(keys[1:3], 3, 2))


def check_lost_pages_are_saved_from_their_own_slots():
    source, target, keys = windowed(), windowed(), new_keys(4)
    writer, reader = link(source), link(target)
    save(writer, full(keys[:1], 4))
    writer.save_lost_pages(keys, {"kv": slots(4, 2, 5, 1), "swa": slots(3, 1)})
    finish_save(writer)
    assert load(reader, full(keys, 1, 2, 3, 4), window(keys[2:], 1, 2))
    for name, pages in ("full_kv_pool", (4, 2, 5, 1)), ("swa_kv_pool", (3, 1)):
        saved, loaded = (contents(getattr(cache, name)) for cache in (source, target))
        assert loaded[1 : len(pages) + 1] == [saved[page] for page in pages]


def check_what_separates_pages():
    """The pages of the dense pools, and of the HiCache backend's, all have the same size."""
    linkers = [
        link(mha()),
        link(mha(torch.bfloat16)),
        link(mha(heads=4, size=4)),
        link(mha(kv_cache_layout="hnd")),
        link(mha(torch.float8_e4m3fn, size=16)),
        link(mha(torch.float8_e5m2, size=16)),
        link(mha(), rank=(0, 2)),
        link(mha(), rank=(1, 2)),
        link(mha(), extra={"orbitkv.cache_scope": "other"}),
        link(mha(), extra={"orbitkv.model_fingerprint": "other"}),
        link(mha(), weight_version="2"),
        link(mla()),
    ]
    keys = new_keys(1)
    rank = {"tp_size": 1, "pp_size": 1, "attn_cp_size": 1}
    backend = attach(device=mha(), rank=rank, page_size=PAGE)
    assert backend.batch_set_v1(keys, slots(0)) == [True]
    for number, linker in enumerate(linkers):
        assert found(linker, full(keys)) == [], number
        save(linker, full(keys, 1))
        assert found(linker, full(keys)) == [1], number


def check_the_first_rank_of_mla_saves_for_all():
    first, second = (link(mla(), rank=(rank, 2)) for rank in (0, 1))
    keys = new_keys(1)
    save(second, full(keys, 1))
    assert found(first, full(keys)) == []
    save(first, full(keys, 1))
    assert found(second, full(keys)) == [1]


def check_slots_that_are_no_page():
    pool, keys = mha(), new_keys(1)
    linker = link(pool)
    for indices in slots(1) + 1, slots(1).flip(0), slots(PAGES):
        save(linker, PoolTransfer("kv", keys=keys, device_indices=indices))
        assert found(linker, full(keys)) == []


def check_refusals():
    for settings, text in (
        ({"speculative_algorithm": "DFLASH"}, "other than EAGLE and MTP (use the HiCache backend"),
        ({"speculative_algorithm": "EAGLE"}, "with 0 draft KV pools"),
        ({"drafts": [mha(), mha()]}, "with 2 draft KV pools"),
        ({"drafts": [windowed()]}, "the KV pool SWAKVPool"),
        ({"enable_linear_replayssm": True}, "--enable-linear-replayssm"),
        ({"disaggregation_mode": "prefill"}, "disaggregated prefill"),
        ({"attn_cp_size": 2}, "context parallelism"),
        ({"dcp_size": 2}, "decode context parallelism"),
        ({"extra": {"orbitkv.share": "engines"}}, "must be 'exact'"),
        ({"extra": {"timeout_ms": 1}}, "unknown option 'timeout_ms' in linker_extra_config"),
    ):
        assert refused(lambda settings=settings: link(mha(), **settings), text), text
    best_effort = {"unified_cache_external_linker_config": {"prefetch_policy": "best_effort"}}
    assert refused(lambda: link(mha(), **best_effort), "the prefetch_policy 'best_effort'")
    with mock.patch.dict("os.environ", SGLANG_VIT_ENABLE_CUDA_GRAPH="1"):
        assert refused(lambda: link(mha()), "SGLANG_VIT_ENABLE_CUDA_GRAPH")
    fp4 = mha(kind=memory_pool.MHATokenToKVPoolFP4, size=16)
    assert refused(lambda: link(fp4), "the KV pool MHATokenToKVPoolFP4")
    assert refused(lambda: link(recurrent(mha(), envelope_layout=True)), "in a strided layout")


def is_off(name):
    """It also checks the other choice: a failure that names the cause."""
    registry._missing_names.cache_clear()
    linker, required = link(mha()), {"orbitkv.require_full_mode": True}
    is_idle = linker.lookup("id", [full(new_keys(1))]) == [] and not linker.offload([])
    return is_idle and refused(lambda: link(mha(), extra=required), name)


def check_each_missing_name_turns_the_linker_off():
    for hook in linking.HOOKS:
        with mock.patch.object(HookRegistry, "_patched", HookRegistry._patched - {hook.target}):
            assert is_off(hook.target), hook.target
    for table in names.PLUGIN, names.LINKER:
        for key, entries in table.items():
            for name in entries.split():
                # Most are attributes of instances, which cannot be removed from their class.
                with mock.patch.dict(table, clear=True, values={key: f"{name}_renamed"}):
                    assert is_off(f"{name}_renamed"), name
    registry._missing_names.cache_clear()


class CudaTensor(torch.Tensor):
    @property
    def device(self):
        return torch.device("cuda", 0)


class FakeCuda:
    """What the linker and SGLang use of torch.cuda. A Gpu is one stream."""

    def __init__(self):
        ctypes.CDLL(f"{FOLDER}/libcuda.so.1")
        self.scheduler, self.forward = Gpu(0), Gpu(0)
        self._local, self._sources = threading.local(), []

    def current(self):
        return getattr(self._local, "stream", self.scheduler)

    def set_device(self, device):
        self._local.device = device

    def Stream(self, _device, priority):
        assert priority != 0, "torch could return one of SGLang's streams"
        return Gpu(0)

    @contextlib.contextmanager
    def stream(self, stream):
        assert self._local.device.type == "cuda", "torch would create a context on the first GPU"
        with mock.patch.object(self._local, "stream", stream, create=True):
            yield

    def Event(self):
        event, call = ctypes.c_void_p(), self.scheduler.call
        call("cuEventCreate", ctypes.byref(event), 2)  # CU_EVENT_DISABLE_TIMING
        return SimpleNamespace(
            record=lambda stream=None: call(
                "cuEventRecord", event, (stream or self.current()).stream
            ),
            synchronize=lambda: call("cuEventSynchronize", event),
        )

    @contextlib.contextmanager
    def installed(self):
        def current_stream(_device):
            return SimpleNamespace(cuda_stream=self.current().stream.value)

        with (
            mock.patch.multiple(
                torch.cuda,
                Stream=self.Stream,
                stream=self.stream,
                current_stream=current_stream,
                set_device=self.set_device,
            ),
            mock.patch.object(unified_cache_linker, "device_module", self),
        ):
            yield

    def empty(self, shape, dtype):
        memory = GpuBuffer(self.scheduler, torch.Size(shape).numel() * dtype.itemsize)
        array = (ctypes.c_ubyte * memory.nbytes).from_address(memory.address)
        return torch.frombuffer(array, dtype=dtype).view(shape)

    def mha(self):
        """As in SGLang, a layer's K and V are the halves of one allocation."""
        pool = mha()
        layers = [self.empty((2, *each.shape), each.dtype) for each in pool.k_buffer]
        pool.k_buffer, pool.v_buffer = (
            [each[half].as_subclass(CudaTensor) for each in layers] for half in (0, 1)
        )
        return pool

    def queue_write(self, stream, tensor, values):
        """It runs only when the stream, or a later event on it, is waited for."""
        self._sources.append(values)
        stream.start_copy(tensor.data_ptr(), values.data_ptr(), values.nbytes)

    def queue_fill(self, pool, page, byte):
        for buffer in buffers_of(pool):
            rows = buffer[page * PAGE : (page + 1) * PAGE]
            self.queue_write(self.forward, rows, torch.full([rows.nbytes], byte, dtype=torch.uint8))


def driver_log():
    return collections.Counter(Path(FOLDER, "gpu/log").read_text().split())


def check_the_manager_opens_gpu_memory(cuda):
    round_trip(cuda.mha, forward_stream=cuda.forward)
    assert driver_log()["open"] == 2 * 3, "each layer of both pools"
    round_trip(cuda.mha, forward_stream=cuda.forward, enable_memory_saver=True)
    Path(FOLDER, "gpu/no-export").touch()
    round_trip(cuda.mha, forward_stream=cuda.forward)
    Path(FOLDER, "gpu/no-export").unlink()
    assert driver_log()["open"] == 2 * 3, "these two are staged"


def check_the_manager_opens_states(cuda):
    """The layers of each kind of state are parts of one allocation."""

    def make():
        cache = recurrent(cuda.mha())
        states = cache.mamba_pool.mamba_cache
        temporal, *conv = (
            cuda.empty(each.shape, each.dtype).as_subclass(CudaTensor)
            for each in (states.temporal, *states.conv)
        )
        cache.mamba_pool.mamba_cache = type(states)(conv=conv, temporal=temporal)
        return cache

    before = driver_log()["open"]
    copy_every_pool(make, forward_stream=cuda.forward)
    assert driver_log()["open"] - before == 2 * (3 + 2)


def check_copies_wait_for_the_forward_pass(cuda):
    pool, keys = cuda.mha(), new_keys(1)
    linker = link(pool, forward_stream=cuda.forward)
    cuda.queue_fill(pool, 1, 7)
    assert set(contents(pool)[1]) != {7}
    save(linker, full(keys, 1))
    cuda.queue_fill(pool, 2, 9)  # The pass in flight writes to a page that was just freed.
    assert load(linker, full(keys, 2))
    cuda.forward.synchronize()
    assert set(contents(pool)[2]) == {7}

    lost = new_keys(1)
    cuda.queue_fill(pool, 3, 5)
    linker.save_lost_pages(lost, {"kv": slots(3)})
    finish_save(linker)
    assert load(linker, full(lost, 4))
    assert set(contents(pool)[4]) == {5}


def check_copies_wait_for_their_slots(cuda):
    """The scheduler's stream computes them."""
    pool, keys = cuda.mha(), new_keys(1)
    linker = link(pool, forward_stream=cuda.forward)
    expected = contents(pool)
    expected[4] = expected[3]
    for copy, page in (save, 3), (load, 4):
        indices = cuda.empty([PAGE], torch.int64).copy_(slots(1))
        cuda.queue_write(cuda.scheduler, indices, slots(page))
        copy(linker, PoolTransfer("kv", keys=keys, device_indices=indices))
    assert contents(pool) == expected


def check_copies_do_not_wait_for_later_work(cuda):
    pool, keys = cuda.mha(), new_keys(1)
    linker = link(pool, forward_stream=cuda.forward)
    marks, may_start = cuda.empty([2], torch.uint8).zero_(), threading.Event()
    linker._saver.submit(may_start.wait, 60)
    linker.offload([full(keys, 1)])
    for number, stream in enumerate((cuda.scheduler, cuda.forward)):
        cuda.queue_write(stream, marks[number:], torch.ones(1, dtype=torch.uint8))
    may_start.set()
    finish_save(linker)
    assert found(linker, full(keys)) == [1]
    assert marks.tolist() == [0, 0]


check_the_bytes_of_each_pool()
check_the_identities_of_0_6_0()
check_states_drafts_and_indexes()
check_what_separates_the_further_pools()
check_each_rank_of_mla_saves_its_state_and_its_draft()
check_a_window()
check_lost_pages_are_saved_from_their_own_slots()
check_what_separates_pages()
check_the_first_rank_of_mla_saves_for_all()
check_slots_that_are_no_page()
check_refusals()
check_each_missing_name_turns_the_linker_off()
fake = FakeCuda()
with fake.installed():
    check_the_manager_opens_gpu_memory(fake)
    check_the_manager_opens_states(fake)
    check_copies_wait_for_the_forward_pass(fake)
    check_copies_wait_for_their_slots(fake)
    check_copies_do_not_wait_for_later_work(fake)
print("passed", flush=True)
