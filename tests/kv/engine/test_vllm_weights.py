"""Real vLLM engines whose weights change. Each test starts from weights of its own."""

import itertools
import mmap
import shutil
from types import SimpleNamespace

import kinds
import pytest
from engines import ROOT, Vllm, connector_config, tiny_model, tokens
from forked import applying, asking
from sharing import FETCHED, LOADED, two_managers

HIT = 288
RESIDENT = "orbitkv_cache_resident_blocks"
TRANSFER = {"weight_transfer_config": {"backend": "inproc"}}
_seeds = itertools.count(1)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """`a` gets its weights by transfer, and `b`, which has several processes, from files."""
    with two_managers(tmp_path_factory.mktemp("weights")) as (kv, first, second):
        a = kinds.start(kv, "dense", first, "a", asynchronous=True, environment="vllm", **TRANSFER)
        b = kinds.start(kv, "dense", second, "b", processes=True)
        yield SimpleNamespace(kv=kv, a=a, b=b, managers=(first, second))


def new_prompt():
    return tokens(next(_seeds), 300)


def run(site, engine, prompt, **options):
    """Afterwards only the managers have the prompt's blocks."""
    (result,) = engine.generate(prompt, **options)
    assert engine.call("reset")
    for manager in site.managers:
        manager.sync()
    return result["cached"], result["tokens"]


def right(site, prompt):
    """What `b` computes."""
    cached, answer = run(site, site.b, prompt, salt=f"reference {next(_seeds)}")
    assert cached == 0
    return answer


def train_both(site, version):
    seed = next(_seeds)
    site.a.call("transfer", seed, version)
    site.b.call("reload", seed)
    site.b.call("name", version)
    return seed


def shared_tokens(site):
    """The hit of `b` for a new prompt that `a` has computed. Its answer must be right."""
    prompt = new_prompt()
    run(site, site.a, prompt)
    cached, answer = run(site, site.b, prompt)
    assert answer == right(site, prompt)
    return cached


def test_a_pause_or_a_sleep_keeps_the_blocks_and_the_sharing(site):
    prompt = new_prompt()
    _, answer = run(site, site.a, prompt)
    site.a.call("pause")
    site.a.call("resume")
    site.b.call("sleep_and_wake")
    assert "not configured" in site.b.call("start_refused_update")
    assert [run(site, engine, prompt) for engine in (site.a, site.b)] == [(HIT, answer)] * 2
    assert shared_tokens(site) == HIT


def test_engines_share_after_each_of_three_updates_under_traffic(site):
    a, b = site.a, site.b
    prompts, answers = [new_prompt() for _ in range(3)], []

    def with_a_pause(seed, version):
        a.call("pause")
        a.call("transfer", seed, version)
        a.call("resume")

    def between_steps(seed, version):
        a.call("transfer", seed, version, steps=2)
        a.call("finish")
        assert a.call("reset")

    def named_late(seed, version):
        a.call("transfer", seed)
        a.call("finish")
        assert a.call("reset", connector=True)
        a.generate(prompts[0])
        a.call("name", version)

    for update in (with_a_pause, between_steps, named_late):
        seed, version = next(_seeds), update.__name__
        for engine, prompt in itertools.product((a, b), prompts):
            engine.call("add", [*prompt, *new_prompt()], max_tokens=40)
        for _ in range(3):
            a.call("step")
        update(seed, version)
        # `b` still has the version before, and goes on computing while it gets this one.
        b.call("reload", seed)
        b.call("name", version)
        for engine in (b, a):
            engine.call("finish")
            engine.generate(*prompts)
        assert a.call("reset") and b.call("reset")

        fetched = site.managers[1].metric(FETCHED)
        assert shared_tokens(site) == HIT
        assert site.managers[1].metric(FETCHED) > fetched
        answers.append([right(site, prompt) for prompt in prompts])
        for engine in (b, a):
            results = [run(site, engine, prompt) for prompt in prompts]
            assert results == [(HIT, answer) for answer in answers[-1]]
    assert all(x != y for old, new in itertools.pairwise(answers) for x, y in zip(old, new))  # noqa: B905


