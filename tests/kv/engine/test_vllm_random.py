"""Random settings and events on real vLLM engines; random_run.py has the checks.

OC_SEED is the first seed and OC_SEEDS their number. A seed fixes the settings and the events, but
not the step in which a transfer ends.
"""

import contextlib
import os
import random

import pytest
from engines import FORKING, Driven, private_network
from random_plan import Plan

SEEDS = 200


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """run(plan) gives the result of random_driver.py. An environment starts when it is needed."""
    folder, drivers = tmp_path_factory.mktemp("random"), {}

    def run(plan, bug=None, environment="vllm"):
        if plan.speculates:
            environment = "triton"
        if environment not in drivers:
            log, options = folder / f"{environment}.log", {"triton": plan.speculates}
            drivers[environment] = Driven(log, environment, "random_driver.py", options, FORKING)
            stack.callback(drivers[environment].kill)
        return drivers[environment].call("run", plan.seed, bug)

    with private_network(), contextlib.ExitStack() as stack:
        yield run


def test_random_seeds(run, pytestconfig):
    first = int(os.environ.get("OC_SEED") or random.SystemRandom().randrange(10**9))
    seeds = range(first, first + int(os.environ.get("OC_SEEDS") or SEEDS))
    assert seeds
    # This line also appears if the test passes, and from a worker of pytest-xdist.
    with pytestconfig.pluginmanager.getplugin("capturemanager").global_and_fixture_disabled():
        os.write(2, f"\nthe random test runs seeds {seeds[0]} to {seeds[-1]}\n".encode())
    failures, events = [], set()
    for plan in map(Plan, seeds):
        result = run(plan)
        print(f"seed {plan.seed}: {plan}: {result}", flush=True)
        events.update(name for name, count in result.items() if count)
        if "failure" in result:
            replay = f"OC_SEED={plan.seed} OC_SEEDS=1 pytest {__file__} -k random_seeds"
            failures.append(f"{replay}\n{plan}\n{result['failure']}")
    assert not failures, "\n\n".join(failures)
    if len(seeds) >= 100:
        assert events >= {"aborted_loads", "dead_peers", "failed_loads", "preemptions"}
        assert events >= {"restored_pictures", "step_loads", "raced_hits", "overlaps"}


# To save time, seeds are skipped if their settings leave the planted code without effect.
@pytest.mark.parametrize(
    ("bug", "environment", "has_effect"),
    [
        (
            "blocks_are_freed_at_once",
            "vllm-0.35.0",
            lambda plan: (
                plan.asynchronous
                and plan.scheduler["scheduling_policy"] == "priority"
                and plan.share != "engines"
            ),
        ),
        ("failed_loads_count_as_done", "vllm", lambda plan: plan.has_event("restart_in_next_load")),
        ("keys_lack_the_adapters_contents", "vllm", lambda plan: plan.has_adapters),
        ("all_pictures_have_one_name", "vllm", lambda plan: plan.kind == "images"),
        ("two_blocks_of_a_save_change_places", "vllm", lambda plan: True),
    ],
    ids=["freed_at_once", "failed_loads", "adapter_keys", "picture_names", "swapped_blocks"],
)
def test_a_planted_bug_is_found(run, bug, environment, has_effect):
    for plan in map(Plan, range(SEEDS)):
        if has_effect(plan) and not plan.speculates:
            result = run(plan, bug, environment)
            print(f"seed {plan.seed}: {plan}: {result}", flush=True)
            if "failure" in result:
                assert result.get("wrong"), result["failure"]
                assert "failure" not in run(plan, None, environment), "it fails without the bug"
                return
    pytest.fail(f"{SEEDS} seeds have not found it")
