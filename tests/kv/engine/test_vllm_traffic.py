"""Bursts and queues on real vLLM. traffic_driver.py has the cases."""

import kinds
import pytest
from engines import FORKING, Driven, private_network


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    def run(case, kind, options, **arguments):
        result = driver.call("run", case, {**kinds.options_of(kind), **options}, **arguments)
        assert "failure" not in result, result["failure"]
        del result["cpu_s"]
        return result

    log, env = tmp_path_factory.mktemp("traffic") / "log", {**FORKING, "CPU_ASYNC_SCHEDULING": "1"}
    with private_network():
        driver = Driven(log, "vllm", "traffic_driver.py", {"triton": False}, env)
        yield run
        driver.kill()


@pytest.mark.parametrize("kind", ["dense", "gemma3", "mamba"])
def test_a_burst_loads_its_prefix_once(run, kind):
    assert run("burst", kind, {"max_num_seqs": 8}) == {"at_once": 1, "copies": 1}


def test_another_request_loads_in_place_of_an_aborted_one(run):
    assert run("burst", "dense", {"max_num_seqs": 8}, aborts=True) == {"at_once": 1, "copies": 2}


def test_without_a_prefix_cache_no_request_waits_for_another(run):
    options = {"max_num_seqs": 8, "enable_prefix_caching": False}
    assert run("burst", "dense", options) == {"at_once": 8, "copies": 8}


@pytest.mark.parametrize(("kind", "at_once"), [("dense", 1), ("gemma3", 4), ("mamba", 4)])
def test_a_hybrid_prompt_that_branches_before_the_loaded_state_does_not_wait(run, kind, at_once):
    assert run("branches", kind, {"max_num_seqs": 8}) == {"at_once": at_once, "cached": [704] * 4}


@pytest.mark.parametrize(("failures", "cached"), [(1, 640), (5, 0)])
def test_a_hybrid_model_tries_a_failed_load_once_more(run, failures, cached):
    assert run("failing_loads", "mamba", {}, failures=failures) == {"loads": 2, "cached": cached}


def test_only_two_queued_hits_precede_an_urgent_request(run):
    result = run("urgent_arrival", "dense", {"max_num_seqs": 4, "scheduling_policy": "priority"})
    assert result["waiting"] <= 2
    assert result["started"] <= 4 + 2
    assert result["cached"] == [128]