def test_nothing_is_shared_until_the_older_blocks_are_gone(site):
    train_both(site, "before")
    old, new = new_prompt(), new_prompt()
    site.a.generate(old)
    train_both(site, "after")
    # vLLM itself serves the older blocks, and computes the next ones from them.
    longer = [*old, *new_prompt()]
    assert site.a.generate(longer)[0]["cached"] == HIT
    site.a.generate(new)
    assert site.a.call("reset")
    site.managers[0].sync()
    assert [run(site, site.b, prompt)[0] for prompt in (old, new)] == [0, 0]
    assert run(site, site.b, longer) == (HIT, right(site, longer))
    assert shared_tokens(site) == HIT


def test_two_runs_with_the_same_version_do_not_share(site):
    train_both(site, "1")
    site.a.call("transfer", next(_seeds), "1")
    assert shared_tokens(site) == 0


def test_an_update_without_a_name_is_private_and_drops_nothing(site):
    train_both(site, "named")
    assert shared_tokens(site) == HIT
    resident, seed, prompt = site.managers[1].metric(RESIDENT), next(_seeds), new_prompt()
    site.a.call("transfer", seed)
    site.b.call("reload", seed)
    assert site.a.call("reset", connector=True) and site.b.call("reset", connector=True)
    assert site.managers[1].metric(RESIDENT) == resident
    assert shared_tokens(site) == 0
    assert [run(site, site.a, prompt)[0] for _ in range(2)] == [0, HIT]


def test_a_direct_write_is_found_at_a_plain_reset(site):
    train_both(site, "direct")
    site.a.call("overwrite", next(_seeds))
    assert site.a.call("reset")
    assert shared_tokens(site) == 0


@pytest.mark.parametrize(
    ("extra", "after_pause", "after_update"),
    [
        ({"orbitkv.model_fingerprint": "f"}, True, True),
        ({"orbitkv.drop_on_reset": True}, False, False),
    ],
    ids=["fingerprint", "always"],
)
def test_which_resets_keep_the_stored_blocks(site, extra, after_pause, after_update):
    manager = site.kv.manager()
    engine = kinds.start(site.kv, "dense", manager, f"drops-{next(_seeds)}", extra=extra)
    engine.generate(new_prompt())
    engine.call("pause")
    engine.call("resume")
    assert bool(manager.metric(RESIDENT)) == after_pause
    for reset_first in (False, True):
        engine.generate(new_prompt())
        assert engine.call("reset", connector=reset_first)
        engine.call("name", "named")
        engine.generate(new_prompt())
        assert engine.call("reset", connector=reset_first)
        engine.call("reload", next(_seeds))
        assert engine.call("reset", connector=not reset_first)
        engine.generate(tokens(0, 5), max_tokens=1)
        assert bool(manager.metric(RESIDENT)) == after_update
    engine.kill()


def test_an_adapter_is_shared_only_for_the_contents_that_were_loaded(site, tmp_path):
    manager = site.kv.manager()
    engine = kinds.start(site.kv, "dense", manager, "adapters", enable_lora=True)
    link, prompt, numbers = tmp_path / "current", new_prompt(), itertools.count(1)

    def point(version):
        link.unlink(missing_ok=True)
        link.symlink_to(version)

    def ask(number, reset=True, **options):
        (result,) = engine.generate(prompt, lora=["tuned", number, str(link)], **options)
        assert not reset or engine.call("reset")
        return result["cached"], result["tokens"]

    answers = {}
    for seed in (1, 2, 3):
        engine.call("write_adapter", str(tmp_path / f"v{seed}"), seed)
        point(f"v{seed}")
        answers[seed] = ask(next(numbers), salt="reference")[1]
    assert len(set(map(tuple, answers.values()))) == 3

    # The link moves between the load and the first request.
    point("v1")
    engine.call("load_adapter", "tuned", early := next(numbers), str(link))
    point("v2")
    assert ask(early)[1] == answers[1]
    current = next(numbers)
    assert [ask(current), ask(next(numbers))] == [(0, answers[2]), (HIT, answers[2])]

    # The adapter is replaced in place while a request waits.
    prompt = new_prompt()
    engine.call("add", prompt, lora=["tuned", current, str(link)])
    manager.pause()  # Otherwise its answer can come within the step, which then computes.
    engine.call("step")
    manager.resume()
    point("v3")
    engine.call("load_adapter", "tuned", current, str(link), in_place=True)
    engine.call("finish")
    # A new id hits those blocks in vLLM's own cache.
    point("v2")
    assert ask(next(numbers))[0] == HIT
    assert ask(next(numbers))[0] == 0
    engine.kill()


