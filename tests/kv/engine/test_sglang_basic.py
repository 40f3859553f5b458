"""Real servers in basic mode. The stage `engines` also runs this on the oldest such SGLang."""

import contextlib
import json
import os
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from engines import tiny_model, tokens
from kvharness import Deployment, wait_for
from sglang_engines import BASIC, MAMBA, NEWER, make_mla, make_olmo3
from sglang_servers import ADMIN, LORA, Gate, Server, host_cache, recommended
from sharing import LOADED, SAVED

pytestmark = pytest.mark.alone

IS_OLD = os.environ.get("OCACHE_SGLANG_VERSION", "").startswith("0.")
not_on_old_releases = pytest.mark.skipif(IS_OLD, reason="an old SGLang cannot run this on a CPU")
HIT = 320
# A release that updates its weights without a message that basic mode sees.
UNSEEN_UPDATE = """
scheduler = find('managers.scheduler:Scheduler')
def write(self, _request):
    weight = self.tp_worker.model_runner.model.model.layers[0].mlp.down_proj.weight.data
    if find('distributed.parallel_state:get_world_group')().rank == {rank}:
        weight{part} += 1
    return find('managers.io_struct:SlowDownReqOutput')()
scheduler.slow_down = write
"""
NEW_SETTING = """
from orbitkv.sglang._settings import ARGUMENTS
del ARGUMENTS.kinds['max_queued_requests']"""
NEW_FIELD = """
from orbitkv.sglang._basic import messages
messages._HARMLESS_FIELDS = messages._HARMLESS_FIELDS.replace('routing_key', '')"""


def start(launcher, kv, manager, path=recommended, change="", env=None, **options):
    flags = path(manager) | ADMIN | {"enable_metrics": True} | options
    return Server(launcher, kv, flags, {"CHANGE_OF_SGLANG": BASIC + change, **(env or {})})


def new_prompt():
    return tokens(os.urandom(8), HIT + 10)


def compute(server, prompt, **fields):
    reply = server.generate(prompt, **fields)
    server.flush()
    return reply


def assert_hits(server):
    prompt = new_prompt()
    cold = compute(server, prompt)
    again = compute(server, prompt)
    assert (cold.cached, again.cached) == (0, HIT) and again.matches(cold)


def assert_off(server, manager, cause):
    before, prompt = [manager.metric(SAVED), manager.metric(LOADED)], new_prompt()
    assert [compute(server, prompt).cached for _ in range(2)] == [0, 0]
    assert [manager.metric(SAVED), manager.metric(LOADED)] == before
    assert server.mode() == "off"
    assert any("is in off mode" in line and cause in line for line in server.log().splitlines())


@pytest.fixture(scope="module")
def site(sglang_launcher, tmp_path_factory):
    with Deployment(tmp_path_factory.mktemp("basic")) as kv:
        manager, folder = kv.manager("--pool-size=128mb"), str(kv.directory / "other")
        sglang_launcher.call("write_model", tiny_model("qwen3"), folder)
        original, other = (
            start(sglang_launcher, kv, manager, change=NEW_FIELD, model_path=each, **LORA)
            for each in (tiny_model("qwen3"), folder)
        )
        yield SimpleNamespace(manager=manager, original=original, other=other, folder=folder)


@pytest.mark.parametrize("path", [recommended, host_cache])
def test_a_second_server_restores_a_conversation(sglang_launcher, kv, path):
    manager, prompt = kv.manager(), new_prompt()
    a, b = (start(sglang_launcher, kv, manager, path) for _ in range(2))
    answer = compute(a, prompt, max_tokens=70).tokens
    history = [*prompt, *answer, *tokens("question", 30)]
    restored = b.generate(history)
    assert restored.cached == HIT + 64  # The last page ends with generated tokens.
    assert restored.matches(b.cold(history))
    assert b.mode() == "basic"


def test_other_weights_salts_and_keys_miss(site):
    prompt = new_prompt()
    compute(site.original, prompt)
    assert compute(site.other, prompt).cached == 0
    for fields in {"cache_salt": "a"}, {"cache_salt": "b"}, {"extra_key": "a"}:
        assert [compute(site.original, prompt, **fields).cached for _ in range(2)] == [0, HIT]


def test_a_batch_hits(site):
    prompts = [new_prompt(), new_prompt()]
    for expected in 0, HIT:
        fields = {"input_ids": prompts, "sampling_params": {"max_new_tokens": 1}}
        replies = json.loads(site.original.post("/generate", **fields))
        assert [each["meta_info"]["cached_tokens"] for each in replies] == [expected] * 2
        site.original.flush()


