"""Administrative calls under traffic give the statuses and replies of SGLang alone.

CI runs the calls of a paused RL step on one rank.
"""

import functools
import itertools
import json
from concurrent.futures import ThreadPoolExecutor, as_completed
from types import SimpleNamespace

import pytest
from engines import check_types, tiny_model, tokens
from kvharness import Deployment, wait_for
from sglang_servers import Server, hicache_defaults, linker, recommended
from sharing import LOADED

# The prompts are shorter than the default threshold.
with_short_hits = functools.partial(hicache_defaults, prefetch_threshold=64)
PATHS = {"hicache": recommended, "hicache-defaults": with_short_hits, "linker": linker}
OPTIONS = {"admin_api_key": "admin", "disable_overlap_schedule": False, "max_running_requests": 4}
# Each call then meets pending loads and saves.
SLOW_COPIES = {"COPY_DELAY_S": "0.1"}


def from_disk(server, weights, **fields):
    fields |= {"model_path": weights.folder, "weight_version": weights.version}
    return [server.status("/update_weights_from_disk", **fields)]


def from_tensors(server, weights):
    fields = {"serialized_named_tensors": weights.tensors, "weight_version": weights.version}
    return [
        server.status("/begin_weight_update"),
        server.status("/update_weights_from_tensor", **fields),
        server.status("/end_weight_update"),
    ]


def from_ipc(server, weights):
    fields = {"zmq_handles": {"folder": weights.folder}, "weight_version": weights.version}
    return [server.status("/update_weights_from_ipc", **fields)]


def without_a_flush(server, weights):
    return from_disk(server, weights, flush_cache=False)


def after_a_delayed_flush(server, weights):
    return [server.status("/flush_cache?timeout=60"), *from_disk(server, weights)]


def flush(server, _weights):
    return [server.status("/flush_cache")]


def release(server, _weights):
    return [server.status(f"/{verb}_memory_occupation") for verb in ("release", "resume")]


# A case has a moment and a call. The moment is a pause mode, or "unpaused" with requests running,
# or "idle" after the last reply, or "idle-paused". SGLang alone accepts each of them.
SHORT = [("retract", from_disk), ("retract", release), ("idle-paused", after_a_delayed_flush)]
UPDATES = from_disk, from_tensors, from_ipc
ALL = [
    *itertools.product(("retract", "abort", "idle", "idle-paused"), (*UPDATES, flush, release)),
    *itertools.product(("abort", "idle-paused"), [after_a_delayed_flush]),
    *itertools.product(["unpaused"], UPDATES),
    ("in_place", without_a_flush),
]
PIPELINE = [
    *itertools.product(("retract", "abort", "idle-paused"), (from_disk, from_tensors)),
    ("abort", after_a_delayed_flush),
    ("retract", from_disk),
]


def run_case(server, moment, call, weights):
    """Returns the statuses, and the later replies to the prompts that were in flight."""
    prompts = [tokens("system", 70) + tokens(f"{weights.version} {n}", 70) for n in range(6)]
    sampling = {"temperature": 0, "max_new_tokens": 8, "ignore_eos": True}
    with ThreadPoolExecutor(len(prompts)) as threads:
        list(threads.map(functools.partial(server.generate, max_tokens=1), prompts[::2]))
        server.flush()
        ask = functools.partial(server.status, "/generate", sampling_params=sampling)
        running = [threads.submit(ask, input_ids=prompt) for prompt in prompts]
        running[0].result()
        if moment.startswith("idle"):
            for each in running:
                each.result()
        statuses = []
        if mode := {"idle-paused": "retract", "idle": None, "unpaused": None}.get(moment, moment):
            if moment == "idle-paused":
                finish_the_last_step(server)
            statuses.append(server.status("/pause_generation", mode=mode))
        if moment in ("idle", "abort"):
            finish_the_last_step(server)
        statuses += call(server, weights)
        if mode:
            statuses.append(server.status("/continue_generation"))
        in_flight = [each.result() for each in running]
        if moment != "abort":  # Which of them it aborts depends on the time.
            statuses += in_flight
        if call is without_a_flush:
            server.flush()
        return statuses, list(
            threads.map(functools.partial(server.generate, max_tokens=2), prompts)
        )


def finish_the_last_step(server):
    """With overlap, SGLang alone is busy for a step after its last reply. Each call takes one."""
    for _ in range(3):
        server.post("/server_info", method="GET")


@pytest.fixture(scope="module")
def run_cases(sglang_launcher, tmp_path_factory):
    first = tiny_model("qwen3")
    second = sglang_launcher.call("write_model", first, str(tmp_path_factory.mktemp("new") / "2"))

    def run(kv, cases, flags, tp_size=1, pp_size=1):
        options = OPTIONS | flags | {"tp_size": tp_size, "pp_size": pp_size}
        server, results = Server(sglang_launcher, kv, options, SLOW_COPIES), []
        folders = itertools.cycle([second, first])
        for number, (moment, call) in enumerate(cases):
            folder = first if call in (flush, release) else next(folders)
            tensors = [sglang_launcher.call("serialize_weights", folder)] * tp_size * pp_size
            weights = SimpleNamespace(folder=folder, tensors=tensors, version=str(number))
            results.append(run_case(server, moment, call, weights))
        server.stop()
        return results

    return run