def test_an_engine_whose_files_change_at_its_start_shares_nothing(site, tmp_path):
    for version in ("v1", "v2"):
        shutil.copytree(tiny_model("qwen3"), tmp_path / version)
    (tmp_path / "current").symlink_to("v1")
    manager, model = site.kv.manager(), str(tmp_path / "current")
    unsure = kinds.start(site.kv, "dense", manager, "unsure", model=model)
    unsure.wait_until(lambda: "Initializing a V1 LLM engine" in unsure.log(), "the start", 600)
    unsure.pause()
    (tmp_path / "current").unlink()
    (tmp_path / "current").symlink_to("v2")
    unsure.resume()
    sure, prompt = kinds.start(site.kv, "dense", manager, "sure", model=model), new_prompt()
    assert [run(site, engine, prompt)[0] for engine in (unsure, sure, sure)] == [0, 0, HIT]
    assert manager.metric(LOADED) > 0
    assert "has changed while the engine was starting" in unsure.log()
    assert "has changed" not in sure.log()


def without_resets(*prompts, **options):
    return {"calls": [("ask", {"prompt": prompt}) for prompt in prompts], **options}


def ci(*values):
    return pytest.param(*values, marks=pytest.mark.ci)


@pytest.mark.parametrize(
    ("mode", "moment", "write"),
    [
        ci("connector", "between steps", "dense"),
        *(("connector", moment, "dense") for moment in ("at the start", "after a reset", "queued")),
        ("connector", "between batches", "sparse"),
        ("tier", "at the start", "dense"),
        ("tier", "between steps", "dense"),
        ci("basic", "between batches", "dense"),
        ("basic", "between steps", "dense"),
        ("basic", "between batches", "sparse"),
    ],
)
def test_a_write_in_the_engines_process_is_noticed_at_once(in_turn, mode, moment, write):
    """The trained engine loads nothing of the original weights, and saves nothing for them."""
    stored, new = tokens("stored", 300), tokens("new", 300)
    options = {"before_start": "later_release:knowing_only_0_35"}
    if mode != "basic":
        options = {"adapter": mode}

    trained = applying("weight_cases:train", moment=moment, write=write, prompts=[stored, new])
    _, (hits,), later = in_turn(
        "dense", without_resets(stored), trained, without_resets(stored, new), **options
    )
    assert hits == [0, 0]
    assert [result["cached"] for result in later] == [HIT, 0]


@pytest.mark.ci
def test_generate_looks_for_writes_once_and_keeps_sharing(in_turn):
    request = {"prompt": tokens(1, 300)}
    engine = applying("weight_cases:count_samples", **request)
    _, (result,) = in_turn("dense", asking(request), engine)
    assert result == {"samples": [1, 1], "cached": HIT}


@pytest.mark.parametrize("ending", ["last token", "abort"])
def test_the_walk_of_a_programs_loop_ends_with_its_requests(in_turn, ending):
    looping = applying("weight_cases:replace_a_weight_after_a_loop", ending=ending)
    assert in_turn("dense", looping) == [[[True, True]]]


@pytest.mark.parametrize(
    "kind", [None, "hook", "forward", "buffer", "merge", "number", "parameter", "fused optimizer"]
)
@pytest.mark.parametrize("options", [{}, {"before_start": "later_release:knowing_only_0_35"}])
def test_an_edit_for_a_few_decode_steps_keeps_the_reply_out(in_turn, tmp_path, kind, options):
    chat = str(tmp_path / "chat")
    editing = applying("weight_cases:decode_with_an_edit", kind=kind, chat=chat)
    _, (hit,) = in_turn("dense", editing, applying("weight_cases:hit_of", chat=chat), **options)
    assert hit == (32 if kind else 64)


@pytest.mark.parametrize("options", [{}, {"before_start": "later_release:knowing_only_0_35"}])
def test_weights_that_are_in_place_for_one_request_save_nothing(in_turn, options):
    request = {"prompt": tokens(1, 300)}
    scoring = applying("weight_cases:score_with_other_weights", **request)
    _, (later,) = in_turn("dense", scoring, {"calls": [("ask", request)]}, **options)
    assert later["cached"] == 0


EDITS = ["hook", "forward", "buffer", "number", "parameter", "fused optimizer"]
BASIC = {"before_start": "later_release:knowing_only_0_35"}