@pytest.mark.parametrize("field", ["lora_path", "routing_key", "session_params", "extra_key"])
def test_an_unusual_request_loads_and_saves_nothing(site, sglang_launcher, tmp_path, field):
    server, manager, prompt = site.original, site.manager, new_prompt()
    fields = {field: "|orbitkv-uncached|"}
    if field == "lora_path":
        folder = sglang_launcher.call("write_adapter", str(tmp_path / "adapter"), 1)
        server.post("/load_lora_adapter", lora_name="adapter", lora_path=folder)
        fields = {field: "adapter"}
    elif field == "session_params":
        fields = {field: {"id": json.loads(server.post("/open_session", capacity_of_str_len=9999))}}
    plain, before = compute(server, prompt), [manager.metric(SAVED), manager.metric(LOADED)]
    first = server.generate(prompt, max_tokens=70, **fields)
    assert first.cached == 0
    assert server.generate(prompt, **fields).cached == HIT  # SGLang's own cache still works.
    if field == "session_params":
        server.post("/close_session", session_id=fields[field]["id"])
    server.flush()
    assert [manager.metric(SAVED), manager.metric(LOADED)] == before
    again = compute(server, prompt)
    assert again.cached == HIT and again.matches(plain)


def test_embedding_overrides_load_and_save_nothing(site):
    server, query = site.original, [*tokens(1, 100), *[2] * 40, *tokens(2, 190)]
    request = {"model": "m", "query": query, "items": [[11]], "label_token_ids": [20, 21, 22]}
    overrides = {"embed_override_token_id": 2, "query_embed_overrides": [[0.5, -0.5] * 64] * 40}

    def score(**fields):
        scores = json.loads(server.post("/v1/score", **request, **fields))["scores"]
        server.flush()
        return scores

    saved, loaded = site.manager.metric(SAVED), site.manager.metric(LOADED)
    cold = score(**overrides)
    assert site.manager.metric(SAVED) == saved
    assert score() != cold
    assert (score(**overrides), site.manager.metric(LOADED)) == (cold, loaded)
    assert server.generate(query).cached == HIT


def from_disk(server, folder, _launcher):
    server.update(folder)


def without_a_flush(server, folder, _launcher):
    server.update(folder, flush_cache=False)


def from_tensors(server, folder, launcher):
    tensors = [launcher.call("serialize_weights", folder)]
    if not IS_OLD:
        server.post("/begin_weight_update")
    server.post("/update_weights_from_tensor", serialized_named_tensors=tensors)
    if not IS_OLD:
        server.post("/end_weight_update")


def from_ipc(server, folder, _launcher):
    server.post("/update_weights_from_ipc", zmq_handles={"folder": folder})


@pytest.mark.parametrize("update", [from_disk, without_a_flush, from_tensors, from_ipc])
def test_an_update_turns_it_off(site, sglang_launcher, kv, update):
    """A save is pending at the update, for which SGLang would refuse to flush."""
    server = start(sglang_launcher, kv, site.manager, env={"COPY_DELAY_S": "0.5"})
    stored, pending, later = new_prompt(), new_prompt(), new_prompt()
    compute(server, stored)
    server.generate(pending)
    update(server, site.folder, sglang_launcher)
    for prompt in [stored, later] if update is without_a_flush else [stored, later, pending]:
        reply = server.generate(prompt)
        assert reply.cached == 0 and reply.matches(site.other.cold(prompt))
    site.other.flush()
    assert_off(server, site.manager, "basic mode cannot tell what")


@pytest.mark.parametrize(
    "route",
    ["/release_memory_occupation", "/update_weight_version", "/hicache/storage-backend/clear"],
)
def test_other_calls_turn_it_off(sglang_launcher, kv, route):
    manager = kv.manager()
    server = start(sglang_launcher, kv, manager)
    server.post(route, new_version="2")
    if "release" in route:
        server.post("/resume_memory_occupation")
    assert_off(server, manager, "basic mode cannot tell what")


@pytest.mark.skipif(IS_OLD, reason="an old SGLang cannot flush while a request is queued")
@pytest.mark.parametrize("ranks", [1, 2])
def test_a_paused_update_cancels_a_pending_load(site, sglang_launcher, kv, ranks):
    manager, gate, prompt = kv.manager(), Gate(kv.directory / "gate"), new_prompt()
    options = {"tp_size": ranks, "disable_overlap_schedule": False}
    server = start(sglang_launcher, kv, manager, env=gate.env, **options)
    old, new = compute(server, prompt), site.other.cold(prompt)
    with ThreadPoolExecutor(1) as thread, gate.holding(server, prompt) as load:
        server.post("/pause_generation", mode="retract")
        update = thread.submit(server.update, site.folder)
        wait_for(lambda: server.mode() == "off", "the pause")
        load.release()
        update.result()
        server.post("/continue_generation")
        assert load.reply.result().matches(new)
    assert server.generate(prompt).matches(new) and not new.matches(old)


@contextlib.contextmanager
def running(server):
    """A request that takes at least 300 s, and is aborted at the end."""
    server.post("/slow_down", forward_sleep_time=0.2)
    sampling = {"max_new_tokens": 1500, "ignore_eos": True}
    fields = {"input_ids": new_prompt(), "sampling_params": sampling, "stream": True}
    with contextlib.closing(server.send("/generate", rid="long", **fields)) as connection:
        reply = connection.getresponse()
        assert reply.readline().startswith(b"data:")
        yield
        server.post("/slow_down", forward_sleep_time=None)
        server.post("/abort_request", rid="long")
        assert b'"abort"' in reply.read()


