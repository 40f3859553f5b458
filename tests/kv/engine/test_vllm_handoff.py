"""A real prefill server and a real decode server, driven as a proxy drives them."""

import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import kinds
import pytest
from engines import Server, connector_config, tiny_model, tokens
from sharing import FETCHED, two_managers

PROMPT, HIT = 260, 256
TOKEN_BYTES = 320 << 10
DEADLINE_MS = 8000


def start_servers(kv, a, b, **options):
    deadline = {"orbitkv.handoff_timeout_ms": DEADLINE_MS}
    own_hits = {"orbitkv.report_prefill_hits": False}  # `cached` then shows what was loaded.
    prefill = Server(
        kv, "prefill", connector_config(a.socket, "kv_producer", **own_hits), **options
    )
    decode = Server(kv, "decode", connector_config(b.socket, "kv_consumer", **deadline), **options)
    prefill.wait_ready()
    decode.wait_ready()
    return prefill, decode


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A save takes long beside the computation. The pools are full after a few prompts."""
    with two_managers(tmp_path_factory.mktemp("handoff"), "--pool-size=512mb") as (kv, a, b):
        options = {**kinds.TINY, "model": tiny_model("wide_kv"), "kv_cache_memory_bytes": 512 << 20}
        prefill, decode = start_servers(kv, a, b, **options)
        yield SimpleNamespace(a=a, b=b, prefill=prefill, decode=decode)


def hand_off(prefill, decode, prompt, max_tokens=1):
    first = prefill.complete(prompt, max_tokens=1, kv_transfer_params={"do_remote_decode": True})
    second = decode.complete(prompt, max_tokens=max_tokens, kv_transfer_params=first["handoff"])
    assert second["tokens"][0] == first["tokens"][0]
    return first["handoff"]["orbitkv"]["tokens"], second["cached"]


def test_no_announced_block_is_computed_again_in_200_handoffs(site):
    def one(seed):
        return hand_off(site.prefill, site.decode, tokens(seed, PROMPT))

    # Alone, the decode request arrives while the save is in progress. Then two at a time.
    results = [one(seed) for seed in range(100)]
    with ThreadPoolExecutor(2) as pool:
        results += pool.map(one, range(100, 200))
    assert results == [(HIT, HIT)] * 200
    nbytes = 200 * HIT * TOKEN_BYTES
    assert site.b.metric(FETCHED) == nbytes
    site.a.wait_metric("orbitkv_handoff_events_total", 200, event="released")

    decode = site.decode
    assert decode.metric("prompt_tokens_by_source_total", "local_compute") == 200 * (PROMPT - HIT)
    assert decode.metric("orbitkv_bytes_total", '"load"') == nbytes
    assert decode.metric("orbitkv_operation_seconds_count", '"load"') == 200
    assert decode.metric("orbitkv_operation_seconds_count", '"query"') == 200
    assert decode.metric("orbitkv_failures_total") == 0
    assert decode.metric("prompt_tokens_cached_by_source_total", "p2p") == 200 * HIT


@pytest.mark.parametrize("promised", [True, False])
def test_blocks_that_never_come_are_computed_at_once_or_at_the_deadline(site, promised):
    prompt = tokens(f"lost {promised}", 100)
    failures = site.decode.metric("orbitkv_failures_total", '"query"')
    saved = site.a.metric("orbitkv_save_bytes_total")
    first = site.prefill.complete(prompt, max_tokens=1)
    site.a.wait_metric("orbitkv_save_bytes_total", saved + 96 * TOKEN_BYTES)
    if not promised:  # As when the prefill engine has no manager.
        del first["handoff"]["orbitkv"]["promise"]
    site.a.sync()
    assert site.a.post("/cache/drop?namespace=all")[0] == 200
    started_s = time.monotonic()
    second = site.decode.complete(prompt, max_tokens=1, kv_transfer_params=first["handoff"])
    assert (time.monotonic() - started_s < DEADLINE_MS / 1000) == promised
    assert (second["cached"], second["tokens"]) == (0, first["tokens"])
    assert site.decode.metric("orbitkv_failures_total", '"query"') == failures + 1
    assert "only 0 of 96 announced tokens came" in site.decode.log()


@pytest.mark.parametrize("entry", [{"tokens": 96, "name": "other"}, {"tokens": "x"}, [], None])
def test_an_announcement_that_does_not_fit_is_not_awaited(site, entry):
    started_s = time.monotonic()
    params = {"orbitkv": entry}
    result = site.decode.complete(tokens(str(entry), 100), max_tokens=1, kv_transfer_params=params)
    assert result["cached"] == 0
    assert time.monotonic() - started_s < DEADLINE_MS / 1000


def test_a_state_is_handed_off_also_after_a_hit_in_the_prefill_engine(tmp_path):
    with two_managers(tmp_path) as (kv, a, b):
        prefill, decode = start_servers(kv, a, b, **kinds.options_of("mamba"))
        for seed in range(5):
            assert hand_off(prefill, decode, tokens(seed, 700), 4) == (640, 640)
        prompt = tokens("again", 700)
        prefill.complete(prompt, max_tokens=1)
        a.sync()
        assert a.post("/cache/drop?namespace=all")[0] == 200
        assert hand_off(prefill, decode, prompt, 4) == (640, 640)
