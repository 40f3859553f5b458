"""The connector's life cycle in one real vLLM engine, which the tests advance step by step."""

import pytest
from engines import TOKEN_BYTES, Engine, private_network
from kvharness import Deployment, flip_pool_bytes, wait_for
from kvrequests import Line, lines, logged

BLOCK = 32
BLOCK_BYTES = BLOCK * TOKEN_BYTES
RESERVED = "orbitkv_query_reserved_bytes"
LOADED = "orbitkv_load_bytes_total"
DEBUG = {"VLLM_LOGGING_LEVEL": "DEBUG"}


@pytest.fixture(scope="module", autouse=True)
def network():
    with private_network():
        yield


@pytest.fixture(scope="module")
def site(network, tmp_path_factory):
    """The engine starts before its manager. It has room for 16 blocks and prefills in chunks."""
    with Deployment(tmp_path_factory.mktemp("one")) as kv:
        manager = kv.manager("--pool-size=256mb", start=False)
        engine = Engine(
            kv.directory / "engine.log",
            manager.socket,
            block_size=BLOCK,
            max_model_len=16 * BLOCK,
            kv_cache_memory_bytes=17 * BLOCK_BYTES,
            max_num_batched_tokens=50,
            enable_lora=True,
            env=DEBUG,
        )
        kv.own(engine).generate(list(range(2 * BLOCK)))
        assert lines(engine.log()) == [Line(2 * BLOCK, "unavailable")]
        yield manager.start(), engine


@pytest.fixture
def manager(site):
    return site[0]


@pytest.fixture
def engine(site):
    """After each test, neither vLLM's blocks nor the manager's are held."""
    manager, engine = site
    yield engine
    forget(engine)
    manager.wait_metric(RESERVED, 0)
    names = [name for name, _, _ in logged(engine.log())]
    assert len(names) == len(set(names)) == engine.call("request_count")


def forget(engine):
    engine.call("drain")
    assert engine.call("reset")


def run(engine, prompt, **options):
    """Afterwards only the manager has the prompt's blocks."""
    (result,) = engine.generate(prompt, **options)
    forget(engine)
    return result


def hold_lease(engine, manager, prompt):
    """Adds a request and stops after the manager has answered its query, before its load."""
    manager.pause()
    name = engine.call("add", prompt)
    engine.call("step")
    manager.resume()
    wait_for(lambda: manager.metric(RESERVED) > 0, "the lease")
    return name


def test_every_full_block_is_saved_with_chunked_prefill_and_one_output_token(engine, manager):
    prompt = engine.call("prompt", 1, 7 * BLOCK)
    loaded = manager.metric(LOADED)
    results, digests = [], []
    for _ in range(2):
        engine.call("zero_kv_cache")
        results.append(run(engine, prompt, max_tokens=1))
        digests.append(set(engine.call("block_digests")))
    cold, warm = results
    assert (cold["cached"], warm["cached"]) == (0, 7 * BLOCK)
    assert len(digests[0]) == 8
    assert len(digests[0] & digests[1]) >= 7
    assert manager.metric(LOADED) - loaded == 7 * BLOCK_BYTES
    assert warm["tokens"] == cold["tokens"]


def test_generated_blocks_are_saved_and_the_last_token_is_computed(engine):
    prompt = engine.call("prompt", 2, BLOCK)
    history = prompt + run(engine, prompt, max_tokens=2 * BLOCK)["tokens"]
    assert run(engine, history[: 3 * BLOCK + 1])["cached"] == 3 * BLOCK
    whole = run(engine, history[: 3 * BLOCK], max_tokens=4)
    assert whole["cached"] == 3 * BLOCK - 1
    assert whole["tokens"] == history[3 * BLOCK :][:4]


@pytest.mark.ci
def test_a_load_continues_the_prefix_that_vllm_has(engine, manager):
    prompt = engine.call("prompt", 3, 5 * BLOCK)
    cold = run(engine, prompt)
    engine.generate(prompt[: 2 * BLOCK + 1], max_tokens=1)
    loaded = manager.metric(LOADED)
    assert run(engine, prompt)["tokens"] == cold["tokens"]
    assert manager.metric(LOADED) - loaded == 3 * BLOCK_BYTES
    assert lines(engine.log())[-3:] == [
        Line(len(prompt), "not_cached"),
        Line(2 * BLOCK + 1, "complete", ram=2 * BLOCK),
        Line(len(prompt), "complete", engine_hit=2 * BLOCK, ram=3 * BLOCK),
    ]


