"""Real vLLM engines with several groups of layers share prefixes through the secondary tier."""

import contextlib
from types import SimpleNamespace

from engines import start_with_tier, tiny_model
from hybrids import discovery_rounds, random_prompt, restore_through_a_peer
from kinds import TINY
from sharing import LOADED, two_managers

# The whole blocks of 700 tokens.
CACHED = 672


@contextlib.contextmanager
def two_engines(directory, kind, **common):
    zeroed = directory / "zeroed"
    zeroed.touch()
    options = {**TINY, "model": tiny_model(kind), **common}
    with two_managers(directory) as (kv, a, b):

        def start(manager, name="vllm", layout="SD", **changes):
            env = {"ZEROED_GROUP": str(zeroed), "VLLM_SSM_CONV_STATE_LAYOUT": layout}
            return start_with_tier(
                kv, manager, False, "zeroing_tier", name, env=env, **options | changes
            )

        yield SimpleNamespace(
            a=a, b=b, engine_a=start(a), engine_b=start(b), start=start, zeroed=zeroed
        )


def compute_on_a(site, prompt):
    """Returns the tokens of a hit in the engine's own cache."""
    rounds = discovery_rounds(site.a)
    (cold,) = site.engine_a.generate(prompt)
    assert discovery_rounds(site.a) - rounds == 1
    (local_hit,) = site.engine_a.generate(prompt)
    assert (cold["cached"], local_hit["cached"]) == (0, CACHED)
    site.engine_a.call("drain")
    site.a.sync()
    return local_hit["tokens"]


def check_restore_and_controls(site, groups):
    prompt, restored = restore_through_a_peer(
        site.b, lambda prompt: compute_on_a(site, prompt), lambda p: site.engine_b.generate(p)[0]
    )
    assert restored["cached"] == CACHED
    for group in groups:
        site.zeroed.write_text(str(group))
        other = random_prompt(f"{group} 0")
        tokens = compute_on_a(site, other)
        (control,) = site.engine_b.generate(other)
        assert control["tokens"] != tokens, group
    site.zeroed.write_text("")
    return prompt, restored["tokens"]


def test_a_model_with_windows_is_restored_through_a_peer(tmp_path):
    with two_engines(tmp_path, "gemma3") as site:
        check_restore_and_controls(site, range(4))


def test_a_state_is_restored_through_a_peer_but_not_with_another_type_or_layout(tmp_path):
    with two_engines(tmp_path, "nemotron_h", mamba_ssm_cache_dtype="float16") as site:
        prompt, tokens = check_restore_and_controls(site, range(3))
        site.engine_a.kill()
        site.engine_b.kill()
        loaded = site.a.metric(LOADED)
        for engine in (
            site.start(site.a, "type", mamba_ssm_cache_dtype="bfloat16"),
            site.start(site.a, "layout", layout="DS"),
        ):
            (result,) = engine.generate(prompt)
            assert (result["cached"], result["tokens"][0]) == (0, tokens[0])
        assert site.a.metric(LOADED) == loaded