@pytest.mark.parametrize("call", ["in_place", "retract", "version"])
def test_no_call_waits_for_a_running_request(site, sglang_launcher, kv, call):
    server = start(sglang_launcher, kv, site.manager)
    with running(server):
        if call == "version":
            server.name("2")
        else:
            server.post("/pause_generation", mode=call)
        assert server.status("/server_info", method="GET") == 200
        server.post("/continue_generation")
        assert server.generate(new_prompt()).cached == 0


@pytest.mark.skipif(IS_OLD, reason="an old SGLang cannot flush while a request is queued")
@pytest.mark.parametrize("path", [recommended, host_cache])
def test_each_paused_update_flushes(site, sglang_launcher, kv, path):
    """SGLang looks a retracted request up again, even in off mode."""
    server, prompt = start(sglang_launcher, kv, site.manager, path), new_prompt()
    server.generate(prompt)
    for _ in range(2):
        with running(server):
            server.post("/pause_generation", mode="retract")
            server.update(site.folder)
            server.post("/continue_generation")
    assert server.generate(prompt).matches(site.other.cold(prompt))


def test_a_flush_waits_for_a_pending_save(site, sglang_launcher, kv):
    server = start(sglang_launcher, kv, site.manager, env={"COPY_DELAY_S": "0.5"})
    prompt = new_prompt()
    server.generate(prompt)
    server.post("/flush_cache")
    assert server.generate(prompt).loaded == HIT


@pytest.mark.parametrize(("ranks", "part"), [(1, "[:]"), (2, "[1, 1]")])
def test_an_unseen_write_turns_every_rank_off(sglang_launcher, kv, ranks, part):
    """A sample shows a dense one. A sparse one needs a flush."""
    manager, change = kv.manager(), UNSEEN_UPDATE.format(rank=ranks - 1, part=part)
    server = start(sglang_launcher, kv, manager, change=change, tp_size=ranks)
    assert_hits(server)
    server.post("/slow_down", forward_sleep_time=None)
    if ranks > 1:
        server.flush()
    wait_for(lambda: server.mode() == "off", "the next sample")
    assert_off(server, manager, "the weights have changed")


@pytest.mark.parametrize("kind", ["attention", "mla"])
def test_two_ranks_hit(sglang_launcher, kv, tmp_path, kind):
    options = {"tp_size": 2}
    if kind == "mla":
        options["model_path"] = make_mla(tmp_path)
    assert_hits(start(sglang_launcher, kv, kv.manager(), **options))


def test_a_drop_removes_the_pages(sglang_launcher, kv):
    manager, prompt = kv.manager(), new_prompt()
    server = start(sglang_launcher, kv, manager)
    compute(server, prompt)
    assert server.generate(prompt).cached == HIT
    assert manager.post(f"/cache/drop?model={tiny_model('qwen3')}")[0] == 200
    saved = manager.metric(SAVED)
    compute(server, prompt + new_prompt())  # It continues dropped pages.
    assert manager.metric(SAVED) == saved
    assert [compute(server, prompt).cached for _ in range(2)] == [0, HIT]


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"max_queued_requests": 9}, "the unknown setting max_queued_requests"),
        ({"load_format": "dummy"}, "the load format 'dummy'"),
        pytest.param({"pp_size": 2}, "the setting pp_size", marks=not_on_old_releases),
    ],
)
def test_it_refuses_a_setting(sglang_launcher, kv, options, cause):
    manager = kv.manager()
    server = start(sglang_launcher, kv, manager, host_cache, NEW_SETTING, **options)
    assert_off(server, manager, cause)


@not_on_old_releases
def test_it_refuses_hybrid_models_on_two_ranks(sglang_launcher, kv, tmp_path):
    manager = kv.manager()
    for path, options in (make_olmo3(tmp_path), {}), (tiny_model("nemotron_h"), MAMBA):
        server = start(sglang_launcher, kv, manager, model_path=path, tp_size=2, **options)
        assert_off(server, manager, "does not support the host pools")
        server.stop()


def test_it_refuses_a_running_server(sglang_launcher, kv):
    manager = kv.manager()
    flags = host_cache(manager)
    backend = {name: flags.pop(name) for name in list(flags) if "storage_backend" in name}
    server = start(sglang_launcher, kv, manager, lambda _: flags)
    backend["hicache_storage_backend_extra_config_json"] = backend.pop(
        "hicache_storage_backend_extra_config"
    )
    server.post("/hicache/storage-backend", method="PUT", **backend)
    assert_off(server, manager, "cannot be attached to a running server")


@pytest.mark.skipif(IS_OLD, reason="an old SGLang has no full mode")
def test_it_shares_nothing_with_full_mode(site, sglang_launcher, kv):
    full = Server(sglang_launcher, kv, recommended(site.manager), {"CHANGE_OF_SGLANG": NEWER})
    prompt = new_prompt()
    compute(full, prompt)
    assert compute(site.original, prompt).cached == 0