@pytest.mark.parametrize("steps", [0, 1])
def test_an_abort_before_or_during_the_load_releases_the_lease(engine, manager, steps):
    prompt = engine.call("prompt", 4, 3 * BLOCK)
    cold = run(engine, prompt)
    name = hold_lease(engine, manager, prompt)
    manager.pause()
    for _ in range(steps):
        engine.call("step")
    engine.call("abort", name)
    assert lines(engine.log())[-1] == Line(len(prompt), "cancelled")
    manager.resume()
    manager.wait_metric(RESERVED, 0)
    assert run(engine, prompt)["tokens"] == cold["tokens"]


def test_a_failed_load_is_recomputed_and_only_right_blocks_are_saved(engine, manager):
    prompt = engine.call("prompt", 5, 4 * BLOCK)
    cold = run(engine, prompt)
    engine.call("zero_kv_cache")
    hold_lease(engine, manager, prompt)
    manager.pause()
    engine.call("step")
    manager.kill()
    manager.start()
    (recomputed,) = engine.call("finish")
    assert "Recovered from KV load failure" in engine.log()
    assert recomputed["tokens"] == cold["tokens"]
    assert manager.metric(LOADED) == 0
    assert lines(engine.log())[-1] == Line(len(prompt), "load_failed")

    # The second request offers all blocks again, in case the client had not yet reconnected.
    run(engine, prompt)
    restored = run(engine, prompt)
    assert (restored["cached"], restored["tokens"]) == (4 * BLOCK, cold["tokens"])


def test_preempted_requests_resume_from_the_manager(engine, manager):
    # Both prompts fit into the engine, but not their outputs.
    prompts = [engine.call("prompt", seed, 7 * BLOCK) for seed in (6, 7)]
    expected = [run(engine, prompt, max_tokens=70, salt="alone")["tokens"] for prompt in prompts]
    preemptions, loaded = engine.call("metric", "num_preemptions"), manager.metric(LOADED)
    results = engine.generate(*prompts, max_tokens=70)
    assert engine.call("metric", "num_preemptions") > preemptions
    assert [result["cached"] for result in results] == [0, 0]
    assert lines(engine.log())[-2:] == [Line(len(prompts[0]), "not_cached")] * 2
    assert manager.metric(LOADED) > loaded
    assert [result["tokens"] for result in results] == expected


def test_a_stopped_manager_is_a_miss(engine, manager):
    prompt = engine.call("prompt", 8, 2 * BLOCK)
    cold = run(engine, prompt)
    manager.pause()
    missed = run(engine, prompt)
    manager.resume()
    assert (missed["cached"], missed["tokens"]) == (0, cold["tokens"])
    wait_for(lambda: run(engine, prompt)["cached"] == 2 * BLOCK, "the client to reconnect")


def test_the_cache_salt_separates_blocks(engine):
    prompt = engine.call("prompt", 9, BLOCK)
    cached = [run(engine, prompt, salt=salt)["cached"] for salt in ("x", "y", None, "x")]
    assert cached == [0, 0, 0, BLOCK]


@pytest.mark.ci
def test_an_adapter_written_after_the_start_is_named_by_its_contents(engine, tmp_path):
    prompt, folder = engine.call("prompt", 10, BLOCK), str(tmp_path)

    def cached(adapter_id):
        return run(engine, prompt, max_tokens=1, lora=["name", adapter_id, folder])["cached"]

    run(engine, prompt)
    engine.call("write_adapter", folder, 1)
    assert [cached(1), cached(1), cached(2)] == [0, BLOCK, BLOCK]
    engine.call("write_adapter", folder, 2)
    assert [cached(1), cached(1)] == [0, 0], "the worker may hold either version"
    assert [cached(3), cached(3)] == [0, BLOCK]


