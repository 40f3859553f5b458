"""No engine answers about the image of another request."""

import shutil

import kinds
import pytest
from engines import private_network, tiny_model, tokens
from forked import asking, passed
from kinds import IMAGE
from kvharness import Deployment, wait_for

NUMBERED = {"enable_prefix_caching": False, "mm_processor_cache_gb": 0}
# With it, vLLM itself takes the first picture of a uuid for the later ones.
NO_PROCESSOR_CACHE = {"mm_processor_cache_gb": 0}
PHOTO = {"prompt": [*tokens(1, 40), IMAGE, *tokens(2, 30)], "image": 0}  # of 134 tokens
TRUSTING = {"extra": {"orbitkv.share_multimodal": True}}


def test_only_the_text_before_a_numbered_image_is_shared(call, in_turn):
    engines = (asking(*[{"prompt": tokens(1, 140), "image": angle}] * 2) for angle in (0, 90))
    first, other = in_turn("images", *engines, image_at=40, **NUMBERED, **TRUSTING)
    assert [hit for hit, _ in first + other] == [0, 32, 32, 32]
    assert first[0][1] != other[0][1]
    assert call.log.count("numbers instead of hashing") == 2  # once in each engine


@pytest.mark.ci
def test_the_tier_shares_only_the_text_before_an_image(in_turn):
    """A client can give another image the same identifier."""
    engines = (asking({**PHOTO, "image": angle, "uuid": "photo"}) for angle in (0, 90))
    (first,), (other,) = in_turn("images", *engines, adapter="tier")
    assert other[0] == 32 and other[1] != first[1]


def test_the_tier_shares_nothing_of_an_adapter(in_turn, tmp_path):
    """It can be retrained in place."""
    plain = {"prompt": tokens(1, 100)}
    tuned = {**plain, "lora": ["tuned", 1, str(tmp_path)]}
    engines = [asking(plain, tuned) for _ in range(2)]
    for seed, engine in enumerate(engines):
        engine["calls"].insert(0, ("write_adapter", {"folder": str(tmp_path), "seed": seed}))
    first, second = in_turn("dense", *engines, adapter="tier", enable_lora=True)
    assert [hit for hit, _ in second[1:]] == [96, 0]
    assert second[2][1] != first[2][1]


@pytest.mark.ci
@pytest.mark.parametrize("check", ["names", "each_input", "hashing_once", "eviction"])
def test_a_name_covers_all_that_the_model_gets(call, check):
    passed(call("media_check", "dense", {}, name=f"check_{check}"))


@pytest.mark.parametrize(
    ("model", "modality", "marks"),
    [("qwen_vl", "video", [2, 1, 3]), ("qwen_audio", "audio", [1, 0, 2])],
)
def test_only_an_equal_clip_hits_on_another_host(in_turn, model, modality, marks):
    """The marks open the clip, stand for its 64 or 50 tokens, and close it."""
    prompt = [*tokens(1, 40), *(IMAGE + mark for mark in marks), *tokens(2, 40)]
    same, other = ({"prompt": prompt, "media": [modality, seed]} for seed in (1, 2))
    engines = asking(same), asking(same, other, {**other, "salt": "computed"})
    results = in_turn("images", *engines, model=tiny_model(model), through_peer=True)
    (cold,), (restored, changed, computed) = results
    assert (restored, changed) == ([128, cold[1]], [32, computed[1]])
    assert computed[1] != cold[1]


@pytest.mark.parametrize(("model", "image_tokens"), [("llava", 64), ("qwen_vl", 16)])
def test_a_conversation_with_a_screenshot_in_each_turn_moves_on(in_turn, model, image_tokens):
    """Each turn runs on a new host."""
    prompt, engines = [], []
    for turn in range(1, 4):
        prompt = [*prompt, *tokens(turn, 20), IMAGE, *tokens(f"{turn}", 80 - image_tokens)]
        request = {"prompt": prompt, "image": [0, 90, 180][:turn]}
        engines.append(asking(request, {**request, "salt": f"computed {turn}"}))
        engines[-1]["calls"].append(("fetched_bytes", {}))
    engines[-1]["calls"].append(("reply", {"prompt": prompt, "image": [0, 270, 180]}))
    results = in_turn("images", *engines, model=tiny_model(model), through_peer=True)
    for hit, (restored, computed, fetched, *_) in zip((0, 96, 192), results, strict=True):
        assert (restored, fetched) == ([hit, computed[1]], hit * 2048)
    changed = results[-1][-1]
    assert changed[0] == 96 and changed[1] != computed[1]


@pytest.mark.parametrize(
    ("options", "uuid"),
    [pytest.param(NO_PROCESSOR_CACHE, "photo", marks=pytest.mark.ci), (NUMBERED, None)],
)
def test_a_reused_identifier_gives_no_other_images_blocks(in_turn, options, uuid):
    """The first engine keeps its own prefix and encoder caches between its requests."""
    upright, turned = ({**PHOTO, "image": angle, "uuid": uuid} for angle in (0, 90))
    writer = {"calls": [("ask", {**upright, "max_tokens": 6}), ("reply", turned)]}
    reader = asking(turned, {**turned, "salt": "computed"})
    (first, second), (restored, computed) = in_turn("images", writer, reader, **options)
    assert (second, restored) == ([32, computed[1]], [128, computed[1]])
    assert first["tokens"] != computed[1]