@pytest.fixture(scope="module")
def alone(run_cases, tmp_path_factory):
    @functools.cache
    def results(cases, **ranks):
        with Deployment(tmp_path_factory.mktemp("alone")) as kv:
            return run_cases(kv, cases, {}, **ranks)

    return results


def long_case(path, cases, **ranks):
    marks = pytest.mark.long, pytest.mark.timeout(900)
    ((name, size),) = ranks.items()
    return pytest.param(path, cases, ranks, marks=marks, id=f"{path}-{name}-{size}")


@pytest.mark.parametrize(
    ("path", "cases", "ranks"),
    [
        *(pytest.param(path, SHORT, {}, id=path) for path in ("hicache", "linker")),
        *(long_case(path, ALL, tp_size=size) for size in (1, 2) for path in PATHS),
        *(long_case(path, PIPELINE, pp_size=2) for path in ("hicache", "hicache-defaults")),
    ],
)
def test_a_call_has_the_result_of_sglang_alone(run_cases, alone, kv, path, cases, ranks):
    manager, expected = kv.manager(), alone(tuple(cases), **ranks)
    results = run_cases(kv, cases, PATHS[path](manager), **ranks)
    for (moment, call), ours, theirs in zip(cases, results, expected, strict=True):
        case = moment, call.__name__
        assert set(theirs[0]) == {200}, case
        assert ours[0] == theirs[0], case
        assert all(a.matches(b) for a, b in zip(ours[1], theirs[1], strict=True)), case
    assert manager.metric(LOADED) > 0


@pytest.mark.long
@pytest.mark.parametrize("path", PATHS)
def test_cancelled_loads_begin_again(sglang_launcher, kv, path):
    """One request runs at a time, and the pause begins long before the last one's turn."""
    options = OPTIONS | PATHS[path](kv.manager()) | {"max_running_requests": 1}
    server = Server(sglang_launcher, kv, options, SLOW_COPIES)
    prompts = [tokens(number, 140) for number in range(8)]
    cold = [server.generate(prompt) for prompt in prompts]
    server.flush()
    with ThreadPoolExecutor(len(prompts)) as threads:
        replies = [threads.submit(server.generate, prompt) for prompt in prompts]
        next(as_completed(replies))
        server.post("/pause_generation", mode="retract")
        status = server.status("/flush_cache")
        server.post("/continue_generation")
    assert status == 200
    assert [reply.result().cached for reply in replies] == [128] * 8
    assert all(reply.result().matches(right) for reply, right in zip(replies, cold, strict=True))


@pytest.mark.long
@pytest.mark.parametrize("path", ["hicache", "hicache-defaults"])
def test_requests_that_a_pipeline_queues_during_an_update_use_the_new_weights(
    sglang_launcher, kv, tmp_path, path
):
    """The pause meets pending saves. Those requests find the old pages in SGLang and in storage."""
    tuned = sglang_launcher.call("write_model", tiny_model("qwen3"), str(tmp_path / "tuned"))
    options = OPTIONS | PATHS[path](kv.manager()) | {"pp_size": 2}
    server = Server(sglang_launcher, kv, options, {"COPY_DELAY_S": "1"})
    stored, held = tokens("stored", 200), tokens("held", 200)
    server.generate(stored)
    server.flush()
    old = server.generate(held)
    # They are in the scheduler's queue, behind requests that take all places.
    blockers = [tokens(n, 20) for n in range(OPTIONS["max_running_requests"])]
    with ThreadPoolExecutor(8) as threads:
        running = [threads.submit(server.generate, each, 300) for each in blockers]
        running_at_once = len(blockers) // options["pp_size"]
        wait_for(lambda: load_of(server) == (running_at_once, 0), "the running requests")
        queued = [threads.submit(server.generate, prompt) for prompt in (stored, held)]
        wait_for(lambda: load_of(server) == (running_at_once, 2), "the queued requests")
        server.post("/pause_generation", mode="retract")
        server.update(tuned, "tuned")
        server.post("/continue_generation")
        replies = [each.result() for each in queued]
        for each in running:
            each.result()
    assert not replies[1].matches(old)
    for prompt, reply in zip((stored, held), replies, strict=True):
        assert reply.matches(server.cold(prompt))
        assert server.generate(prompt).matches(reply)


def load_of(server):
    """The running requests of one micro-batch, and the waiting ones."""
    (load,) = json.loads(server.post("/v1/loads", method="GET"))["loads"]
    return load["num_running_reqs"], load["num_waiting_reqs"]


def test_the_adapter_agrees_with_sglangs_types():
    check_types("sglang")
