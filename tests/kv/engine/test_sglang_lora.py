"""LoRA adapters with several ranks and with a fingerprint. test_sglang_servers.py has the rest."""

import pytest
from engines import tokens
from sglang_servers import LORA, Server, recommended

pytestmark = pytest.mark.alone


@pytest.mark.parametrize(
    ("options", "extra", "loaded_at_run_time"),
    [
        ({"tp_size": 2}, {}, 192),
        ({}, {"orbitkv.model_fingerprint": "1"}, 192),
        ({"pp_size": 2}, {}, 0),  # The stages cannot compare what they have loaded.
    ],
)
def test_a_second_engine_hits(sglang_launcher, kv, options, extra, loaded_at_run_time):
    def adapter(seed):
        return sglang_launcher.call("write_adapter", str(kv.directory / f"adapter-{seed}"), seed)

    options = recommended(kv.manager(), **extra) | LORA | options
    options["lora_paths"] = f"startup={adapter(0)}"
    prompt = tokens(1, 200)
    hits = {None: 192, "startup": 192, "equal": loaded_at_run_time, "differs": 0}
    for seed, expected in (2, dict.fromkeys(hits, 0)), (3, hits):
        server = Server(sglang_launcher, kv, options)
        server.post("/load_lora_adapter", lora_name="equal", lora_path=adapter(1))
        server.post("/load_lora_adapter", lora_name="differs", lora_path=adapter(seed))
        for name, loaded in expected.items():
            reply = server.generate(prompt, lora_path=name)
            assert reply.loaded == loaded, name
            assert reply.matches(server.cold(prompt, lora_path=name)), name
        assert ("shares no pages" in server.log()) == (loaded_at_run_time == 0)
        server.flush()
        server.stop()