def test_two_adapters_of_the_encoder_share_nothing_of_one_image(in_turn, tmp_path):
    """They have one name and one path, which is all that vLLM's own names cover."""

    def use(number, seed, **more):
        write = "write_encoder_adapter", {"folder": str(tmp_path), "seed": seed}
        return [write, ("reply", {**PHOTO, "lora": ["tuned", number, str(tmp_path)], **more})]

    writer, reader = use(1, 1) + use(2, 2), use(1, 2, salt="computed") + use(1, 2) + use(2, 1)
    options = {"enable_lora": True, "enable_tower_connector_lora": True, "environment": "triton"}
    results = in_turn("images", {"calls": writer}, {"calls": reader}, **options)
    (first, second), (computed, *restored) = (each[1::2] for each in results)
    assert first != second == computed
    assert restored == [[128, second[1]], [128, first[1]]]


def test_other_settings_of_the_encoder_share_only_the_text(in_turn):
    other = asking(PHOTO, mm_processor_kwargs={"do_resize": True})
    assert [hit for ((hit, _),) in in_turn("images", asking(PHOTO), other)] == [0, 32]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"extra": {"orbitkv.share_multimodal": False}}, "media"),
        ({"mm_processor_cache_type": "shm", "mm_processor_cache_gb": 0.01}, "unseen_media"),
        ({"watch_names": {"lost": True}}, "unseen_media"),
        ({"adapter": "multi"}, "media_names_in_use"),
        (
            {"kv_events_config": {"enable_kv_cache_events": True, "publisher": "null"}},
            "media_names_in_use",
        ),
    ],
)
def test_an_item_that_is_not_named_ends_the_caching(call, in_turn, options, reason):
    ((cold, warm),) = in_turn("images", asking(PHOTO, PHOTO), **options)
    assert warm == [32, cold[1]]
    assert call.log.count(f"as '{reason}'") == 1


def test_what_the_processor_cache_makes_of_a_reused_identifier_stays_in_its_engine(in_turn):
    upright, turned = ({**PHOTO, "image": angle, "uuid": "photo"} for angle in (0, 90))
    reader = asking(turned, {**turned, "salt": "computed"})
    (first, _), (restored, computed) = in_turn("images", asking(upright, turned), reader)
    assert restored[1] == computed[1] != first[1]


def test_an_image_that_older_weights_have_encoded_is_not_shared(in_turn):
    ask, retrain = ("reply", PHOTO), ("retrain", {})
    other = ("reply", {**PHOTO, "salt": "after the reset"})
    writer = {"calls": [ask, retrain, ask, ("forget_images", {}), other]}
    *_, (_, computed, restored) = in_turn("images", writer, {"calls": [retrain, ask, other]})
    assert (computed[0], restored) == (0, [128, computed[1]])


def test_a_gpus_normalization_is_noticed(in_turn, tmp_path):
    folder = shutil.copytree(tiny_model("qwen_vl"), tmp_path / "model")
    path = folder / "processor_config.json"
    path.write_text(path.read_text().replace("0.48145466", "0.1"))  # the mean of red
    other = asking(PHOTO, model=str(folder))
    _, ((hit, _),) = in_turn("images", asking(PHOTO), other, model=tiny_model("qwen_vl"))
    assert hit == 32


@pytest.mark.parametrize(
    "options", [{}, TRUSTING, {"adapter": "tier"}], ids=["default", "trusting", "tier"]
)
def test_with_pruning_only_the_text_before_an_item_is_shared(call, in_turn, options):
    """A hit also leaves out the token before the item. The tiny model runs no real pruner."""
    requests = [{**PHOTO, "prompt": [*tokens(n, n), IMAGE, *tokens(2, 30)]} for n in (64, 65)]
    engines = asking(*requests), asking(*requests)
    cold, warm = in_turn("images", *engines, model=tiny_model("qwen_vl"), pruning=True, **options)
    assert [hit for hit, _ in cold + warm] == [0, 0, 32, 64]
    assert ("leave out --video-pruning-rate" in call.log) == ("adapter" not in options)


@pytest.mark.parametrize(("adapter", "hit"), [("connector", 96), ("tier", 0)])
def test_text_at_shifted_positions_is_not_shared(in_turn, adapter, hit):
    """The connector takes the shift from the request. vLLM's offloading allows it."""
    plain, shifted = ({"prompt": tokens(seed, 100)} for seed in (1, 2))
    writer = asking(plain, {**shifted, "handoff": {"mrope_position_delta": -12}})
    options = {"adapter": adapter, "model": tiny_model("qwen_vl")}
    _, results = in_turn("images", writer, asking(plain, shifted), **options)
    assert [found for found, _ in results] == [96, hit]


def test_an_engine_in_its_own_process_names_the_items(tmp_path):
    """As in a server, its input thread does that, and gets a repeated item from a cache."""
    with private_network(), Deployment(tmp_path) as kv:
        engine = kinds.start(kv, "images", kv.manager(), processes=True)
        (cold,) = engine.generate(PHOTO["prompt"], image=0)
        wait_for(lambda: engine.call("reset"), "the saves to end")
        (warm,) = engine.generate(PHOTO["prompt"], image=0)
    assert (warm["cached"], warm["tokens"]) == (128, cold["tokens"])
