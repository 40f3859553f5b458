"""Real SGLang servers recompute a hit that a slow peer would deliver later than a prefill."""

import contextlib

import pytest
from engines import tokens
from kvharness import Deployment
from kvhosts import Lan, limit
from kvrequests import Line, line_of
from sglang_engines import make_olmo3
from sglang_servers import PAGE, PATHS, Server, launching

pytestmark = pytest.mark.alone

# A prompt takes 2 s on this link, and a few hundredths of a second to prefill.
SLOW_MBIT, HIT = 4, 512
OPTIONS = {"chunked_prefill_size": 640, "enable_metrics": True, "log_level": "debug"}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slow")
    with Deployment(folder) as kv:
        own, peer = Lan(kv, ["own", "peer"], "--peer-stall-ms=20000").managers
        limit(peer.place, SLOW_MBIT, queue_ms=2000, burst="8k")
        with launching(folder, network=contextlib.nullcontext) as launcher:
            yield launcher, own, peer


@pytest.mark.parametrize("kind", ["dense", "window-tp"])
@pytest.mark.parametrize("path", PATHS)
def test_a_slow_hit_is_recomputed(site, kv, tmp_path, path, kind):
    launcher, own, peer = site
    options = OPTIONS | (
        {} if kind == "dense" else {"model_path": make_olmo3(tmp_path), "tp_size": 2}
    )
    writer = Server(launcher, kv, PATHS[path](peer) | options)
    reader = Server(
        launcher, kv, PATHS[path](own, **{"orbitkv.recompute_slow_hits": True}) | options
    )
    prompts = [tokens(n, length + 10) for n, length in enumerate((PAGE, PAGE, HIT, HIT))]
    cold = [writer.generate(prompt) for prompt in prompts]
    writer.flush()
    peer.sync()

    def is_loaded(number, **fields):
        reply = reader.generate(prompts[number], **fields)
        assert reply.matches(cold[number])
        return {0: False, len(prompts[number]) - 10: True}[reply.loaded]

    # Without the time of a prefill, every hit loads. These measure the link.
    assert [is_loaded(0), is_loaded(1)] == [True, True]
    for number in range(3):
        reader.generate(tokens(f"measures a prefill {number}", HIT + 10))
    assert not is_loaded(2, rid="slow")
    assert line_of(reader, "slow") == Line(HIT + 10, "slow_source")
    assert reader.metric("orbitkv_declined_tokens_total") == HIT
    assert is_loaded(3, rid="orbitkv.always_load-1")
    # The host's own pool now has both the loaded prompt and the recomputed one.
    reader.flush()
    assert [is_loaded(0), is_loaded(2)] == [True, True]
