"""Each kind of model and feature of the linker, on two real servers with their own managers.

The first server computes each prompt, and the second restores it through its peer.
"""

import fcntl
import json
from concurrent.futures import ThreadPoolExecutor, wait
from types import SimpleNamespace

import pytest
from engines import tiny_model, tokens
from kvharness import Deployment
from sglang_engines import MAMBA, make_eagle, make_mla, make_olmo3
from sglang_servers import Gate, Server, linker
from sharing import FETCHED, LOADED, peers

pytestmark = pytest.mark.alone

COMMON = {"admin_api_key": "admin", "max_total_tokens": 4096, "max_running_requests": 4}
OVERLAP = {"disable_overlap_schedule": False}
DRAFT = {"speculative_num_steps": 1, "speculative_eagle_topk": 1, "speculative_num_draft_tokens": 2}
STATES = {"max_mamba_cache_size": 20}
DELTA_NET = STATES | {"json_model_override_args": json.dumps({"full_attention_interval": 4})}
# With the default, a hit rounds the last inputs of a convolution, also in SGLang alone.
EXACT = {"SGLANG_MAMBA_CONV_DTYPE": "float32"}
TP = {"tp_size": 2}


def mamba(_folder):
    return {"model_path": tiny_model("nemotron_h"), **MAMBA, **STATES}


def delta_net(_folder):
    return {"model_path": tiny_model("qwen3_5"), **DELTA_NET}


def delta_net_with_mtp(_folder):
    options = {"model_path": tiny_model("qwen3_5_mtp"), "speculative_algorithm": "NEXTN"}
    return options | DRAFT | DELTA_NET


def dense(_folder):
    return {}


def window(folder):
    return {"model_path": make_olmo3(folder)}


def mla(folder):
    return {"model_path": make_mla(folder)}


def sparse(folder):
    """As in GLM-5.2, some layers use the selection of an earlier one."""
    index = {"index_topk": 64, "index_head_dim": 128, "index_n_heads": 2}
    overrides = json.dumps(index | {"index_topk_pattern": "FSFS"})
    return mla(folder) | {"json_model_override_args": overrides}


def eagle(folder):
    options = {"speculative_algorithm": "EAGLE", "speculative_draft_model_path": make_eagle(folder)}
    return options | DRAFT


# The model's options, further ones, and the pools without which a restore must go wrong.
KINDS = {
    "window": (window, OVERLAP, ["swa"]),
    "window-tp": (window, TP, ["swa"]),
    "mamba": (mamba, OVERLAP, ["mamba"]),
    "mamba-tp": (mamba, TP, ["mamba"]),
    "delta-net": (delta_net, OVERLAP, ["kv", "mamba"]),
    "delta-net-tp": (delta_net, TP, ["mamba"]),
    "dp": (dense, TP | {"attn_dp_size": 2}, ["kv"]),
    "mla-dp": (mla, TP | {"attn_dp_size": 2}, ["kv"]),
    "delta-net-dp": (delta_net, TP | {"attn_dp_size": 2, "max_mamba_cache_size": 40}, ["mamba"]),
    "eagle": (eagle, {}, ["draft"]),
    "eagle-tp": (eagle, TP, ["draft"]),
    "index": (sparse, {}, ["indexer"]),
    "index-tp": (sparse, TP, ["indexer"]),
    "delta-net-mtp": (delta_net_with_mtp, {}, ["mamba", "draft"]),
}


@pytest.fixture(scope="module", params=KINDS)
def site(request, sglang_launcher, tmp_path_factory):
    model, further, pools = KINDS[request.param]
    options = COMMON | model(tmp_path_factory.getbasetemp()) | further
    with Deployment(tmp_path_factory.mktemp("kinds")) as kv:
        site = SimpleNamespace(managers=peers(kv, "--pool-size=512mb"), pools=pools)
        site.gate, site.skipped = Gate(kv.directory / "gate"), kv.directory / "skipped"
        site.skipped.touch()
        site.save_gate = kv.directory / "save-gate"
        site.save_gate.touch()
        site.drafts = [kv.directory / f"drafts-{name}" for name in "ab"]
        faults = site.gate.env | {"SKIPPED_POOL": str(site.skipped), "SGLANG_TEST_RETRACT": "1"}
        faults["SAVE_GATE"] = str(site.save_gate)
        site.a, site.b = (
            Server(
                sglang_launcher,
                kv,
                linker(manager) | options,
                EXACT | env | {"DRAFT_LOG": str(log)},
            )
            for manager, log, env in zip(site.managers, site.drafts, ({}, faults), strict=True)
        )
        yield site


