"""A real vLLM engine saves only blocks that it has computed, in steps that succeeded."""

import uuid
from pathlib import Path

import kinds
import pytest
from engines import DEADLINE_S, Vllm, connector_config, private_network, tokens
from kinds import config_of
from kvharness import Deployment
from kvssd import empty_pool
from sharing import LOADED, SAVED

RESIDENT = "orbitkv_cache_resident_blocks"


@pytest.fixture
def kv(tmp_path):
    with private_network(), Deployment(tmp_path) as deployment:
        yield deployment


def run(engine, prompt, **options):
    """Afterwards only the manager has the prompt's blocks."""
    (result,) = engine.generate(prompt, **options)
    engine.call("drain")
    assert engine.call("reset")
    return result


def start_with(kv, transfer, kind="dense", **options):
    options = {**kinds.options_of(kind), **options}
    return kv.own(Vllm(kv.directory / f"{transfer['kv_connector']}.log", transfer, **options))


@pytest.mark.parametrize("adapter", ["connector", "tier"])
def test_a_chunk_that_priorities_withdraw_from_a_step_is_never_used(kv, adapter):
    """Without asynchronous scheduling, vLLM alone answers some of these wrongly."""
    engine = start_with(
        kv,
        config_of(adapter, kv.manager("--pool-size=128mb")),
        scheduling_policy="priority",
        num_gpu_blocks_override=40,
        max_num_batched_tokens=256,
        long_prefill_token_threshold=128,
    )
    for length in range(420, 660, 30):
        prompt = tokens(length, 900)
        right = run(engine, prompt, max_tokens=3, salt="reference")["tokens"]
        engine.call("add", prompt, 3, priority=1)
        engine.call("step_until_running")
        engine.call("add", tokens(length + 1, length), 3, priority=0)
        assert engine.call("finish")[0]["tokens"] == right
        engine.call("drain")
        assert engine.call("reset")
        later = run(engine, prompt, max_tokens=3)
        assert (later["cached"], later["tokens"]) == (896, right)
    assert engine.call("metric", "num_preemptions") > 0


@pytest.mark.parametrize("environment", ["vllm", "vllm-0.33.0"])
def test_a_forward_pass_that_raises_saves_nothing(kv, environment):
    manager = kv.manager()
    runner = {"VLLM_USE_V2_MODEL_RUNNER": "0"} if environment != "vllm" else {}
    engine = kinds.start(kv, "dense", manager, environment=environment, env=runner)
    run(engine, tokens(1, 100))
    assert manager.metric(RESIDENT) == 3
    engine.call("add", tokens(2, 300))
    assert engine.call("fail_next_forward_pass") == "a planted failure"
    engine.kill()
    assert manager.metric(RESIDENT) == 3


@pytest.mark.parametrize("ranks", [1, 2])
def test_the_steps_around_a_failed_one_save_nothing(kv, ranks):
    """The next chunk is already queued. With two ranks, it completes the other rank's step."""
    manager = kv.manager()
    options = {"distributed_executor_backend": "mp", "tensor_parallel_size": ranks}
    options |= {"max_num_batched_tokens": 64, "environment": "vllm"}
    engine = kinds.start(kv, "mla", manager, asynchronous=True, **options)
    run(engine, tokens(1, 40))
    saved = manager.metric(SAVED)
    assert saved > 0
    engine.call("fail_one_forward_pass")
    with pytest.raises(RuntimeError, match="did not answer"):
        engine.generate(tokens(2, 300))
    assert "a planted failure" in engine.log()  # The other rank can log much after it.
    assert manager.metric(SAVED) == saved


@pytest.mark.parametrize("adapter", ["connector", "tier"])
def test_an_engine_whose_failed_steps_run_to_their_end_only_loads(kv, adapter):
    manager, prompts = kv.manager(), [tokens(seed, 300) for seed in range(2)]
    first = start_with(kv, config_of(adapter, manager))
    cold = run(first, prompts[0])
    first.kill()
    resident = manager.metric(RESIDENT)
    engine = start_with(kv, config_of(adapter, manager), fault_tolerant=True)
    restored = run(engine, prompts[0])
    assert (restored["cached"], restored["tokens"]) == (288, cold["tokens"])
    run(engine, prompts[1])
    assert "OrbitKV saves no blocks in this engine" in engine.log()
    engine.kill()
    assert manager.metric(RESIDENT) == resident