def test_a_reset_waits_for_the_saves_and_keeps_their_blocks(engine):
    prompt = engine.call("prompt", 11, BLOCK)
    engine.generate(prompt, max_tokens=1)
    assert engine.call("reset")
    assert run(engine, prompt)["cached"] == BLOCK


def test_another_data_type_of_the_same_width_misses(site, kv):
    manager, engine = site
    prompt, cached = engine.call("prompt", 12, BLOCK), []
    for dtype in ("float16", "bfloat16"):
        other = Engine(kv.directory / dtype, manager.socket, dtype=dtype, block_size=BLOCK)
        kv.own(other)
        cached += [run(other, prompt, max_tokens=1)["cached"] for _ in range(2)]
        other.kill()
    assert cached == [0, BLOCK, 0, BLOCK]


def test_two_ranks_save_and_load_their_own_layers(kv):
    manager = kv.manager()
    options = {"processes": True, "pipeline_parallel_size": 2, "block_size": BLOCK}
    engine = kv.own(Engine(kv.directory / "engine.log", manager.socket, **options))
    prompt = engine.call("prompt", 13, 2 * BLOCK)
    (cold,) = engine.generate(prompt)
    wait_for(lambda: engine.call("reset"), "the saves to end")
    loaded = manager.metric(LOADED)
    (restored,) = engine.generate(prompt)
    assert (cold["cached"], restored["cached"]) == (0, 2 * BLOCK)
    assert manager.metric(LOADED) - loaded == 2 * BLOCK_BYTES
    assert restored["tokens"] == cold["tokens"]


@pytest.fixture(scope="module")
def layerwise(network, tmp_path_factory):
    """In host memory all layers are one slot, which is enough for the scheduler's side."""
    with Deployment(tmp_path_factory.mktemp("layerwise")) as kv:
        manager = kv.manager("--pool-size=256mb")
        # A query must outlast a step beside a paused manager, however busy the machine is.
        extra = {"orbitkv.timeout_ms": 60_000}
        options = {"extra": extra, "block_size": BLOCK, "async_scheduling": False, "env": DEBUG}
        yield manager, kv.own(Engine(kv.directory / "engine.log", manager.socket, **options))


def test_blocks_computed_in_the_step_of_a_layerwise_load_are_saved(layerwise):
    manager, engine = layerwise
    prompt = engine.call("prompt", 20, 4 * BLOCK)
    cold = run(engine, prompt, salt="reference")
    run(engine, prompt[: 2 * BLOCK + 1], max_tokens=1)
    assert run(engine, prompt, max_tokens=1)["cached"] == 2 * BLOCK
    assert lines(engine.log())[-1] == Line(len(prompt), "not_cached", ram=2 * BLOCK)
    warm = run(engine, prompt)
    assert (warm["cached"], warm["tokens"]) == (4 * BLOCK, cold["tokens"])
    manager.wait_metric(RESERVED, 0)


@pytest.mark.parametrize("abort", [False, True], ids=["recomputed", "aborted"])
def test_a_failed_layerwise_load_reaches_no_request_and_no_cache(layerwise, abort):
    manager, engine = layerwise
    prompt = engine.call("prompt", 21 + abort, 4 * BLOCK)
    cold = run(engine, prompt, salt="reference")
    run(engine, prompt[: 2 * BLOCK + 1], max_tokens=1)
    engine.call("zero_kv_cache")
    first = hold_lease(engine, manager, prompt)
    engine.call("add", prompt)
    flip_pool_bytes(manager, step_bytes=64 << 10)
    failures = engine.log().count("Recovered from KV load failure")
    engine.call("step")
    assert engine.log().count("Recovered from KV load failure") == failures + 1
    if abort:
        engine.call("abort", first)
    assert [result["tokens"] for result in engine.call("finish")] == [cold["tokens"]] * (2 - abort)
    assert lines(engine.log())[-2] == Line(len(prompt), "cancelled" if abort else "load_failed")
    forget(engine)
    warm = run(engine, prompt)
    assert (warm["cached"], warm["tokens"]) == (4 * BLOCK, cold["tokens"])
    manager.wait_metric(RESERVED, 0)
