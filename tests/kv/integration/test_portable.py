"""The format of portable blocks, saves of overlapping slots, and the doctor's comparison."""

import itertools
import json
from types import SimpleNamespace

import pytest
from kvharness import hashes, payload
from test_cli import warnings
from test_gpu import DIRECT, library, site  # noqa: F401
from test_vllm_scheduler import import_parts

import orbitkv
from orbitkv._adapter.options import Options
from orbitkv._portable.format import (
    MODES,
    Form,
    cells_of,
    first_parent,
    heads_of_rank,
    keys_after,
    layouts_of,
)
from orbitkv.cli._cuda import Gpu, GpuBuffer

HEADS, LAYERS, CELL = 4, 6, 256
CELLS = cells_of(range(HEADS), range(LAYERS))
FORM = Form("ranks", dict.fromkeys(CELLS, CELL))


def ranks_of(shards, stages):
    """The cells of each rank."""
    for shard, stage in itertools.product(range(shards), range(stages)):
        heads, _ = heads_of_rank("ranks", max(HEADS // shards, 1), HEADS, shard, shards)
        yield cells_of(heads, range(stage * LAYERS // stages, (stage + 1) * LAYERS // stages))


@pytest.mark.parametrize("on_gpu", [False, True])
def test_two_divisions_complete_a_block_together_and_overwrite_nothing(site, on_gpu):  # noqa: F811
    manager, nbytes = site.manager(), len(CELLS) * CELL
    cache = manager.connect()
    blocks, data = cache.namespace("model", FORM.slot_bytes), payload(2 * nbytes, 1)
    if on_gpu:
        memory = GpuBuffer(Gpu(0), len(data))
        memory.start_write(data)
        site.kv.enter_context(cache.register(memory))
    else:
        memory = data

    def save(key, cells, block_id):
        pieces = {c: orbitkv.Piece(memory, CELL, nbytes, CELLS.index(c) * CELL) for c in cells}
        for layout in layouts_of(pieces, FORM.runs(cells)):
            with blocks.start_save([key], layout, [block_id]) as operation:
                assert operation.wait() == 1

    for first, second in itertools.permutations([(2, 1), (8, 1), (1, 2), (2, 3)], 2):
        key, early = repr((first, second)).encode(), list(ranks_of(*first))[1]
        save(key, early, 1)
        assert blocks.lookup([key]) == 0
        for cells in ranks_of(*second):
            save(key, cells, 0)
        out = bytearray(nbytes)
        assert blocks.restore([key], out) == 1
        starts = (slot * CELL + (nbytes if cell in early else 0) for slot, cell in enumerate(CELLS))
        assert out == b"".join(data[start : start + CELL] for start in starts)
    assert (manager.metric(DIRECT) > 0) == on_gpu


def test_the_heads_of_each_rank():
    def firsts(own, stated, ranks):
        return [heads_of_rank("ranks", own, stated, rank, ranks)[0][0] for rank in range(ranks)]

    assert firsts(2, 8, 4) == [0, 2, 4, 6]
    assert firsts(1, 2, 4) == [0, 0, 1, 1]
    assert firsts(1, None, 4) == [0, 1, 2, 3], "ranks are replicas only if the model says so"
    for own, stated, ranks in [(1, 3, 4), (8, 8, 2), (2, 3, 2)]:
        with pytest.raises(orbitkv.Error, match=r"KV heads on .* \(set orbitkv.share to 'exact'\)"):
            firsts(own, stated, ranks)


def test_format_1_stays():
    assert FORM.identity == {
        "share": "ranks",
        "format": 1,
        "part": "1f34b45813d1bc9a6ade85937f1ed092",
    }
    assert FORM.runs(cells_of([2, 3], [3, 4, 5])) == [range(15, 18), range(21, 24)]
    keys = [keys_after(first_parent(salt), range(130), 64) for salt in (None, "sél")]
    assert [[key.hex()[:16] for key in chain] for chain in keys] == [
        ["fea7b32778ecbdd7", "1617a7384eff5e91"],
        ["b959ab5901e8527d", "f29d50125ae83336"],
    ]


def test_a_streaming_request_gets_new_keys_for_replaced_tokens(monkeypatch):
    parts = import_parts(monkeypatch)
    rules = parts.Rules({0: orbitkv.Group(128)}, 128, 128, parts=2, own_identity="vllm")
    request = SimpleNamespace(lora_request=None, mm_features=[], prompt_embeds=None, cache_salt="")
    prompt = parts.Prompt(request, rules, None, False, b"", None)
    geometry, (first, *seconds) = parts.Geometry("", {}, [], parts=2), hashes(3)
    for last_token, second in enumerate(seconds):
        request.all_token_ids, request.block_hashes = [7] * 255 + [last_token], [first, second]
        expected = keys_after(b"", request.all_token_ids, 64)
        stored = geometry.stored_keys(prompt.keys(0, range(1, 2)))
        assert (stored, stored.parents) == (expected[2:], expected[1:3])
    request.prompt_embeds = object()
    assert set(geometry.stored_keys(prompt.keys(0, range(2)))).isdisjoint(expected)


@pytest.mark.parametrize(("modes", "value"), [(MODES, "all"), (MODES, True), (["exact"], "ranks")])
def test_an_unsupported_mode_is_named(modes, value):
    with pytest.raises(orbitkv.InvalidArgumentError, match=f"must be 'exact'.*, not {value!r}"):
        Options("engine", {"orbitkv.share": value}, "the options", modes=modes)


def test_the_doctor_names_what_keeps_two_engines_apart(kv):
    a, b = kv.cluster("a", "b", flags=["--peer-stall-ms=30000"])
    common = {"engine": "vllm 0.36.0", "weights": "w", "dtype": "float16", "ranks": "1" * 64}

    def start(manager, name, identity):
        blocks = kv.enter_context(manager.connect(instance=name).namespace(identity, 64))
        blocks.lookup([b"key"])

    start(a, "prefill", json.dumps(common))
    start(b, "its-other-host", json.dumps({**common, "part": [0, "x"]}))
    start(b, "other-model", json.dumps({**common, "weights": "v", "dtype": "float32"}))
    start(b, "other-program", "a secret")
    start(b, "broken", '{"engine": ')
    assert warnings(a)["engines"] is None
    assert "a secret" not in b.get("/identities")[1]

    changes = {
        "dtype": "bfloat16",
        "ranks": "2" * 64,
        "settings": {"VLLM_BATCH_INVARIANT": "3" * 32},
    }
    start(b, "decode", json.dumps({**common, **changes}))
    assert warnings(a)["engines"] == (
        "prefill on a and decode on b have the same weights, but differ in dtype ('float16' and "
        "'bfloat16'), parallelism, kernel, device or model configuration, VLLM_BATCH_INVARIANT "
        "(orbitkv.share 'ranks' allows differing parallelism)"
    )