@pytest.mark.parametrize("mode", [ci("connector"), "tier"])
def test_an_edited_model_has_other_blocks_until_the_edit_is_undone(in_turn, mode):
    stored, edits = tokens("stored", 300), [*EDITS, "one row of a buffer"]
    editing = applying("weight_cases:edit_and_undo", kinds=edits, stored=stored)
    _, (hits,) = in_turn("dense", without_resets(stored), editing, adapter=mode)
    assert hits == {kind: [0, 0, HIT, 0] for kind in edits}


@pytest.mark.parametrize("kind", EDITS)
def test_an_edit_turns_basic_mode_off(in_turn, kind):
    stored = tokens("stored", 300)
    editing = applying("weight_cases:edit_and_undo", kinds=[kind], stored=stored, resets=False)
    engines = without_resets(stored), editing, without_resets(stored, tokens(kind, 300))
    _, (hits,), later = in_turn("dense", *engines, **BASIC)
    assert hits == {kind: [0, 0]}
    assert [result["cached"] for result in later] == [HIT, 0]


def test_a_model_with_a_hook_caches_nothing(in_turn):
    assert in_turn("dense", applying("weight_cases:hit_with_a_hook", prompt=tokens(1, 300))) == [
        [0]
    ]


def test_a_model_that_cannot_be_inspected_serves_without_the_cache(in_turn, call):
    start, prompt = "weight_cases:with_an_unreadable_buffer", tokens(1, 300)
    engines = asking({"prompt": prompt}), asking({"prompt": prompt}, before_start=start)
    (first,), (second,) = in_turn("dense", *engines)
    assert second == first
    assert "cannot inspect the model" in call.log


def test_a_hook_in_an_engine_with_its_own_process_is_noticed(site):
    manager, prompt = site.kv.manager(), new_prompt()
    env = {"VLLM_ALLOW_INSECURE_SERIALIZATION": "1"}
    engine = kinds.start(site.kv, "dense", manager, "edited", processes=True, env=env)
    run(site, engine, prompt)
    for kind in ("hook", "buffer"):
        hits = []
        for undo in (False, True):
            engine.call("edit_by_rpc", kind, undo)
            hits.append(run(site, engine, prompt)[0])
        assert hits == [0, HIT]
    engine.kill()


def start_sharing(site, folder, *connectors, env=(), **options):
    """A server whose tensors `buffer` and `weight` any process can change with flip_signs()."""
    multi = {"connectors": connectors}
    multi = {"kv_connector": "MultiConnector", "kv_connector_extra_config": multi}
    engine = Vllm(
        folder / "engine.log",
        multi if connectors[1:] else connectors[0],
        processes=True,
        env={"SHARED_TENSORS": str(folder), "PYTHONPATH": str(ROOT / "tests/kv"), **dict(env)},
        worker_extension_cls="shared_model.Extension",
        **kinds.options_of("dense") | options,
    )
    site.kv.own(engine).call("call_core", "collective_rpc", "export_tensors")
    return engine


def connector_of(manager):
    return connector_config(manager.socket, **{"orbitkv.recompute_slow_hits": False})


def flip_signs(path):
    with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[3::4] = bytes(each ^ 0x80 for each in memory[3::4])


@pytest.mark.parametrize("tensor", ["buffer", "weight"])
@pytest.mark.parametrize("moment", ["idle", "before a reset", "before a probe", "paused"])
def test_a_write_by_another_process_is_noticed(site, tmp_path, tensor, moment):
    engine, prompt = start_sharing(site, tmp_path, connector_of(site.managers[0])), new_prompt()
    _, answer = run(site, engine, prompt)
    engine.call("call_core", "check_health_generate")
    assert run(site, engine, prompt) == (HIT, answer)
    if moment == "paused":
        running = engine.call("add", tokens(0, 5), max_tokens=1000)
        engine.call("step")
        engine.call("call_core", "pause_scheduler", "keep", False)
        flip_signs(tmp_path / tensor)
        engine.call("call_core", "resume_scheduler")
        engine.call("abort", running)
    else:
        engine.generate(tokens(0, 5))
        engine.call("call_core", "is_sleeping")  # The step that has sent the output has ended.
        flip_signs(tmp_path / tensor)
    if moment == "before a reset":
        assert engine.call("reset")
    elif moment == "before a probe":
        engine.call("call_core", "check_health_generate")
    assert run(site, engine, prompt)[0] == 0
    flip_signs(tmp_path / tensor)
    assert run(site, engine, prompt) == (HIT, answer)
    engine.kill()


