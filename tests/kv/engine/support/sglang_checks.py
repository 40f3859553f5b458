"""Checks the SGLang backend on real host pools, without a model. usage: MODEL SOCKET"""

import contextlib
import pkgutil
import tempfile
from array import array
from pathlib import Path
from unittest import TestCase, mock

import torch
from sglang_pools import PAGE, attach, pages, refused, slots

# isort: split
from sglang.srt import runtime_context
from sglang.srt.disaggregation.decode_kvcache_offload_manager import DecodeKVCacheOffloadManager
from sglang.srt.managers.cache_controller import HiCacheController
from sglang.srt.managers.req import Req
from sglang.srt.plugins.hook_registry import HookRegistry
from sglang.srt.sampling.sampling_params import SamplingParams
from sglang_scheduler import starting_scheduler

from orbitkv._adapter.drops import DropWatch
from orbitkv.sglang._advice import HiCacheSettings, advice
from orbitkv.sglang._drops import DropGuard
from orbitkv.sglang._internals import registry
from orbitkv.sglang._internals.controller import CallingController
from orbitkv.sglang._lora import ADAPTERS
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


@contextlib.contextmanager
def warns(text):
    """There is a warning, and each one has this text."""
    with TestCase().assertLogs("orbitkv", "WARNING") as logs:
        yield
    assert all(text in line for line in logs.output), (text, logs.output)


def saves(backend, key="saved"):
    return backend.batch_set_v1([key], slots(0)) == [True]


@contextlib.contextmanager
def sglang_without(target):
    path, name = target.rsplit(".", 1)
    owner = pkgutil.resolve_name(path)
    function = vars(owner)[name]
    delattr(owner, name)
    HookRegistry._patched.remove(target)
    HookRegistry.apply_hooks()
    setattr(owner, name, function)
    yield
    HookRegistry._patched.add(target)


def check_each_missing_hook_is_named():
    assert any(target.endswith(".update_weights_from_disk") for target in registry._safeguards)
    for target in sorted(registry._safeguards):
        if target.endswith("__init__"):
            continue  # Every class has one.
        with sglang_without(target), starting_scheduler(), warns(target):
            backend = attach()
            WEIGHTS.after_start()
            backend.batch_set_v1([target], slots(0))
            assert backend.batch_exists([target]) == 0, target
        assert not attach().exists(target), target
    for target in registry._optional:
        with sglang_without(target), warns(target):
            assert saves(attach()), target


def check_a_missing_name_is_named():
    with starting_scheduler() as scheduler, warns("Scheduler.weight_updater._session"):
        del scheduler.weight_updater._session
        backend = attach()
        WEIGHTS.after_start()
        WEIGHTS.after_request()
        assert not saves(backend)
    assert refused(CallingController, "without HiCacheController")


def name_weights(version):
    WEIGHTS.set_version(version)
    WEIGHTS.after_request()


def update(_scheduler):
    WEIGHTS.before_write()
    WEIGHTS.after_request()


def release_and_resume(scheduler):
    for tags in ({"weights"}, set()):
        scheduler.weight_updater.offload_tags = tags
        WEIGHTS.after_memory_call()


def check_keys_without_checksums(change):
    """As on pipeline stages, where nothing can show that the weights are unchanged."""
    with starting_scheduler() as scheduler:
        backend = attach()
        WEIGHTS.after_start()
        scheduler.forward_ct += 1
        assert saves(backend)
        change(scheduler)
        backend.clear()
        WEIGHTS.after_request()
        assert not saves(backend)
        WEIGHTS.after_flush()
        for _ in range(2):
            assert not backend.exists("saved")
            assert saves(backend)
            backend.clear()
            WEIGHTS.after_request()


def is_writer(backend):
    """Whether SGLang lets this rank save."""
    controller = mock.Mock(storage_backend=backend, storage_config=backend._config)
    return not HiCacheController.backup_skip.fget(controller)


def check_each_context_rank_of_mla_has_one_writer():
    writers = []
    for tp_rank in range(4):
        context_rank, attention_rank = divmod(tp_rank, 2)
        rank = {"tp_rank": tp_rank, "tp_size": 4, "attn_cp_rank": context_rank}
        backend = attach(mla=True, rank=rank)
        with runtime_context.get_parallel().override(
            attn_tp_rank=attention_rank, attn_tp_size=2, attn_cp_size=2, moe_tp_size=4, **rank
        ):
            if is_writer(backend):
                writers.append(tp_rank)
                assert saves(backend, "context")
        assert backend.exists("context"), tp_rank
    assert writers == [0, 2]


def check_the_advice_without_the_plugin():
    for use_ray, remedy in ((False, "SGLANG_PLUGINS"), (True, "without --use-ray")):
        with mock.patch.object(registry, "_safeguards", set()), starting_scheduler(), warns(remedy):
            assert not saves(attach(use_ray=use_ray))


def check_a_version_without_checksums_gives_private_keys():
    """A second engine must not find the pages of the first, though their versions are equal."""
    for sees_the_write in True, False:
        with starting_scheduler() as scheduler:
            backend = attach(mla=True, rank={"tp_rank": 1, "attn_cp_size": 1})
            WEIGHTS.after_start()
            assert saves(backend) and not is_writer(backend)
            if sees_the_write:
                WEIGHTS.before_write()
            for version in "12":
                scheduler.forward_ct += 1
                name_weights(version)
                assert not saves(backend)
                WEIGHTS.after_flush()
                assert not backend.exists("saved")
                assert is_writer(backend) and saves(backend) and backend.exists("saved")


