"""Two SGLang servers behind sglang-router match one without a cache. The tests run in order."""

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from engines import DEADLINE_S, TOOL, model, tiny_model, tokens
from kvharness import Deployment, Process, request, wait_for
from sglang_servers import PATHS, Client, Server
from sharing import FETCHED, LOADED, peers, standalone_in_place_of

from orbitkv import cli

pytestmark = pytest.mark.alone

PROMPTS = [tokens(number, 330) for number in range(24)]
COMMON = {"admin_api_key": "admin", "skip_tokenizer_init": False}


def start_router(kv, servers):
    router = Client()
    command = [TOOL, "in", "sglang", "python", "-m", "sglang_router.launch_router"]
    command += ["--host=127.0.0.1", f"--port={router.port}", "--prometheus-host=127.0.0.1"]
    command += [f"--prometheus-port={router.port + 1}", "--policy=round_robin", "--disable-retries"]
    command += ["--worker-urls", *(server.url for server in servers)]
    process = kv.own(Process(kv.directory / "router.log", command, {"no_proxy": "*"}))
    process.spawn()

    def has_both():
        workers = json.loads(request("127.0.0.1", router.port, "GET", "/workers")[1])["workers"]
        return [worker["is_healthy"] for worker in workers] == [True, True]

    process.wait_until(has_both, "the router", DEADLINE_S)
    return router


@pytest.fixture(scope="module", params=PATHS)
def site(request, sglang_launcher, tmp_path_factory):
    with Deployment(tmp_path_factory.mktemp("router")) as kv:
        common, managers = COMMON | {"tokenizer_path": model()}, list(peers(kv))
        flags = PATHS[request.param]
        servers = [Server(sglang_launcher, kv, common | flags(each)) for each in managers]
        plain = Server(sglang_launcher, kv, common | {"disable_radix_cache": True})
        site = SimpleNamespace(kv=kv, managers=managers, servers=servers, plain=plain)
        site.router, site.cold = start_router(kv, servers), list(map(plain.generate, PROMPTS))
        yield site


def flush(site):
    for server in site.servers:
        server.flush()


def burst(site, meanwhile=lambda: None):
    """Returns the tokens that each request loaded."""
    with ThreadPoolExecutor(len(PROMPTS)) as threads:
        pending = threads.map(site.router.generate, PROMPTS)
        meanwhile()
        replies = list(pending)
    assert all(reply.matches(cold) for reply, cold in zip(replies, site.cold, strict=True))
    flush(site)
    return [reply.loaded for reply in replies]


def compute_on_the_first(site):
    assert {site.servers[0].generate(prompt).cached for prompt in PROMPTS} == {0}
    flush(site)
    site.managers[0].sync()


def test_a_burst(site):
    compute_on_the_first(site)
    assert set(burst(site)) == {320}
    assert site.managers[1].metric(FETCHED) == site.managers[1].metric(LOADED) > 0


def test_aborts(site):
    """They reach requests that are queued, loading and decoding."""
    sampling = {"max_new_tokens": 1500, "ignore_eos": True}
    fields = {"sampling_params": sampling, "stream": True}
    with contextlib.ExitStack() as stack:
        connections = [site.router.send("/generate", input_ids=each, **fields) for each in PROMPTS]
        for connection in connections:
            stack.callback(connection.close)
        with connections[0].getresponse() as reply:
            assert reply.readline().startswith(b"data:")
            for server in site.servers:
                server.post("/abort_request", abort_all=True)
    burst(site)
    assert set(burst(site)) == {320}
    for manager in site.managers:
        manager.wait_metric("orbitkv_query_reserved_bytes", 0)


def test_the_doctor(site, capsys):
    def doctor(target):
        engines = [f"--engine={server.url}" for server in (site.servers[0], target)]
        manager = f"--manager=127.0.0.1:{site.managers[0].http_port}"
        code = cli.main(["doctor", "--json", "--prompt-tokens=330", manager, *engines])
        return code, json.loads(capsys.readouterr().out)

    code, report = doctor(site.servers[1])
    assert (code, report["hit_tokens"]) == (0, {"first": 0, "second": 320, "cold": 0})
    assert "own prefix cache" in doctor(site.servers[0])[1]["problem"]
    assert "have the HiCache backend" in doctor(site.plain)[1]["problem"]


@contextlib.contextmanager
def saving_to_a_frozen_manager(server, manager):
    """A request has just ended, and the save of its last pages is pending."""
    fields = {"sampling_params": {"max_new_tokens": 130, "ignore_eos": True}, "stream": True}
    connection = server.send("/generate", input_ids=PROMPTS[0], **fields)
    with contextlib.closing(connection), connection.getresponse() as reply:
        assert reply.readline().startswith(b"data:")
        manager.pause()
        try:
            reply.read()
            server.post("/server_info", method="GET")  # The scheduler has now dropped its batch.
            yield
        finally:
            manager.resume()


def test_a_weight_update(site, sglang_launcher):
    folder = sglang_launcher.call("write_model", tiny_model("qwen3"), str(site.kv.directory / "2"))
    first, second = site.servers
    second.flush()
    with saving_to_a_frozen_manager(first, site.managers[0]):
        for server in first, second, site.plain:
            server.post("/update_weights_from_disk", model_path=folder, weight_version="2")
    earlier, site.cold = site.cold, list(map(site.plain.generate, PROMPTS))
    assert not site.cold[0].matches(earlier[0])
    compute_on_the_first(site)
    assert set(burst(site)) == {320}


def test_a_killed_manager(site):
    manager = site.managers[1]
    before = manager.metric(LOADED)

    def kill():
        wait_for(lambda: manager.metric(LOADED) > before, "the first load")
        manager.kill()

    burst(site, kill)
    assert burst(site).count(0) >= len(PROMPTS) // 2
    standalone_in_place_of(site.kv, manager)
    for server in site.servers:
        for prompt in PROMPTS:
            server.generate(prompt)
    flush(site)
    assert set(burst(site)) == {320}
