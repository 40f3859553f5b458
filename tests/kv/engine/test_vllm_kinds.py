"""Every kind of model goes through a peer, between two real vLLM engines.

One engine has the CPU's defaults. The other schedules asynchronously, as on a GPU.
The reference is always the tokens that an engine gives after a hit in its own cache.
"""

from types import SimpleNamespace

import kinds
import pytest
from engines import tokens
from sharing import (
    MISSES,
    SHORT,
    compute,
    forget,
    restore,
    standalone_in_place_of,
    two_managers,
)

PROMPT, SYSTEM = 700, 520
SPARSE = {"gemma3", "gemma4", "gpt_oss", "only_windows", "mamba", "delta_net", "eagle_windows"}


@pytest.fixture(scope="module", params=kinds.KINDS)
def site(request, tmp_path_factory):
    kind = request.param
    with two_managers(tmp_path_factory.mktemp(kind), "--pool-size=256mb") as (kv, a, b):
        options = {"max_num_batched_tokens": 256}
        if kind == "images":
            options |= {"extra": {"orbitkv.share_multimodal": True}, "image_at": 40}
        sides = [
            SimpleNamespace(kind=kind, manager=a, engine=kinds.start(kv, kind, a, "a", **options)),
            SimpleNamespace(
                kind=kind, manager=b, engine=kinds.start(kv, kind, b, "b", True, **options)
            ),
        ]
        groups, step = sides[0].engine.call("groups")
        assert sides[1].engine.call("scheduling") == ["AsyncScheduler", True]
        yield SimpleNamespace(kv=kv, kind=kind, a=sides[0], b=sides[1], groups=groups, step=step)


@pytest.mark.parametrize("direction", ["ab", "ba"], ids=["async_load", "async_save"])
def test_a_peer_supplies_the_tokens_of_a_local_hit(site, direction):
    source, target = (getattr(site, name) for name in direction)
    prompt = tokens(direction, PROMPT)
    local = compute(source, prompt)
    from_peers = target.engine.call("metric", "prompt_tokens_cached_by_source", source="p2p")
    restored = restore(target, prompt)
    assert restored["cached"] == local["cached"] == PROMPT - PROMPT % site.step
    assert restored["tokens"] == local["tokens"]
    assert restored["fetched"] >= restored["loaded"] > 0
    now = target.engine.call("metric", "prompt_tokens_cached_by_source", source="p2p")
    assert now - from_peers == restored["cached"]


def test_control_zeroed_blocks_of_any_group_give_other_tokens(site):
    prompt = tokens("control", PROMPT)
    local = compute(site.a, prompt)
    for group in site.groups:
        site.b.engine.call("zero_next_load", group)
        restored = restore(site.b, prompt)
        assert restored["cached"] == local["cached"]
        assert restored["tokens"] != local["tokens"], group
    assert restore(site.b, prompt)["tokens"] == local["tokens"]


def test_a_cold_prompt_costs_one_miss(site):
    misses = site.a.manager.metric(MISSES)
    assert restore(site.a, tokens("cold", PROMPT), max_tokens=1)["cached"] == 0
    assert site.a.manager.metric(MISSES) - misses == 1


def test_prompts_that_share_only_a_system_prompt_hit(site):
    """A window or state is kept where prompts branch, so it takes a second prompt to learn that."""
    first, second, third = (tokens("system", SYSTEM) + tokens(i, PROMPT - SYSTEM) for i in range(3))
    shared = SYSTEM - SYSTEM % site.step
    restore(site.a, first, max_tokens=1)
    assert restore(site.b, second, max_tokens=1)["cached"] == (0 if site.kind in SPARSE else shared)
    restored = restore(site.a, third)
    assert restored["cached"] == shared
    site.a.engine.generate(first, second, max_tokens=1, salt="reference")
    site.a.engine.call("drain")
    (reference,) = site.a.engine.generate(third, salt="reference", **SHORT)
    forget(site.a)
    assert restored["tokens"] == reference["tokens"]


def test_the_next_turn_of_a_conversation_hits(site):
    """Generated blocks hold only accepted tokens. Windows end with the prompt."""
    prompt = tokens("turn", 180)
    history = prompt + restore(site.b, prompt, max_tokens=24)["tokens"][:20]
    restored = restore(site.a, history)
    known = len(prompt if site.kind in SPARSE - {"mamba", "delta_net"} else history)
    assert restored["cached"] == known - known % site.step
    assert restored["tokens"] == restore(site.a, history, salt="cold")["tokens"]


def test_a_preempted_request_resumes_from_the_manager(site):
    prompts = [tokens(f"preempted {i}", 250) for i in range(2)]
    expected = [compute(site.a, prompt, max_tokens=16)["tokens"] for prompt in prompts]
    engine = site.b.engine
    loads = engine.call("metric", "orbitkv_operation_seconds", operation="load")
    for prompt in prompts:
        engine.call("add", prompt, max_tokens=16)
    engine.call("preempt")
    assert [result["tokens"] for result in engine.call("finish")] == expected
    forget(site.b)
    assert engine.call("metric", "orbitkv_operation_seconds", operation="load") - loads > 2


def test_a_manager_that_is_killed_during_a_load_costs_only_the_hit(site):
    """This test ends manager b, so it comes last."""
    prompt = tokens("killed", PROMPT)
    restore(site.a, prompt, max_tokens=1)
    engine, manager = site.b.engine, site.b.manager
    cold = restore(site.b, prompt, salt="reference")
    engine.call("add", prompt, **SHORT)
    engine.call("step_until_load")
    manager.pause()
    engine.call("step")
    manager.kill()
    (recomputed,) = engine.call("finish")
    assert recomputed["tokens"] == cold["tokens"]
    assert engine.call("metric", "orbitkv_failures", operation="load") == 1

    # What it saves afterwards is right. The second request offers it again after the reconnection.
    site.b.manager = standalone_in_place_of(site.kv, manager)
    local = compute(site.b, prompt)
    restore(site.b, prompt, max_tokens=1)
    restored = restore(site.b, prompt)
    assert restored["loaded"] > 0
    assert restored["tokens"] == local["tokens"]
