"""Real engines with other weights do not load each other's blocks, and those of 0.9.0 still hit."""

import shutil

import pytest
from engines import tiny_model, tokens
from forked import asking, released

REQUEST = {"prompt": tokens(1, 100)}
NAMED = {"orbitkv.model_fingerprint": "prod"}


@pytest.fixture
def folder(call, tmp_path):
    """A model with a second checkpoint."""
    shutil.copytree(tiny_model("qwen3"), tmp_path / "model")
    call("write_tuned", "dense", {}, path=str(tmp_path / "model/tuned.pt"), seed=1)
    return str(tmp_path / "model")


def test_two_checkpoints_in_one_folder_share_nothing(in_turn, folder):
    engines = (asking(REQUEST, load_format=name) for name in ("auto", "pt", "safetensors", "pt"))
    (first,), (other,), *again = in_turn("dense", *engines, model=folder)
    assert other[0] == 0 and other[1] != first[1]
    assert again == [[[96, first[1]]], [[96, other[1]]]]


def test_a_second_repository_counts_by_its_contents(call, in_turn, tmp_path):
    engines = []
    for name, seed in ("first", 1), ("other", 2), ("copy", 1):
        (tmp_path / name).mkdir()
        call("write_tuned", "dense", {}, path=str(tmp_path / name / "m.safetensors"), seed=seed)
        engines.append(asking(REQUEST, second_repository=str(tmp_path / name)))
    (first,), (other,), (copy,) = in_turn("dense", *engines)
    assert other[0] == 0 and other[1] != first[1]
    assert copy == [96, first[1]]


@pytest.mark.parametrize(
    "options",
    [
        pytest.param({}, marks=pytest.mark.ci),
        {"adapter": "tier"},
        {"before_start": "later_release:knowing_only_0_35", "max_model_len": 320},
        {"extra": {**NAMED, "orbitkv.share": "ranks"}, "block_size": 32},
    ],
    ids=["full", "tier", "basic", "ranks"],
)
def test_a_fingerprint_only_separates_engines(in_turn, folder, options):
    extra = options.get("extra", NAMED)
    first, tuned = ({"calls": [("ask", REQUEST)], "load_format": name} for name in ("auto", "pt"))
    renamed = {**first, "extra": {**extra, "orbitkv.model_fingerprint": "next"}}
    options = {**options, "extra": extra, "model": folder}
    results = in_turn("dense", first, tuned, renamed, first, **options)
    assert [result["cached"] for (result,) in results] == [0, 0, 0, 96]


@pytest.mark.parametrize(
    ("kind", "options", "hit"),
    [
        pytest.param("dense", {}, 288, marks=pytest.mark.ci),
        ("dense", {"adapter": "tier"}, 288),
        ("dense", {"extra": {"orbitkv.model_fingerprint": "prod"}}, 288),
        ("gemma3", {"load_format": "safetensors"}, 288),
        ("mamba", {"prefix_match_unit": 16}, 288),
        ("images", {"mm_processor_kwargs": {"do_resize": True}}, 288),
        ("images", {"image_at": 40, "extra": {"orbitkv.share_multimodal": True}}, 288),
        ("images", {"image_at": 40, "extra": {"orbitkv.share_multimodal": False}}, 32),
    ],
)
def test_the_blocks_of_the_last_release_hit(in_turn, tmp_path, kind, options, hit):
    request = {"prompt": tokens(1, 300)}
    writer = asking(request, **released(tmp_path))
    (old,), (new,) = in_turn(kind, writer, asking(request), **options)
    assert (old[0], new) == (0, [hit, old[1]])
