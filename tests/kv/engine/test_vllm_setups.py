"""The connector with images, in MultiConnector, on other releases, and where it must refuse."""

import json
from pathlib import Path

import kinds
import pytest
from engines import DEADLINE_S, Vllm, connector_config, private_network, tokens
from kvharness import Deployment
from sharing import FETCHED, LOADED, two_managers


@pytest.fixture
def kv(tmp_path):
    with private_network(), Deployment(tmp_path) as deployment:
        yield deployment


def run(engine, prompt, **options):
    """Afterwards only the manager has the prompt's blocks."""
    (result,) = engine.generate(prompt, **options)
    engine.call("drain")
    assert engine.call("reset")
    engine.call("zero_kv_cache")
    return result


def test_blocks_before_an_image_are_served_and_the_others_with_an_option(tmp_path):
    with two_managers(tmp_path) as (kv, a, b):
        share = {"extra": {"orbitkv.share_multimodal": True}}
        source = kinds.start(kv, "images", a, "source", **share)
        trusting = kinds.start(kv, "images", b, "trusting", True, **share)
        wary = kinds.start(kv, "images", b, "wary", extra={"orbitkv.share_multimodal": False})
        config = json.loads(Path(kinds.options_of("images")["model"], "config.json").read_text())
        # The image becomes 64 tokens.
        prompt = [*tokens(1, 300), config["image_token_index"], *tokens(2, 300)]
        source.generate(prompt, image=0)
        local = run(source, prompt, image=0)
        other = run(source, prompt, image=90, salt="reference")
        assert local["tokens"] != other["tokens"]
        a.sync()

        def outcome(engine, angle):
            result = run(engine, prompt, image=angle)
            return result["cached"], result["tokens"]

        assert [outcome(wary, 0) for _ in range(2)] == [(288, local["tokens"])] * 2
        assert b.metric(FETCHED) == b.metric(LOADED) / 2
        assert outcome(trusting, 0) == (640, local["tokens"])
        assert outcome(trusting, 90) == (288, other["tokens"])
        trusting.call("zero_next_load", 0)
        assert outcome(trusting, 0)[1] != local["tokens"]


def test_a_failed_load_in_multiconnector_is_computed(kv):
    """vLLM's own offloading comes first, and keeps the addresses of the cache."""
    manager = kv.manager()
    children = [kinds.OFFLOADING, connector_config(manager.socket)]
    multi = {
        "kv_connector": "MultiConnector",
        "kv_connector_extra_config": {"connectors": children},
    }
    first = kinds.start(kv, "gemma3", manager)
    engine = kv.own(Vllm(kv.directory / "multi.log", multi, **kinds.options_of("gemma3")))
    prompts = [tokens(seed, 300) for seed in range(2)]
    cold = [run(first, prompt)["tokens"] for prompt in prompts]
    restored = run(engine, prompts[0])
    assert (restored["cached"], restored["tokens"]) == (288, cold[0])
    assert manager.metric(LOADED) > 0

    engine.call("add", prompts[1])
    engine.call("step_until_load")
    manager.kill()
    assert engine.call("finish")[0]["tokens"] == cold[1]
    assert engine.call("metric", "orbitkv_failures", operation="load") == 1
    # vLLM's logger adds the level, the time and the place.
    (line,) = (line for line in engine.log().splitlines() if "a load failed" in line)
    assert " WARNING " in line and "side.py" in line


@pytest.mark.parametrize("release", ["0.33.0", "0.34.0", "0.35.0"])
@pytest.mark.parametrize("kind", ["dense", "mla", "gemma3", "mamba", "eagle"])
def test_older_releases(kv, release, kind):
    manager = kv.manager()
    engine = kinds.start(kv, kind, manager, environment=f"vllm-{release}")
    prompt = tokens(1, 700)
    cold, restored = (run(engine, prompt, max_tokens=6) for _ in range(2))
    assert f'"vllm {release}"' in engine.log()
    assert restored["cached"] >= 640 and manager.metric(LOADED) > 0
    assert restored["tokens"] == cold["tokens"]


def test_what_is_not_served_is_refused_at_start(kv):
    engine = kinds.start(kv, "mamba", kv.manager(), enable_prefix_caching=False)
    assert engine.process.wait(DEADLINE_S) != 0
    assert "(add --enable-prefix-caching)" in engine.log()


def test_a_state_is_saved_also_with_a_finer_prefix_match_unit(kv):
    engine = kinds.start(kv, "mamba", kv.manager(), prefix_match_unit=16)
    cold, restored = (run(engine, tokens(1, 700)) for _ in range(2))
    assert (restored["cached"], restored["tokens"]) == (688, cold["tokens"])