def test_loaded_blocks_are_not_saved_again_but_computed_once_they_are_lost(kv):
    manager = kv.manager()
    engine, prompt = kinds.start(kv, "dense", manager), tokens(1, 300)
    run(engine, prompt)
    assert engine.generate(prompt)[0]["cached"] == 288
    engine.call("drain")
    empty_pool(manager)
    # vLLM still has the nine loaded blocks, and computes three more.
    assert engine.generate(tokens(1, 400), max_tokens=10)[0]["cached"] == 288
    engine.call("drain")
    assert manager.metric(RESIDENT) == 3
    assert run(engine, tokens(1, 400), max_tokens=1)["cached"] == 0
    assert manager.metric(RESIDENT) == 12


def test_another_connectors_request_neither_waits_nor_saves(kv):
    """DecodeBenchConnector stands in for NIXL. It fills the blocks with a constant."""
    layout = {"VLLM_KV_CACHE_LAYOUT": "LBHNC"}
    prefill, prompt = kinds.start(kv, "dense", kv.manager(), env=layout), tokens(1, 300)
    handoff = run(prefill, prompt, max_tokens=1, handoff={"do_remote_decode": True})["handoff"]
    manager = kv.manager()
    other = {"kv_connector": "DecodeBenchConnector", "kv_role": "kv_both"}
    extra = {"connectors": [other, connector_config(manager.socket)]}
    multi = {"kv_connector": "MultiConnector", "kv_connector_extra_config": extra}
    decode = start_with(kv, multi, env=layout)
    for params in (handoff, {**handoff, "do_remote_prefill": True}, {"do_remote_prefill": True}):
        run(decode, prompt, max_tokens=60, handoff=params)
    run(decode, tokens(2, 10), max_tokens=60)  # It has no whole block.
    assert decode.call("metric", "orbitkv_operation_seconds", operation="query") == 0
    assert manager.metric("orbitkv_cache_block_misses_total") == 0
    assert manager.metric(RESIDENT) == 0


@pytest.mark.parametrize("asynchronous", [False, True])
@pytest.mark.parametrize("kind", ["mamba", "delta_net"])
def test_the_next_turn_resumes_at_the_last_generated_state(kv, kind, asynchronous):
    manager = kv.manager()
    engine = kinds.start(kv, kind, manager, asynchronous=asynchronous, environment="vllm")
    prompt = tokens(1, 300)
    turn = prompt + run(engine, prompt, max_tokens=240)["tokens"] + tokens(2, 20)
    engine.call("zero_kv_cache")
    restored = run(engine, turn)
    assert manager.metric(LOADED) > 0
    engine.generate(prompt, max_tokens=240, salt="own")
    (own,) = engine.generate(turn, salt="own")
    assert (restored["cached"], restored["tokens"]) == (own["cached"], own["tokens"])
    assert own["cached"] > len(prompt)


@pytest.fixture
def engine_id():
    """vLLM's offloading leaves its memory in a file of this name when the start fails."""
    name = str(uuid.uuid4())
    yield name
    for path in Path("/dev/shm").glob(f"vllm_offload_{name}*"):
        path.unlink()


@pytest.mark.parametrize("adapter", ["connector", "tier"])
def test_several_ranks_under_torchrun_are_refused(engine_id, kv, adapter):
    port = kv.reserve_port()
    transfer = {**config_of(adapter, kv.manager()), "engine_id": engine_id}
    options = {**kinds.options_of("dense"), "tensor_parallel_size": 2, "seed": 0}
    options["distributed_executor_backend"] = "external_launcher"
    ranks = []
    for rank in "01":
        env = {"RANK": rank, "LOCAL_RANK": rank, "WORLD_SIZE": "2", "VLLM_DIST_IDENT": str(port)}
        env |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(port)}
        ranks.append(kv.own(Vllm(kv.directory / f"{rank}.log", transfer, env=env, **options)))
    assert all(rank.process.wait(DEADLINE_S) != 0 for rank in ranks)
    assert any("does not support several ranks under torchrun" in rank.log() for rank in ranks)


def test_a_load_runs_during_the_forward_pass_of_its_step(kv):
    transfer = config_of("connector", kv.manager(), **{"orbitkv.recompute_slow_hits": False})
    transfer["kv_connector_extra_config"]["orbitkv.scheduler_wait_ms"] = 10000
    engine, prompt = start_with(kv, transfer, env={"CPU_ASYNC_SCHEDULING": "1"}), tokens(1, 300)
    cold = run(engine, prompt)
    # vLLM schedules one more step before it reads the result of the one that loads.
    assert engine.call("steps_before_running", prompt, 0.5) == 2
    restored = engine.call("finish")[1]
    assert (restored["cached"], restored["tokens"]) == (288, cold["tokens"])
    assert engine.call("steps_before_running", tokens(2, 100), 0.5) == 0
