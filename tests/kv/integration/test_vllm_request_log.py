"""The debug line of each request, with a real manager. The tests play vLLM."""

import logging
import sys
from types import SimpleNamespace
from unittest import mock

import pytest
from kvharness import ROOT, hashes, wait_for
from kvrequests import Line, lines, logged
from kvssd import empty_pool, ssd
from test_vllm_scheduler import TOKENS, Hybrid, import_parts, with_options

from orbitkv import Group, Source
from orbitkv._adapter import request_line
from orbitkv._adapter.request_line import RequestLine
from orbitkv._client.errors import RateLimitedLog

sys.path.append(str(ROOT / "bench/kv"))
import stand_in

TABLE = SimpleNamespace(get_block_ids=lambda: [list(range(9))])


@pytest.fixture(autouse=True)
def debug_level(caplog):
    caplog.set_level(logging.DEBUG, "vllm")
    with mock.patch.dict(sys.modules):
        yield


@pytest.mark.parametrize(
    ("request_id", "word"),
    [
        ("cmpl-7f3a_0.1:a/b", "cmpl-7f3a_0.1:a/b"),
        ("a\r\nERROR b", "a%0D%0AERROR%20b"),
        ("\x1b[2J\x7f\x9b\u2028", "%1B%5B2J%7F%C2%9B%E2%80%A8"),
        ("a stop=complete %s", "a%20stop%3Dcomplete%20%25s"),
        ("\ud800", "%3F"),
        ("x" * 10**6, "x" * 256),
    ],
    ids=["plain", "line", "escapes", "field", "surrogate", "long"],
)
def test_an_id_stays_one_word(caplog, request_id, word):
    RequestLine(request_id, 5).log(logging.getLogger("vllm"))
    assert logged(caplog.text) == [(word, Line(5, "cancelled"), 0)]


def test_a_partial_block_counts_its_own_tokens(caplog):
    sources = bytes([Source.DRAM, Source.PEER, Source.SSD, Source.PEER])
    RequestLine("r", 99, 16, 37, sources, 16).log(logging.getLogger("vllm"))
    assert lines(caplog.text) == [Line(99, "cancelled", 16, ram=16, ssd=5, remote=16)]


def test_the_sources_of_a_hit_and_silence_at_other_levels(kv, disk, caplog):
    manager, size = kv.manager(*ssd(disk)), stand_in.BLOCK_TOKENS
    engine = stand_in.Engine(manager, stand_in.Model([(Group(size), 4096)]), 64)
    kv.callback(engine.close)
    prompt = hashes(8)
    engine.serve(prompt[:6], 0)
    empty_pool(manager)
    assert manager.connect().namespace("group 0", 4096).prefetch(prompt[:2]) == 2
    engine.serve(prompt, 0)
    engine.serve(prompt, 0)
    caplog.set_level(logging.INFO, "vllm")
    engine.serve(prompt, 0)
    assert lines(caplog.text) == [
        Line(6 * size + 1, "not_cached"),
        Line(8 * size + 1, "not_cached", ram=2 * size, ssd=4 * size),
        Line(8 * size + 1, "complete", ram=8 * size),
    ]


def admit(side, request):
    """Returns the tokens to load."""
    wait_for(lambda: side.match(request, 0) is not None, "the search")
    side.allocated("r", TABLE, tokens := side.match(request, 0))
    return tokens


@pytest.mark.parametrize(
    ("fault", "stop"), [("kill", "unavailable"), ("pause", "deadline")], ids=["dead", "stopped"]
)
def test_a_manager_that_does_not_answer(kv, monkeypatch, caplog, fault, stop):
    side, manager, request = with_options(kv, import_parts(monkeypatch), query_timeout_ms=50)
    side.remove("r")
    getattr(manager, fault)()
    side.add(request)
    assert admit(side, request) == 0
    side.remove("r")
    assert lines(caplog.text) == [Line(145, "cancelled"), Line(145, stop)]
    if fault == "pause":
        assert logged(caplog.text)[-1][2] >= 50
        manager.resume()


@pytest.mark.parametrize("kept", [0, 2 * TOKENS])
def test_a_failed_load_counts_what_vllm_keeps(kv, monkeypatch, caplog, kept):
    side, manager, request = with_options(kv, import_parts(monkeypatch))
    assert admit(side, request) == 6 * TOKENS
    side.update(SimpleNamespace(finished_recving="r", kv_connector_worker_meta=None))
    request.num_computed_tokens = kept
    if kept:
        side.allocated("r", TABLE, 0)
    else:
        assert admit(side, request) == 0
    side.remove("r")
    side.remove("r")
    assert lines(caplog.text) == [Line(145, "load_failed", ram=kept)]
    manager.wait_metric("orbitkv_prompt_tokens_total", 145 - kept, source="prefill")
    assert manager.metric("orbitkv_prompt_tokens_total") == 145


def test_a_hybrid_model_without_a_state(kv, monkeypatch, caplog):
    engine = Hybrid(import_parts(monkeypatch), [kv.manager()])
    kv.callback(engine.side.close)
    engine.cache(0, 26)
    assert engine.hit() == 0
    tables = SimpleNamespace(get_block_ids=lambda: [list(range(i, i + 20)) for i in (0, 20, 40)])
    engine.side.allocated("r", tables, 0)
    engine.side.remove("r")
    assert lines(caplog.text) == [Line(33, "no_window_or_state")]


def test_a_full_query_budget(kv, monkeypatch, caplog):
    """A lease that does not slide ends there."""
    flags = ["--pool-size=16mb", "--query-budget=4mb"]
    side, _, request = with_options(kv, import_parts(monkeypatch), flags, 1 << 20)
    ask = side._managers.ask_urgently
    side._managers.ask_urgently = lambda each: ask(each._replace(sliding=False, overlap=False))
    request.num_computed_tokens = admit(side, request)
    side._loads.go_on(side._requests["r"])
    side.remove("r")
    assert lines(caplog.text) == [Line(145, "budget", ram=4 * TOKENS)]


def test_a_fault_in_the_log_costs_only_the_line(kv, monkeypatch, caplog):
    side, _, request = with_options(kv, import_parts(monkeypatch))
    monkeypatch.setattr(request_line, "_log", RateLimitedLog())
    monkeypatch.setattr(RequestLine, "log", lambda *_: 1 / 0)
    assert admit(side, request) == 6 * TOKENS
    side.remove("r")
    assert "the request log has failed" in caplog.text
