"""The choice between loading a hit and recomputing it, without an engine or a manager."""

import math

import pytest

from orbitkv import Group, Source
from orbitkv._adapter.break_even import BreakEven, Choice, Cut, PrefillTimes, Read
from orbitkv._adapter.cuts import Located, cuts_of
from orbitkv._client.forecasts import Forecast

# A token has 100 kB and takes 25 us, so a link of 4 GB/s is as fast as the prefill.
TOKEN_BYTES, TOKEN_S, NOW_S, GB = 100_000, 25e-6, 100.0, 1e9


def measured():
    rule = BreakEven()
    for position in 1000, 100_000:
        rule.prefills.note(2000, position, 2000 * TOKEN_S)
    return rule


def hit(*stretches):
    """Each has tokens, and unless they are in the pool a source, its GB/s and its queue."""
    cuts = [Cut(0)]
    for tokens, *source in stretches:
        reads = list(cuts[-1].reads)
        if source:
            number, gb_per_s, wait_s = source
            reads.append(Read(number, tokens * TOKEN_BYTES, gb_per_s * GB, NOW_S + wait_s))
        cuts.append(Cut(cuts[-1].tokens + tokens, reads))
    return cuts


# 8,000 tokens take 0.2 s to prefill, and 0.8 s at 1 GB/s.
CASES = {
    "the pool": (hit((8000,)), {}, 8000),
    "a fast link": (hit((8000, 1, 12, 0)), {}, 8000),
    "a link as fast as the prefill": (hit((8000, 1, 4, 0)), {}, 8000),
    "a link that is 5 % slower": (hit((8000, 1, 3.8, 0)), {}, 8000),
    "a link that is 25 % slower": (hit((8000, 1, 3.2, 0)), {}, 0),
    "a slow link": (hit((8000, 1, 1, 0)), {}, 0),
    "only the remote part": (hit((5000,), (8000, 1, 1, 0)), {}, 5000),
    "a fast peer before a slow one": (hit((4000, 1, 12, 0), (4000, 2, 1, 0)), {}, 4000),
    "a few slow blocks before many fast ones": (hit((200, 1, 1, 0), (8000, 2, 12, 0)), {}, 8200),
    "a GPU with 0.5 s of work": (hit((8000, 1, 1, 0)), {"backlog_tokens": 20000}, 0),
    "a GPU with 0.6 s of work": (hit((8000, 1, 1, 0)), {"backlog_tokens": 24000}, 8000),
    "that GPU and a busy link": (hit((8000, 1, 1, 0.5)), {"backlog_tokens": 24000}, 0),
    "a fast link that other engines fill": (hit((8000, 1, 12, 1)), {}, 0),
    "long steps and an even link": (hit((8000, 1, 4, 0)), {"delay_s": 0.09}, 0),
    "long steps and a fast link": (hit((2000, 1, 12, 0)), {"delay_s": 0.09}, 2000),
}


@pytest.mark.parametrize(("cuts", "engine", "tokens"), CASES.values(), ids=CASES)
def test_the_tokens_to_load(cuts, engine, tokens):
    assert measured().choose(cuts, NOW_S, **engine).tokens == tokens


def test_everything_loads_before_the_first_prefill():
    assert BreakEven().min_rate(range(8000), 8000 * TOKEN_BYTES) == 0
    assert BreakEven().choose(hit((8000, 1, 0.001, 60)), NOW_S) == Choice(8000)
    assert measured().min_rate(range(8000), 8000 * TOKEN_BYTES) == pytest.approx(4 * GB)


def test_a_burst_is_divided_between_the_gpu_and_a_slow_link():
    """The manager has not begun any of the reads. This is the example in the README."""
    rule, backlog, loaded = measured(), 0, []
    for _ in range(10):
        tokens = rule.choose(hit((8000, 1, 1, 0)), NOW_S, backlog).tokens
        backlog += 8000 - tokens
        loaded.append(tokens > 0)
    assert [n for n, is_loaded in enumerate(loaded, 1) if is_loaded] == [4, 9]


def test_a_fast_link_takes_a_whole_burst_of_this_engine():
    rule = measured()
    for n in range(30):
        assert rule.choose(hit((8000, 1, 12, n * 0.8 / 12)), NOW_S).tokens == 8000