def test_a_write_by_another_process_is_not_taken_for_a_move_of_experts(site, tmp_path):
    connector, prompt = connector_of(site.managers[0]), new_prompt()
    engine = start_sharing(site, tmp_path, connector, env={"WEIGHT_MOVES": "1"})
    _, answer = run(site, engine, prompt)
    running = engine.call("add", tokens(0, 5), max_tokens=1000)
    engine.call("step")
    flip_signs(tmp_path / "weight")
    engine.call("abort", running)
    assert engine.call("reset")
    assert run(site, engine, prompt)[0] == 0
    flip_signs(tmp_path / "weight")
    assert run(site, engine, prompt) == (HIT, answer)
    engine.kill()


@pytest.mark.long
def test_a_probe_of_such_a_server_fails_if_its_worker_hangs(site, tmp_path):
    options = {"distributed_executor_backend": "mp"}
    options["env"] = {"VLLM_EXECUTE_MODEL_TIMEOUT_SECONDS": "10"}
    engine = start_sharing(site, tmp_path, connector_of(site.managers[0]), **options)
    engine.call("call_core", "collective_rpc", "hang_in_probes")
    with pytest.raises(RuntimeError, match="did not answer"):
        engine.call("call_core", "check_health_generate")
    assert "check_health_generate method failed" in engine.log()


def test_a_connector_and_a_tier_both_notice_a_write_to_a_buffer(site, tmp_path):
    first, second = site.managers
    engine = start_sharing(site, tmp_path, connector_of(first), kinds.config_of("tier", second))
    engine.call("sleep_and_wake")  # From here on, a reset of the connector drops nothing.
    prompt, hits = new_prompt(), []
    for writes in (False, False, True):
        if writes:
            flip_signs(tmp_path / "buffer")
        hits.append(run(site, engine, prompt)[0])
        assert engine.call("reset", connector=True)  # It empties vLLM's own tier.
    assert hits == [0, HIT, 0]
    assert first.metric(RESIDENT) > 0 and second.metric(RESIDENT) > 0
    engine.kill()


@pytest.mark.parametrize("start", ["with_scratch_buffers", "in_basic_mode_with_scratch_buffers"])
def test_buffers_that_the_engine_changes_cost_no_hits(in_turn, start):
    prompts = [tokens(seed, 300) for seed in range(3)]
    first = without_resets(*prompts)
    second = applying("weight_cases:hits_after_calls", prompts=prompts, resets="basic" not in start)
    _, (hits,) = in_turn("dense", first, second, before_start=f"weight_cases:{start}")
    assert hits == [HIT] * 3


@pytest.mark.long
def test_basic_mode_with_such_buffers_stays_on_if_it_begins_with_a_load(in_turn):
    prompts = [tokens(seed, 300) for seed in range(3)]
    second = applying("weight_cases:hits_in_turn", prompts=prompts)
    start = "weight_cases:in_basic_mode_with_scratch_buffers"
    _, (hits,) = in_turn("dense", without_resets(*prompts), second, before_start=start)
    assert hits[1:] == [HIT] * 2


@pytest.mark.long
def test_basic_mode_notices_an_edit_between_its_first_load_and_its_first_prefill(in_turn):
    stored = tokens("stored", 300)
    longer = stored + tokens("more", 100)
    editing = applying("weight_cases:edit_during_the_first_load", prompt=longer)
    engines = without_resets(stored), editing, without_resets(longer)
    _, (hit,), (later,) = in_turn("dense", *engines, **BASIC)
    assert hit == later["cached"] == HIT


def test_an_adapter_that_is_changed_in_memory_bypasses_the_cache(in_turn, tmp_path):
    editing = applying("weight_cases:edit_adapters", folder=str(tmp_path / "adapter"))
    ((hits,),) = in_turn("dense", editing, enable_lora=True, max_cpu_loras=4)
    assert hits.pop("none") == [HIT] * 4
    assert hits == {name: [0, 0, HIT, HIT] for name in ("slot", "one number", "host")}


@pytest.mark.parametrize("mode", ["connector", "tier"])
def test_a_function_as_hf_overrides_is_identified_by_its_result(in_turn, mode):
    engines = [
        without_resets(tokens(1, 300), before_start=f"weight_cases:with_{size}_theta")
        for size in ("small", "large", "small")
    ]
    assert [result["cached"] for (result,) in in_turn("dense", *engines, adapter=mode)] == [
        0,
        0,
        HIT,
    ]