def at_once(server, prompts, max_tokens):
    with ThreadPoolExecutor(len(prompts)) as threads:
        return list(threads.map(lambda prompt: server.generate(prompt, max_tokens), prompts))


def computed(site, prompts, max_tokens=4):
    """The first server's replies. Afterwards only its manager has their pages."""
    replies = [site.a.generate(prompt, max_tokens) for prompt in prompts]
    assert [reply.cached for reply in replies] == [0] * len(prompts)
    empty_the_servers(site)
    return replies


def empty_the_servers(site):
    for server, manager in zip((site.a, site.b), site.managers, strict=True):
        server.flush()
        manager.sync()


def is_right(site, prompt, reply, cold):
    """A wrong draft cache changes no reply, so this also compares the drafts' hidden states."""
    drafts = []
    for log in filter(lambda log: log.exists(), site.drafts):
        drafts.append(dict(map(json.loads, log.read_text().splitlines()))[str(prompt)])
    is_equal = not drafts or drafts[0] == pytest.approx(drafts[1], abs=0.002)
    return reply.matches(cold) and is_equal


def test_a_prompt_is_restored_through_a_peer(site):
    prompt, manager = tokens("peer", 270), site.managers[1]
    (cold,) = computed(site, [prompt])
    site.b.generate(tokens("shifts the slots", 140))
    reply = site.b.generate(prompt)
    assert reply.loaded == 256
    assert is_right(site, prompt, reply, cold)
    assert 0 < manager.metric(FETCHED) <= manager.metric(LOADED)


def test_a_restore_without_one_of_the_pools_is_wrong(site):
    for pool in site.pools:
        prompt = tokens(f"without {pool}", 270)
        (cold,) = computed(site, [prompt])
        site.skipped.write_text(pool)
        reply = site.b.generate(prompt)
        site.skipped.write_text("")
        assert reply.loaded == 256
        assert not is_right(site, prompt, reply, cold), pool


def test_a_burst_with_aborts_and_retraction(site):
    prompts = [tokens(f"burst {number}", 270) for number in range(12)]
    cold = computed(site, prompts, 12)
    with ThreadPoolExecutor(1) as thread:
        with site.gate.holding(site.b, prompts[0], rid="aborted") as held:
            burst = thread.submit(at_once, site.b, prompts, 12)
            site.b.post("/abort_request", rid="aborted")
            assert held.reply.result(120).tokens == []
        replies = burst.result()
    assert "Testing retraction" in site.b.log()
    assert [reply.cached >= 256 for reply in replies] == [True] * 12
    for prompt, reply, right in zip(prompts, replies, cold, strict=True):
        assert is_right(site, prompt, reply, right)


@pytest.mark.parametrize("question_tokens", [60, 300])
@pytest.mark.parametrize("second", ["a", "b"])
def test_a_shared_document_hits_from_its_third_use(site, second, question_tokens):
    """The second use shows the branch point, to a server with the first prompt or without it."""
    document = tokens(f"document {second} {question_tokens}", 530)
    prompts = [document + tokens(number, question_tokens) for number in range(3)]
    site.a.generate(prompts[0])
    if second == "b":
        empty_the_servers(site)
    getattr(site, second).generate(prompts[1])
    empty_the_servers(site)
    reply = site.b.generate(prompts[2])
    assert reply.loaded == 512
    assert is_right(site, prompts[2], reply, site.a.cold(prompts[2]))


def test_slow_saves_do_not_exhaust_the_engine(site):
    """A pending save locks its state, and SGLang has few of those."""
    prompts = [tokens(f"slow saves {number}", 130) for number in range(24)]
    cold = [site.a.cold(prompt, max_tokens=2) for prompt in prompts]
    with ThreadPoolExecutor(1) as thread, open(site.save_gate) as gate:
        fcntl.flock(gate, fcntl.LOCK_EX)
        burst = thread.submit(at_once, site.b, prompts, 2)
        wait([burst], timeout=8)  # With states, the last requests need the saves to end.
        gate.close()
        replies = burst.result()
    assert all(reply.matches(right) for reply, right in zip(replies, cold, strict=True))


def test_a_killed_manager_is_a_miss(site):
    """This is the last test of its servers."""
    prompts = [tokens(f"killed {number}", 270) for number in range(7)]
    cold = computed(site, prompts)
    with ThreadPoolExecutor(1) as thread:
        with site.gate.holding(site.b, prompts[0]) as held:
            burst = thread.submit(at_once, site.b, prompts[1:], 4)
            site.managers[1].kill()
        replies = [held.reply.result(), *burst.result()]
    assert [reply.loaded for reply in replies] == [0] * 7
    for prompt, reply, right in zip(prompts, replies, cold, strict=True):
        assert is_right(site, prompt, reply, right)
