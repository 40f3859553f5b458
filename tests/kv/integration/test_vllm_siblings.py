"""The prompts and samples of one API call share a handoff, since its reply announces only one."""

import pytest
from kvharness import hashes, wait_for
from test_vllm_queue import Engine
from test_vllm_scheduler import TOKENS, import_parts

SAMPLES = {f"{n}_chatcmpl-a-0badf00d": hashes(4) for n in range(3)}
PROMPTS = {f"cmpl-a-7-{n}-1234567{n}": hashes(4 + n, n) for n in range(3)}
BOTH = {f"{n}_{name}": keys for name, keys in PROMPTS.items() for n in range(2)}


@pytest.fixture
def engines(kv, manager, monkeypatch):
    parts = import_parts(monkeypatch)
    return Engine(kv, parts, manager), Engine(kv, parts, manager, patient=False)


def prefill(engine, name, keys):
    """Returns the announcement, and the saves, which are still under way."""
    assert engine.admit(engine.add(name, keys, params={"do_remote_decode": True})) == 0
    saves = list(engine.step(**{name: len(keys) * TOKENS + 1}).saves)
    announcement = engine.side.announce(name)
    engine.side.remove(name)
    return announcement, saves


@pytest.mark.parametrize("call", [SAMPLES, PROMPTS, BOTH], ids=["samples", "prompts", "both"])
def test_a_handoff_lasts_until_the_calls_last_request_has_loaded(engines, manager, call):
    writer, reader = engines
    announcements, saves = zip(*(prefill(writer, *each) for each in call.items()), strict=True)
    queue = [reader.add(*each, params=announcements[0].to_params()) for each in call.items()]
    stored = []
    for request, own_saves in zip(queue, saves, strict=True):
        keys = request.block_hashes
        if keys not in stored:
            assert {reader.match(request) for _ in range(2000)} == {None}
            stored.append(writer.cache(keys))
        writer.report(saves=own_saves)
        assert wait_for(lambda each=request: reader.admit(each), "the search") == len(keys)
        manager.wait_metric("orbitkv_handoffs", 1)
        reader.step()
        reader.report([request.request_id])
    manager.wait_metric("orbitkv_handoffs", 0)


def test_calls_share_no_handoff_even_if_a_client_repeats_an_id(engines):
    names = ["cmpl-a-0-0000000a", "cmpl-a-0-0000000b", "cmpl-b-1-0000000c", "chatcmpl-a-1-0000000d"]
    promises = {prefill(engines[0], name, hashes(4, name))[0].promise for name in names}
    assert len(promises) == len(names)


def test_a_handoff_waits_for_the_prompts_that_reach_the_decode_engine_late(engines, manager):
    writer, reader = engines
    for name, keys in PROMPTS.items():
        assert writer.admit(writer.add(name, keys, params={"do_remote_decode": True})) == 0
    writer.step(**{name: len(keys) * TOKENS + 1 for name, keys in PROMPTS.items()})
    params = writer.side.announce(next(iter(PROMPTS))).to_params()
    manager.wait_metric("orbitkv_handoffs", 1)
    for name, keys in PROMPTS.items():
        assert manager.metric("orbitkv_handoffs") == 1
        assert reader.admit(reader.add(name, keys, params=params), own_hit=len(keys)) == 0
        wait_for(lambda: reader.step() and not reader.side.needs_steps, "the reader's hints")
    manager.wait_metric("orbitkv_handoffs", 0)


@pytest.mark.parametrize(("given", "read"), [(3.0, 3), ("3", 1), (-1, 1), (float("nan"), 1)])
def test_a_malformed_count_of_requests_is_ignored(monkeypatch, given, read):
    params = {"orbitkv": {"tokens": 4, "name": "n", "requests": given}}
    assert import_parts(monkeypatch).announcement_in(params).requests == read
