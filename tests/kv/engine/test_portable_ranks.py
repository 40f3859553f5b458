"""orbitkv.share "ranks": real engines of one kind share between any numbers of ranks."""

from types import SimpleNamespace

import pytest
from engines import tiny_model
from portable import (
    Sglang,
    Vllm,
    check_all_pairs,
    check_continues,
    check_logits,
    computed_by,
    new_prompt,
)
from sglang_engines import make_olmo3
from sharing import PREFIX_TOKENS, SAVED, two_managers

HEAD_BYTES = PREFIX_TOKENS * 4 * 2 * 32 * 4  # 4 layers, K and V, 32 elements of float32


@pytest.fixture
def site(tmp_path):
    with two_managers(tmp_path) as started:
        yield started


class TestFourHeads:
    @pytest.fixture(scope="class")
    def fleet(self, tmp_path_factory):
        with two_managers(tmp_path_factory.mktemp("ranks")) as (kv, a, b):
            model = tiny_model("llama3")
            yield SimpleNamespace(
                one=Vllm(kv, b, "ranks", model),
                two=Vllm(kv, a, "ranks", model, tp=2),
                four=Vllm(kv, a, "ranks", model, tp=4),
                stages=Vllm(kv, a, "ranks", model, pp=2),
            )

    def test_each_continues_from_each(self, fleet):
        check_all_pairs(*vars(fleet).values())
        assert check_continues(fleet.four, fleet.one) == 4 * HEAD_BYTES

    def test_two_ranks_hand_off_to_one(self, fleet):
        prefill, decode = fleet.two.engine, fleet.one.engine
        for prompt in [new_prompt() for _ in range(10)]:
            (first,) = prefill.generate(prompt, max_tokens=1, handoff={"do_remote_decode": True})
            assert first["handoff"]["orbitkv"]["tokens"] == PREFIX_TOKENS
            del first["handoff"]["remote_prefill_cached_tokens"]  # `cached` then shows the load.
            decode.call("add", prompt, max_tokens=1, handoff=first["handoff"])
            decode.call("step")
            prefill.call("drain")  # Several ranks save only in a later step.
            assert decode.call("finish")[0]["cached"] == PREFIX_TOKENS
            check_logits(fleet.one, prompt)

    def test_three_divisions_save_one_prompt_at_once(self, fleet):
        writers = [each.engine for each in (fleet.two, fleet.four, fleet.stages)]
        for prompt in [new_prompt() for _ in range(10)]:
            for writer in writers:
                assert writer.generate(prompt, max_tokens=1)[0]["cached"] == 0
            for writer in writers:
                writer.send("drain")
            for writer in writers:
                writer.receive()
            fleet.two.manager.sync()
            assert fleet.one.run(prompt) == PREFIX_TOKENS
            check_logits(fleet.one, prompt)
        assert [writer.call("metric", "orbitkv_failures") for writer in writers] == [0, 0, 0]


@pytest.mark.parametrize("kind", ["gemma3", "mistral_swa", "deepseek_v3", "one_head"])
def test_two_ranks_and_one_store_the_same_amount_and_share_it(site, kind):
    kv, a, b = site
    model = tiny_model(kind)
    check_all_pairs(two := Vllm(kv, a, "ranks", model, tp=2), one := Vllm(kv, b, "ranks", model))
    before = a.metric(SAVED), b.metric(SAVED)
    computed_by(two), computed_by(one)
    assert a.metric(SAVED) - before[0] == b.metric(SAVED) - before[1] > 0


def test_another_image_misses(site):
    kv, a, _ = site
    extra = {"orbitkv.share_multimodal": True}
    reader = Vllm(kv, a, "ranks", tiny_model("llava"), extra=extra, skip_tokenizer_init=False)
    prompt = [49152, *new_prompt()[64:]]  # The first token stands for an image of 64.
    assert [reader.run(prompt, image=angle) for angle in (0, 90, 0)] == [0, 0, PREFIX_TOKENS]


def test_recurrent_states_are_refused(site):
    kv, a, _ = site
    with pytest.raises(RuntimeError, match=r"recurrent states \(set orbitkv.share to 'exact'\)"):
        Vllm(kv, a, "ranks", tiny_model("nemotron_h")).run(new_prompt())


@pytest.mark.alone
def test_sglang_with_windows(site):
    kv, a, b = site
    model = make_olmo3(kv.directory)
    check_all_pairs(Sglang(kv, a, "ranks", model, tp_size=2), Sglang(kv, b, "ranks", model))
