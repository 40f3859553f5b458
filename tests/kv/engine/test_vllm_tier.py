"""Two real vLLM engines share prefixes through the secondary tier. The tests run in order."""

from types import SimpleNamespace

import pytest
from engines import start_with_tier
from kvharness import wait_for
from sharing import (
    LOADED,
    PREFIX_TOKENS,
    saving,
    share_through_a_peer,
    standalone_in_place_of,
    two_managers,
)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with two_managers(tmp_path_factory.mktemp("tier")) as (kv, a, b):
        engine_a, engine_b = start_with_tier(kv, a, False), start_with_tier(kv, b, True)
        yield SimpleNamespace(kv=kv, a=a, b=b, engine_a=engine_a, engine_b=engine_b)


def compute_on_a(site, seed):
    prompt = site.engine_a.call("prompt", seed, PREFIX_TOKENS)
    with saving(site.a):
        (cold,) = site.engine_a.generate(prompt)
        site.engine_a.call("drain")
    assert cold["cached"] == 0
    return prompt, cold["tokens"]


def generate_on_b(site, prompt):
    (result,) = site.engine_b.generate(prompt)
    return result["cached"], result["tokens"]


def test_a_second_engine_restores_through_a_peer(site):
    share_through_a_peer(
        site.b,
        lambda seed: compute_on_a(site, seed),
        lambda prompt: site.engine_b.generate(prompt)[0],
    )


def test_a_hit_that_cannot_be_loaded_is_computed(site):
    """The catalog lists the blocks of a stopped peer until its lease ends."""
    prompt, tokens = compute_on_a(site, 2)
    hits = site.b.metric("orbitkv_cache_candidate_hits_total")
    site.a.pause()
    try:
        assert generate_on_b(site, prompt) == (0, tokens)
    finally:
        site.a.resume()
    assert site.b.metric("orbitkv_cache_candidate_hits_total") > hits


def test_a_trainers_reset_keeps_the_blocks_of_the_original_weights(site):
    prompt, tokens = compute_on_a(site, 3)
    loaded = site.a.metric(LOADED)

    def after_training(seed):
        site.engine_a.call("drain")
        site.engine_a.call("overwrite", seed)
        wait_for(lambda: site.engine_a.call("reset", True), "vLLM to be idle")
        (result,) = site.engine_a.generate(prompt)
        return result["cached"], result["tokens"] == tokens

    assert after_training(1) == (0, False)
    assert after_training(0) == (PREFIX_TOKENS, True)
    assert site.a.metric(LOADED) > loaded


def test_a_dead_manager_is_a_miss_and_a_new_one_is_used(site):
    site.a.kill()
    prompt = site.engine_a.call("prompt", 4, PREFIX_TOKENS)
    (result,) = site.engine_a.generate(prompt)
    site.engine_a.call("drain")
    assert (result["cached"], result["tokens"]) == generate_on_b(site, prompt)
    site.a = standalone_in_place_of(site.kv, site.a)
    compute_on_a(site, 5)
