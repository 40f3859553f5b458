"""Two real SGLang engines share prefixes through two managers. The tests run in order."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from kvharness import wait_for
from sglang_engines import start_sglang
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
