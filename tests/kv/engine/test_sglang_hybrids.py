"""Real SGLang engines with several host pools share a prefix through two managers."""

import pytest
from engines import tiny_model
from hybrids import discovery_rounds, restore_through_a_peer
from kvharness import wait_for
from sglang_engines import MAMBA, make_olmo3, start_sglang
from sharing import two_managers

pytestmark = pytest.mark.alone


@pytest.mark.parametrize(
    ("kind", "pool", "ranks", "own"), [("olmo3", "swa", 1, {}), ("nemotron_h", "mamba", 2, MAMBA)]
)
def test_a_second_engine_restores_every_pool_through_a_peer(tmp_path, kind, pool, ranks, own):
    options = {
        "model_path": make_olmo3(tmp_path) if kind == "olmo3" else tiny_model(kind),
        "skip_tokenizer_init": True,
        "max_total_tokens": 4096,
        "tp_size": ranks,
        **own,
    }

    def reset(engine):
        wait_for(lambda: engine.call("reset"), "SGLang to be idle")

    with two_managers(tmp_path) as (kv, a, b):
        # One at a time: SGLang picks a free port long before it binds it.
        engine_a = start_sglang(kv, a, **options)
        reset(engine_a)
        engine_b = start_sglang(kv, b, **options)
        reset(engine_b)

        def compute_on_a(prompt):
            rounds = discovery_rounds(a)
            cold = engine_a.call("run", prompt)
            assert discovery_rounds(a) - rounds == ranks
            local_hit = engine_a.call("run", prompt)
            assert cold == local_hit and cold["cached"] == 0
            reset(engine_a)
            a.sync()
            return local_hit["tokens"]

        prompt, restored = restore_through_a_peer(
            b, compute_on_a, lambda prompt: engine_b.call("run", prompt)
        )
        assert restored["cached"] == 640  # The whole pages of 700 tokens.
        for zeroed in ("kv", pool, "none"):
            reset(engine_b)
            engine_b.call("zero_restored", zeroed)
            control = engine_b.call("run", prompt)
            assert control["cached"] == 640
            assert (control["tokens"] == restored["tokens"]) == (zeroed == "none"), zeroed