def test_a_skipped_source_is_read_for_100_ms_of_each_second():
    rule, slow = measured(), hit((8000, 1, 1, 0))
    probes = [rule.choose(slow, NOW_S + after_s).probe for after_s in (0, 0.5, 1, 1.5)]
    assert probes == [0.125, 0, 0.125, 0]
    assert rule.choose(hit((8000, 2, 1, 0)), NOW_S + 1.5).probe == 0.125


@pytest.mark.parametrize(
    ("steps", "position", "us"),
    [
        ([], 1000, math.inf),
        ([(1000, 30)], 500, 30),
        ([(1000, 30)], 4000, 120),  # It may all be attention.
        ([(1000, 30), (4000, 33)], 2000, 31),
        ([(1000, 30), (4000, 33)], 16000, 45),
        ([(1000, 30), (4000, 20)], 16000, 20),
        ([(1000, 900), (1000, 30)], 1000, 30),  # The first step compiled a kernel.
        ([(1000, 3), (1000, 30), (1000, 31)], 1000, 30),
    ],
)
def test_the_time_of_a_token(steps, position, us):
    times = PrefillTimes()
    for at, token_us in steps:
        times.note(1000, at, token_us / 1000)
    assert times.token_s(position) == pytest.approx(us / 1e6)


@pytest.mark.parametrize(
    ("steps", "position", "us"),
    [
        ([(1000, 24)], 1000, None),  # One step may have compiled a kernel.
        ([(1000, 24), (2000, 25)], 5000, None),
        ([(1000, 24), (2000, 25)], 4000, 25),
        ([(1000, 24), (3000, 26)], 2000, 25),
        ([(1000, 24), (2000, 900)], 2000, 48),  # Attention can at most double the time.
    ],
)
def test_the_time_of_a_token_near_a_measurement(steps, position, us):
    times = PrefillTimes()
    for at, token_us in steps:
        times.note(1000, at, token_us / 1000)
    assert times.token_s_near(position) == (us and pytest.approx(us / 1e6))


def located(group, text, block_bytes=10):
    """A letter for each block: d is the pool, - a miss, and a digit the number of a peer."""
    codes = {"d": Source.DRAM, "-": Source.MISS}
    forecasts = []
    for place, letter in enumerate(text):
        if letter.isdigit():
            same = forecasts and forecasts[-1].source == int(letter)
            first = (
                forecasts.pop().keys.start if same else forecasts[-1].keys.stop if forecasts else 0
            )
            forecasts.append(Forecast(range(first, place + 1), int(letter), int(letter), 0))
    return Located(group, block_bytes, bytes(codes.get(c, Source.PEER) for c in text), forecasts)


PREFIX, STATE, WINDOW = Group(4), Group(4, "state"), Group(4, "window", 8)


@pytest.mark.parametrize(
    ("groups", "shortest", "expected"),
    [
        ([(PREFIX, "dd11d22-1")], 0, {8: {}, 16: {}, 28: {1: 20}, 36: {1: 20, 2: 20}}),
        ([(PREFIX, "0011")], 0, {8: {}, 16: {}, 24: {1: 20}}),  # 0 is not measured.
        ([(PREFIX, "dd11"), (STATE, "-d-1")], 0, {8: {}, 16: {}, 24: {1: 30}}),
        ([(PREFIX, "dd11"), (STATE, "---1")], 0, {8: {}, 24: {1: 30}}),
        ([(PREFIX, "dddd"), (STATE, "--1-")], 0, {8: {}, 20: {1: 10}}),
        ([(PREFIX, "dd11"), (WINDOW, "d-11")], 0, {8: {}, 12: {}, 24: {1: 40}}),
        ([(PREFIX, "1111")], 14, {16: {1: 20}, 24: {1: 40}}),
        ([(PREFIX, "1111"), (STATE, "1--1")], 14, {24: {1: 50}}),
        ([(PREFIX, "1111")], 99, {24: {1: 40}}),
    ],
)
def test_the_cuts_of_a_hit_that_follows_8_tokens(groups, shortest, expected):
    found = {}
    for cut in cuts_of([located(*each) for each in groups], 8, 4, NOW_S, shortest):
        by_source = found[cut.tokens] = {}
        for read in cut.reads:
            by_source[read.source] = by_source.get(read.source, 0) + read.nbytes
    assert found == expected
