"""Properties of the Python package's own logic, on inputs that Hypothesis generates."""

import argparse
import importlib
import itertools
import json
import math
import sys
from types import SimpleNamespace

import pytest
from kvconnector import stand_in_modules
from properties import given, st
from test_groups import tokens_read

import orbitkv
from orbitkv import Group, longest_hit
from orbitkv._adapter.break_even import BreakEven, Cut, Read
from orbitkv._adapter.options import Options
from orbitkv._identity.model import digest, portable
from orbitkv._portable.format import first_parent, keys_after
from orbitkv.cli._bench import _block_size
from orbitkv.cli._manager import size

# Few distinct tokens make common prefixes, and equal blocks at different positions.
TOKENS = st.lists(st.sampled_from([0, 1, 2**32 - 1]), max_size=16)
SALTS = st.none() | st.text(st.sampled_from("a\0é\ud800"), max_size=2)


@pytest.fixture(scope="module")
def connector():
    """Parts of the vLLM connector, whose package imports vLLM."""
    with pytest.MonkeyPatch.context() as patch:
        for name, module in stand_in_modules().items():
            patch.setitem(sys.modules, name, module)
        yield importlib.import_module("orbitkv.vllm._scheduler.token_keys")


# Key chains.


@given(TOKENS, TOKENS, TOKENS, SALTS, SALTS, st.integers(1, 4))
def test_keys_are_equal_exactly_if_salt_and_prefix_are(common, left, right, salt, other, block):
    a, b = common + left, common + right
    keys_a = keys_after(first_parent(salt), a, block)
    keys_b = keys_after(first_parent(other), b, block)
    assert len(keys_a) == len(a) // block
    for (i, key_a), (j, key_b) in itertools.product(enumerate(keys_a, 1), enumerate(keys_b, 1)):
        is_same = (salt or "") == (other or "") and a[: i * block] == b[: j * block]
        assert (key_a == key_b) == is_same


def request_of(tokens, hash_tokens, salt=None):
    """What the connector reads of vLLM's request."""
    return SimpleNamespace(
        all_token_ids=tokens,
        num_tokens=len(tokens),
        block_hashes=keys_after(b"vllm", tokens, hash_tokens),
        cache_salt=salt,
        lora_request=None,
        mm_features=[],
        prompt_embeds=None,
    )


@given(st.lists(st.tuples(st.integers(0, 16), TOKENS), max_size=5), SALTS, st.integers(1, 2))
def test_keys_follow_a_request_that_replaces_its_last_tokens(connector, edits, salt, parts):
    step, tokens = 2 * parts, []
    request = request_of(tokens, step, salt)
    keys = connector.TokenKeys(request, connector.Rules({0: Group(step)}, step, step, parts=parts))
    for kept, added in edits:
        tokens = tokens[:kept] + added
        vars(request).update(vars(request_of(tokens, step, salt)))
        count = len(tokens) // step
        expected = keys_after(first_parent(salt), tokens[: count * step], 2)
        assert b"".join(keys.keys(range(count), b"")) == b"".join(expected)


