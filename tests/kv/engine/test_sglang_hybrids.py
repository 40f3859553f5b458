"""Real SGLang engines with several host pools share a prefix through two managers."""

import pytest
from engines import tiny_model
from hybrids import discovery_rounds, restore_through_a_peer
from sglang_engines import MAMBA, make_olmo3
from sglang_servers import Server, host_cache, launcher_of
from sharing import two_managers

pytestmark = pytest.mark.alone


@pytest.mark.parametrize(
    ("kind", "pool", "ranks", "own"), [("olmo3", "swa", 1, {}), ("nemotron_h", "mamba", 2, MAMBA)]
)
def test_a_second_engine_restores_every_pool_through_a_peer(tmp_path, kind, pool, ranks, own):
    options = {
        "model_path": make_olmo3(tmp_path) if kind == "olmo3" else tiny_model(kind),
        "max_total_tokens": 4096,
        "tp_size": ranks,
        **own,
    }
    zeroed_pool = tmp_path / "zeroed"
    zeroed_pool.touch()

    with two_managers(tmp_path) as (kv, a, b):
        launcher, env = launcher_of(kv), {"ZEROED_POOL": str(zeroed_pool)}
        engine_a, engine_b = (Server(launcher, kv, host_cache(m) | options, env) for m in (a, b))

        def compute_on_a(prompt):
            rounds = discovery_rounds(a)
            cold = engine_a.run(prompt)
            assert discovery_rounds(a) - rounds == ranks
            local_hit = engine_a.run(prompt)
            assert cold == local_hit and cold["cached"] == 0
            engine_a.flush()
            a.sync()
            return local_hit["tokens"]

        prompt, restored = restore_through_a_peer(b, compute_on_a, engine_b.run)
        assert restored["cached"] == 640  # The whole pages of 700 tokens.
        for zeroed in ("kv", pool, "none"):
            engine_b.flush()
            zeroed_pool.write_text(zeroed)
            control = engine_b.run(prompt)
            assert control["cached"] == 640
            assert (control["tokens"] == restored["tokens"]) == (zeroed == "none"), zeroed