def check_a_late_backend_saves_no_kv_from_before_a_release():
    assert saves(attach())
    with starting_scheduler() as scheduler:
        WEIGHTS.after_start()
        scheduler.forward_ct += 1
        release_and_resume(scheduler)
        backend = attach()
        assert not saves(backend)
        WEIGHTS.after_flush()
        assert not backend.exists("saved")
        assert saves(backend)


def check_a_drop_after_the_ranks_have_agreed():
    backend = attach(extra={"orbitkv.cache_scope": "late drop"})
    assert saves(backend)
    backend.expect_again(["saved"])
    backend._pools["kv"]._queries.drop()
    with warns("/flush_cache"):
        assert saves(backend)
    assert saves(backend, "new") and backend.exists("new")
    assert not backend.exists("saved")
    # After that lookup, SGLang recomputes the page.
    assert saves(backend) and backend.exists("saved")


def check_nothing_is_saved_that_follows_a_dropped_page():
    backend = attach(extra={"orbitkv.cache_scope": "descendants"})
    other = attach(extra={"orbitkv.cache_scope": "unrelated"})

    def stores(key, parent):
        backend.batch_set_v1([key], slots(0), mock.Mock(extra_info=None, prefix_keys=[parent]))
        return backend.exists(key)

    assert saves(backend, "loaded") and saves(backend, "computed")
    assert backend.batch_get_v1(["loaded"], slots(0)) == [True]
    other.drop()
    backend.batch_set_v1(["child"], slots(0), mock.Mock(extra_info=None, prefix_keys=["loaded"]))
    assert backend._pools["kv"].lookup([b"child"]) == 1
    backend._pools["kv"].drop()
    assert not stores("grandchild", "child")
    assert stores("unrelated", "computed")
    assert not backend.exists("loaded")  # After that lookup, SGLang recomputes the page.
    assert stores("new child", "loaded")


def check_an_old_drop_is_harmless_if_the_engine_started_first():
    cache, namespace = mock.Mock(), mock.Mock()
    cache.drop_mark.side_effect, namespace.last_drop.return_value = [None, 7], 5
    guard = DropGuard(DropWatch(cache, [namespace]))
    guard.engine_is_empty()
    assert guard.admit_save([b"page"])
    assert guard.may_save_again([b"page"])


def check_a_clients_key_cannot_pass_as_an_adapter():
    def key(**fields):
        return Req("id", "", array("q", [1]), SamplingParams(), **fields).extra_key

    with mock.patch.dict(ADAPTERS._content_ids, {"1" * 32: "c" * 64}):
        adapters = key(lora_id="1" * 32)
    assert adapters.endswith("c" * 64)
    imitated = key(extra_key=adapters)
    assert len({adapters, imitated, key(extra_key=imitated), key(extra_key="c" * 64)}) == 4
    assert (key(), key(extra_key="tenant")) == (None, "tenant")


def check_the_advice_on_settings():
    good = HiCacheSettings(True, True, "wait_complete", 64, 64, 1024, 4096, 1024)
    assert not list(advice(good))
    assert not list(advice(good._replace(page_tokens=256, prefetch_threshold=256)))
    for change, flag in (
        ({"context_tokens": 1025}, "--hicache-ratio 0.26 "),
        ({"context_tokens": 1 << 20}, "--hicache-ratio 1.0 "),
        ({"is_write_through": False}, "--hicache-write-policy"),
    ):
        (text,) = advice(good._replace(**change))
        assert flag in text


check_a_drop_after_the_ranks_have_agreed()
check_an_old_drop_is_harmless_if_the_engine_started_first()
check_a_clients_key_cannot_pass_as_an_adapter()
check_the_advice_on_settings()
check_a_late_backend_saves_no_kv_from_before_a_release()
check_a_version_without_checksums_gives_private_keys()
check_the_advice_without_the_plugin()
check_each_context_rank_of_mla_has_one_writer()
check_each_missing_hook_is_named()
check_a_missing_name_is_named()
check_keys_without_checksums(lambda scheduler: None)  # a write that no hook sees
check_keys_without_checksums(update)
check_keys_without_checksums(release_and_resume)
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


assert not offloads_output(attach())
assert offloads_output("another backend")
# A decode engine's pages may be built on the KV of other weights.
decoder = attach(disaggregation_mode="decode")
assert saves(decoder, "decoded") and decoder.batch_exists(["decoded"]) == 0

backend = attach()
assert backend.batch_get_v1(KEYS, slots(0, 99)) == [False, False]
assert backend.batch_set_v1(KEYS, slots(0)) == [False, False]
assert backend.exists(KEYS[0])
backend.clear()
assert not backend.exists(KEYS[0])
backend.close()
assert backend.batch_exists(KEYS) == 0
assert saves(attach(enable_lora=True))
with starting_scheduler(), warns("keeps its pages to itself"):
    WEIGHTS.after_start()
    assert not attach(enable_lora=True, lora_paths=["a"]).exists("saved")
assert refused(lambda: attach(extra={"orbitkv.socket": "x"}), "unknown option 'orbitkv.socket'")
print("passed")
