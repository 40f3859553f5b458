"""Two real SGLang engines share prefixes through two managers. The tests run in order."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from engines import Driven, adapter_options, model
from kvharness import wait_for
from sharing import (
    LOADED,
    PREFIX_TOKENS,
    SAVED,
    saving,
    share_through_a_peer,
    standalone_in_place_of,
    two_managers,
)

pytestmark = pytest.mark.alone


def start_sglang(kv, manager, name=None, env=None, share="exact", package="orbitkv", **changes):
    """Mark its tests `alone`: SGLang refuses to start unless 10 GiB of memory stay free."""
    backend = {"backend_name": "orbitkv", "module_path": f"{package}.sglang"}
    backend |= {"class_name": "OrbitKVStorage", "orbitkv.share": share}
    backend |= adapter_options(manager.socket)
    options = {
        "model_path": model(),
        "device": "cpu",
        "dtype": "float32",
        "attention_backend": "torch_native",
        "sampling_backend": "pytorch",
        "grammar_backend": "none",
        "disable_overlap_schedule": True,
        "page_size": 64,
        "max_total_tokens": 2048,
        "context_length": 1024,
        "max_running_requests": 4,
        "watchdog_timeout": 1800,
        "sleep_on_idle": True,
        "hicache_storage_prefetch_retry_poll_interval": 0,
        "log_level": "info",
        "enable_hierarchical_cache": True,
        "hicache_io_backend": "direct",
        "hicache_mem_layout": "page_first_direct",
        "hicache_write_policy": "write_through",
        "hicache_storage_prefetch_policy": "wait_complete",
        "hicache_storage_backend": "dynamic",
        "hicache_storage_backend_extra_config": json.dumps(backend),
    }
    log = kv.directory / f"sglang-{name or manager.name}.log"
    # Without AMX nothing is bound, but SGLang wants a NUMA node or a list of cores for each rank.
    env = {"SGLANG_CPU_OMP_THREADS_BIND": "0|0", **(env or {})}
    return kv.own(Driven(log, "sglang", "sglang_driver.py", options | changes, env))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with two_managers(tmp_path_factory.mktemp("sglang")) as (kv, a, b):
        # One at a time: SGLang picks a free port long before it binds it.
        engine_a = start_sglang(kv, a)
        prompt = engine_a.call("prompt", 1, PREFIX_TOKENS)
        engine_b = start_sglang(kv, b)
        yield SimpleNamespace(kv=kv, a=a, b=b, engine_a=engine_a, engine=engine_b, prompt=prompt)


def run_afresh(site):
    wait_for(lambda: site.engine.call("reset"), "SGLang to be idle")
    return site.engine.call("run", site.prompt)


def test_a_second_engine_restores_through_a_peer(site):
    def compute_on_a(seed):
        prompt = site.engine_a.call("prompt", seed, PREFIX_TOKENS)
        with saving(site.a):
            cold = site.engine_a.call("run", prompt)
        assert cold["cached"] == 0
        return prompt, cold["tokens"]

    site.prompt, site.tokens = share_through_a_peer(
        site.b, compute_on_a, lambda prompt: site.engine.call("run", prompt)
    )


def test_the_manager_copies_straight_to_the_host_pool(site):
    """The manager maps the pool, which is at least twice the device's 90 MiB, and no staging."""
    maps = Path(f"/proc/{site.b.pid}/maps").read_text().splitlines()
    ranges = [line.split()[0].split("-") for line in maps if "orbitkv-engine" in line]
    (size,) = (int(end, 16) - int(start, 16) for start, end in ranges)
    assert size >= 180 << 20


def test_a_dead_manager_is_a_miss_and_a_new_one_is_used(site):
    site.b.kill()
    assert run_afresh(site) == {"cached": 0, "tokens": site.tokens}
    wait_for(lambda: site.engine.call("reset"), "the failed saves to end")
    site.b = standalone_in_place_of(site.kv, site.b)
    with saving(site.b):
        assert run_afresh(site) == {"cached": 0, "tokens": site.tokens}
    assert run_afresh(site) == {"cached": PREFIX_TOKENS, "tokens": site.tokens}


def test_nothing_is_shared_after_a_weight_update(site):
    wait_for(lambda: site.engine.call("reset"), "SGLang to be idle")
    before = [site.b.metric(name) for name in (SAVED, LOADED)]
    assert site.engine.call("reload_weights")
    assert run_afresh(site) == {"cached": 0, "tokens": site.tokens}
    site.engine.call("run", site.engine.call("prompt", 2, 64))
    wait_for(lambda: site.engine.call("reset"), "SGLang's saves to end")
    assert [site.b.metric(name) for name in (SAVED, LOADED)] == before
