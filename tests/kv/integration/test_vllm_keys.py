"""The connector's keys, and the blocks that go with them. Stored blocks depend on these values."""

import importlib
import struct
from concurrent.futures import Future
from types import SimpleNamespace

import pytest
from kvharness import hashes
from test_vllm_scheduler import import_parts

from orbitkv import Chain, Group
from orbitkv._portable.format import first_parent, keys_after

# vLLM hashes every 16 tokens, and a block has 64.
HASHES = hashes(20)
FULL, STATE, WINDOW = Group(64), Group(64, "state"), Group(32, "window", 50)
TABLES = [list(range(first, first + 20)) for first in (100, 200)]


def key_at(tokens):
    return HASHES[tokens // 16 - 1] + b"adapter" + b"weights"


def module(name):
    return importlib.import_module(f"orbitkv.vllm.{name}")


@pytest.fixture
def prompt_of(monkeypatch):
    parts = import_parts(monkeypatch)

    def prompt_of(*groups, tokens=321, **settings):
        request = SimpleNamespace(block_hashes=HASHES[: tokens // 16], mm_features=[])
        request.num_tokens = request.num_prompt_tokens = tokens
        request.all_token_ids = list(range(tokens))
        request.lora_request = request.prompt_embeds = request.cache_salt = None
        adapter = Future()
        adapter.set_result(b"adapter")
        rules = parts.Rules(dict(enumerate(groups)), 16, 64, **settings)
        return parts.Prompt(request, rules, adapter, False, b"weights", parts.Model(0, 7))

    return prompt_of


def test_a_key_has_the_last_hash_the_adapter_and_the_weights(prompt_of):
    prompt = prompt_of(FULL, WINDOW)
    cases = [
        (prompt.keys(0, range(2)), [64, 128], [b"", key_at(64)]),
        (prompt.keys(0, range(2, 4)), [192, 256], [key_at(128), key_at(192)]),
        (prompt.keys(1, range(2, 4)), [96, 128], [b"", b""]),
        (prompt.partial_keys([16, 176]), [16, 176], [b"", b""]),
    ]
    for keys, ends, parents in cases:
        assert (keys, keys.parents) == ([*map(key_at, ends)], parents)


def test_a_drafts_key_has_the_tokens_after_its_block(prompt_of):
    keys = prompt_of(FULL, lookahead=2, hashes_look_ahead=False).keys(0, range(1, 3))
    assert keys == [key_at(end) + struct.pack("<2I", end, end + 1) for end in (128, 192)]
    assert prompt_of(FULL, lookahead=2).keys(0, range(1)) == [key_at(64)]


def test_keys_among_engines_have_the_salt_and_the_suffix(prompt_of):
    prompt = prompt_of(FULL, own_identity="vllm")
    prompt.request.cache_salt = "salt"
    expected = keys_after(first_parent("salt"), range(192), 64)[1:]
    assert prompt.keys(0, range(1, 3)) == [key + b"adapterweights" for key in expected]


def test_keys_among_engines_follow_a_request_that_replaces_its_tokens(prompt_of):
    prompt = prompt_of(FULL, own_identity="vllm")
    prompt.keys(0, range(5))
    prompt.request.all_token_ids[64] = 0
    prompt.request.block_hashes[4:] = hashes(16, "replaced")
    expected = keys_after(b"", prompt.request.all_token_ids, 64)
    assert prompt.keys(0, range(5)) == [key + b"adapterweights" for key in expected]


@pytest.mark.parametrize("field", ["lora_request", "mm_features", "prompt_embeds"])
def test_what_tokens_do_not_describe_is_keyed_by_vllms_hash_and_identity(prompt_of, field):
    keys = set()
    for identity, seed in ("a", 1), ("a", 2), ("b", 1):
        prompt = prompt_of(FULL, own_identity=identity)
        prompt.shares_media = True
        vars(prompt.request).update({field: [object()], "block_hashes": hashes(20, seed)})
        keys.update(prompt.keys(0, range(2)))
    assert len(keys) == 6


@pytest.mark.parametrize(
    ("settings", "images", "keyed", "longest_hit"),
    [
        ({}, [], 320, 320),
        ({"tokens": 320}, [], 320, 256),
        ({"tokens": 320, "partial_blocks": True}, [], 320, 304),
        ({"lookahead": 1}, [], 320, 320),
        ({"lookahead": 2}, [], 304, 256),
        ({}, [128, 200], 128, 128),
        ({"partial_blocks": True}, [127], 112, 64),
        ({"lookahead": 1}, [128], 112, 64),
        ({"lookahead": 1}, [0], 0, 0),
        ({"item_gap_tokens": 1}, [128], 112, 64),
        ({"item_gap_tokens": 1}, [129], 128, 128),
    ],
)
def test_where_keys_and_hits_end(prompt_of, settings, images, keyed, longest_hit):
    prompt = prompt_of(FULL, **settings)
    for offset in images:
        place = SimpleNamespace(offset=offset)
        prompt.request.mm_features.append(SimpleNamespace(mm_position=place, identifier="photo"))
    assert (prompt.keyed(), prompt.longest_hit()) == (keyed, longest_hit)


@pytest.mark.parametrize(
    ("second", "tokens", "expected"),
    [
        (STATE, range(64, 192), [{101: 128, 102: 192}, {202: 192}]),
        (STATE, range(64, 176), [{101: 128, 102: 176}, {202: 176}]),
        (STATE, range(48), [{100: 48}, {200: 48}]),
        (WINDOW, range(64, 192), [{101: 128, 102: 192}, {204: 160, 205: 192}]),
        (Group(64, "chunk", 128), range(64, 192), [{101: 128, 102: 192}, {202: 192}]),
    ],
)
def test_a_load_puts_each_key_into_its_own_block(prompt_of, second, tokens, expected):
    """`expected` has, for each group, the last token of each block by its id."""
    load = module("_scheduler.loads")._transfer(prompt_of(FULL, second), TABLES, tokens)
    wanted = [(n, [*map(key_at, ends.values())], [*ends]) for n, ends in enumerate(expected)]
    assert list(load.parts()) == wanted
    assert load.adapter == (7, b"adapter")


@pytest.mark.parametrize(
    ("retention", "first", "end", "blocks"),
    [
        (0, 0, 320, [2, 3, 8, 9]),
        (0, 96, 304, [3, 8]),
        (192, 0, 160, [2, 3, 4]),
        (192, 160, 320, [5, 8, 9]),
        (None, 80, 176, [2, 3, 4]),
    ],
)
def test_windows_are_kept_where_a_prompt_can_resume(prompt_of, retention, first, end, blocks):
    rules = prompt_of(FULL, WINDOW, retention_tokens=retention).rules
    assert [i for run in rules.kept(1, first, end, [321, 130]) for i in run] == blocks


def test_a_drafts_window_ends_at_the_prompt(prompt_of):
    prompt = prompt_of(FULL, module("_common.rules").DraftWindow(32, "window", 100))
    rules = prompt.rules.of_request(prompt.request)
    assert [list(rules.groups[1].blocks(tokens)) for tokens in (128, 256)] == [[], [6, 7]]
    assert rules.kept(1, 0, 320, []) == [range(6, 10)]


def test_a_pinned_hit_has_the_prefix_and_each_stops_window_and_state(prompt_of):
    keys = prompt_of(FULL, WINDOW, STATE).keys_to_resume({64, 192}, {0, 128})
    ends = [64, 128, 192], [32, 64, 160, 192], [128]
    assert keys == {n: [*map(key_at, each)] for n, each in enumerate(ends)}


def test_ranks_have_their_own_slots_unless_they_hold_the_same_bytes(prompt_of):
    rank = module("_common.messages").Rank("host", [8, 16], {}, replicas={0: 2})
    ranks = {(stage, shard): rank for stage in range(2) for shard in range(4)}
    (geometry,) = module("_start.geometry").geometries({}, "", prompt_of(FULL).rules, ranks)
    assert [geometry.first_slots[each] for each in ranks] == [0, 0, 2, 2, 4, 4, 6, 6]
    assert [geometry.is_saved_by(each) for each in ranks] == [True, False] * 4
    geometry.parts = 2
    stored = geometry.stored_keys(Chain([b"cd", b"ef"], b"ab"))
    assert (b"".join(stored), b"".join(stored.parents)) == (b"cdef", b"bcde")


def test_each_group_model_and_scope_has_its_own_namespace(prompt_of):
    rules, identities = prompt_of(FULL, WINDOW, WINDOW).rules, set()
    for weights, scope, kernel in "aaa", "baa", "aba", "aab":
        ranks = {(0, 0): module("_common.messages").Rank("", [8] * 3, {kernel: 1}, [0, 1, 2])}
        found = module("_start.geometry").geometries({"weights": weights}, scope, rules, ranks)
        identities.update(each.identity for each in found)
    assert len(identities) == 12


def test_keys_go_on_through_the_items_that_the_connector_has_named(prompt_of):
    prompt = prompt_of(FULL)
    for offset, name in (128, "orbitkv:1"), (260, "unseen:orbitkv:1"), (300, "orbitkv:2"):
        place = SimpleNamespace(offset=offset)
        prompt.request.mm_features.append(SimpleNamespace(mm_position=place, identifier=name))
    assert prompt.keyed() == 128
    prompt.request.orbitkv_has_renamed = True
    assert prompt.keyed() == 256
    assert prompt.keys(0, range(1, 3)) == [key_at(128), key_at(192) + b"m"]
    assert prompt.keys(0, range(3, 4)).parents == [key_at(192) + b"m"]
    assert prompt.partial_keys([128, 144]) == [key_at(128), key_at(144) + b"m"]


@pytest.mark.parametrize(("tokens", "windows"), [(257, 4), (271, 4), (272, 2)])
def test_the_window_before_a_templates_last_tokens_stays_needed(prompt_of, tokens, windows):
    prompt = prompt_of(FULL, WINDOW, tokens=tokens)
    prompt.request.shared_prefix_boundary, prompt.offered.saved_tokens = 0, 256
    resume = module("_scheduler.resume")
    retained = resume.retention(SimpleNamespace(prompt=prompt, hit=None), None).keys[1]
    assert retained == [*map(key_at, (160, 192, 224, 256))][-windows:]
    assert resume.resume_point(prompt).needed[1] == windows + 1


@pytest.mark.parametrize(("branch", "first"), [(0, 0), (128, 128)])
def test_the_readmes_resume_point(prompt_of, branch, first):
    prompt = prompt_of(FULL, WINDOW, tokens=321)
    prompt.request.shared_prefix_boundary = branch
    prompt.progress.loaded_tokens, prompt.offered.saved_tokens = 128, 320
    report = module("_scheduler.resume").resume_point(prompt)
    assert report.keys[0] == [*map(key_at, range(first + 64, 321, 64))]
    assert report.keys[1] == [*map(key_at, range(first + 32, 321, 32))]
    assert report.needed == {0: 0, 1: 5}