@given(TOKENS, TOKENS, TOKENS, st.integers(1, 3), st.integers(0, 2))
def test_a_key_covers_the_tokens_that_a_draft_model_reads(
    connector, common, left, right, hashes, lookahead
):
    block = 2 * hashes
    rules = connector.Rules({0: Group(block)}, 2, block, lookahead, hashes_look_ahead=False)
    a, b = request_of(common + left, 2), request_of(common + right, 2)
    blocks = range(min(rules.hashed(a), rules.hashed(b)) // block)
    pairs = zip(rules.keys(a, 0, blocks, b""), rules.keys(b, 0, blocks, b""), strict=True)
    for number, (key_a, key_b) in enumerate(pairs, 1):
        read = slice(number * block + lookahead)
        assert (key_a == key_b) == (a.all_token_ids[read] == b.all_token_ids[read])


# Identities.

NAMES = st.text("ab1", max_size=2)
SETTINGS = st.recursive(
    st.none() | st.booleans() | st.integers(0, 2) | st.sampled_from([0.5, 1.0]) | NAMES,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=5,
)


def reordered(value):
    if isinstance(value, dict):
        return {name: reordered(value[name]) for name in reversed(value)}
    return tuple(map(reordered, value)) if isinstance(value, list) else value


def typed(value):
    """Unlike Python's ==, an engine may treat 1, 1.0 and True differently."""
    if isinstance(value, dict):
        return {name: typed(item) for name, item in value.items()}
    return list(map(typed, value)) if isinstance(value, list) else (type(value), value)


@given(SETTINGS, SETTINGS)
def test_settings_have_one_identity_exactly_if_they_are_equal(a, b):
    assert digest(portable(a)) == digest(portable(reordered(a)))
    assert (digest(portable(a)) == digest(portable(b))) == (typed(a) == typed(b))


@given(st.lists(st.integers(0, 64) | NAMES, unique=True))
def test_the_order_of_a_set_is_no_part_of_an_identity(items):
    assert json.dumps(portable(set(items))) == json.dumps(portable(frozenset(reversed(items))))


# Where a hybrid model can resume.

BLOCK_TOKENS = st.sampled_from([1, 2, 4])
GROUPS = st.builds(Group, BLOCK_TOKENS, st.sampled_from(["prefix", "state"])) | st.builds(
    Group, BLOCK_TOKENS, st.sampled_from(["window", "chunk"]), st.integers(1, 12)
)


@given(st.lists(GROUPS, min_size=1, max_size=3), st.integers(0, 3), st.integers(0, 10), st.data())
def test_a_hit_ends_at_the_last_position_whose_reads_are_all_cached(groups, first, steps, data):
    step = math.lcm(*(group.block_tokens for group in groups))
    start, length = first * step, steps * step
    missing = [data.draw(st.sets(st.integers(0, length // g.block_tokens))) for g in groups]
    found = [
        bytes(block not in gaps for block in range(length // group.block_tokens))
        for group, gaps in zip(groups, missing, strict=True)
    ]

    def can_resume(position):
        return all(
            token < start or have[(token - start) // group.block_tokens]
            for group, have in zip(groups, found, strict=True)
            for token in tokens_read(group, position)
        )

    positions = filter(can_resume, range(start + step, start + length + 1, step))
    assert longest_hit(groups, found, start) == max(positions, default=start)


@given(
    st.builds(Group, BLOCK_TOKENS, st.just("window"), st.integers(1, 12)),
    st.sampled_from([0, 8, 12, None]),
    st.lists(st.integers(1, 9), min_size=1, max_size=8),
    st.sets(st.integers(0, 60), max_size=3),
)
def test_the_saved_windows_allow_a_hit_at_every_stop(connector, window, every, chunks, stops):
    """However the prefill is divided into steps. No block is saved twice."""
    rules = connector.Rules({0: Group(4), 1: window}, 1, 4, retention_tokens=every)
    ends = list(itertools.accumulate(chunks, initial=0))
    runs = (run for step in itertools.pairwise(ends) for run in rules.kept(1, *step, stops))
    saved = [block for run in runs for block in run]
    assert len(saved) == len(set(saved))
    regular = range(0, ends[-1], every or 4) if every != 0 else ()
    for stop in (rules.floor(stop) for stop in (*stops, *regular) if stop <= ends[-1]):
        found = bytes(block in saved for block in range(stop // window.block_tokens))
        assert longest_hit([window], [found], step=4) == stop


# The decision to load.

TOKEN_BYTES, TOKEN_S = 100_000, 25e-6
# A stretch of a hit: its tokens, and its source's bytes per second. None stands for the pool.
STRETCHES = st.lists(
    st.tuples(st.integers(1, 50_000), st.none() | st.floats(1e7, 1e11)), min_size=1, max_size=5
)


def rule_and_cuts(stretches, is_measured=True):
    rule, cuts = BreakEven(), [Cut(0)]
    for position in (1000, 1_000_000) if is_measured else ():
        rule.prefills.note(2000, position, 2000 * TOKEN_S)
    for source, (tokens, rate) in enumerate(stretches):
        read = [Read(source, tokens * TOKEN_BYTES, rate, 0)] if rate else []
        cuts.append(Cut(cuts[-1].tokens + tokens, [*cuts[-1].reads, *read]))
    return rule, cuts


@given(STRETCHES, st.integers(0, 100_000))
def test_the_chosen_cut_is_within_a_tenth_of_the_lowest_ttft(stretches, backlog):
    rule, cuts = rule_and_cuts(stretches)

    def ttft_s(cut):
        load_s = sum(read.nbytes / read.bytes_per_s for read in cut.reads)
        return max(load_s, backlog * TOKEN_S) + (cuts[-1].tokens - cut.tokens) * TOKEN_S

    choice = rule.choose(cuts, 0, backlog)
    (chosen,) = (cut for cut in cuts if cut.tokens == choice.tokens)
    assert ttft_s(chosen) <= 1.1001 * min(map(ttft_s, cuts))
    assert 0 <= choice.probe <= 1


@given(STRETCHES)
def test_an_engine_that_has_not_measured_its_prefill_loads_everything(stretches):
    rule, cuts = rule_and_cuts(stretches, is_measured=False)
    assert rule.choose(cuts, 0).tokens == cuts[-1].tokens


@given(st.lists(st.tuples(st.integers(1, 50_000), st.floats(1.01, 100)), min_size=1, max_size=5))
def test_a_hit_loads_whole_above_the_rate_that_its_lease_asks_for(stretches):
    tokens = sum(count for count, _ in stretches)
    least = rule_and_cuts([])[0].min_rate(range(tokens), tokens * TOKEN_BYTES)
    rule, cuts = rule_and_cuts([(count, factor * least) for count, factor in stretches])
    assert rule.choose(cuts, 0).tokens == tokens


# Options and sizes.

TIMEOUT, SWITCH, NUMBER = "orbitkv.timeout_ms", "orbitkv.switch", "orbitkv.number"
JSON_VALUES = st.one_of(
    st.none(), st.booleans(), st.integers(-1, 86_400_001), st.floats(), st.text(max_size=5)
)


@given(st.sampled_from([TIMEOUT, SWITCH, NUMBER, "orbitkv.share", "orbitkv.typo"]), JSON_VALUES)
def test_an_option_is_taken_as_given_or_refused_by_its_name(name, value):
    is_valid = {
        TIMEOUT: type(value) is int and 1 <= value <= 86_400_000,
        NUMBER: type(value) is int and 0 <= value <= 86_400_000,
        SWITCH: type(value) is bool,
        "orbitkv.share": value == "exact",
    }.get(name)
    arguments = "test", {name: value}, "the test", {SWITCH: True, NUMBER: 5}
    if is_valid:
        options = Options(*arguments)
        assert (options._switches | {TIMEOUT: round(options.timeout_s * 1000)})[name] == value
    else:
        with pytest.raises((TypeError, orbitkv.InvalidArgumentError), match=name):
            Options(*arguments)


UNITS = {"": 0, "B": 0, "k": 10, "KB": 10, "KiB": 10, "mb": 20, "MiB": 20, "G": 30, "gib": 30}


@given(st.integers(256, 10**12 - 1), st.sampled_from(list(UNITS)), st.sampled_from(["", " "]))
def test_a_size_is_its_number_times_its_unit(number, unit, gap):
    assert _block_size(f"{gap}{number}{gap}{unit}{gap}") == number << UNITS[unit]


@given(st.text("0159 .-kKmiBb²x", max_size=8))
def test_any_text_is_a_size_or_is_named_in_the_error(text):
    try:
        assert _block_size(text) >= 256
    except argparse.ArgumentTypeError as error:
        assert repr(text) in str(error)


@given(st.integers(0, 2**60))
def test_a_printed_size_is_within_its_rounding(nbytes):
    number, unit = size(nbytes).split()
    scale = 1024 ** ["B", "KiB", "MiB", "GiB", "TiB"].index(unit)
    assert abs(float(number) - nbytes / scale) <= 0.0501
