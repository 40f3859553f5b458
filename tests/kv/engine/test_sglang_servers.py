"""For each path, two SGLang servers with their own managers. CI runs this file."""

import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from engines import SUPPORT, model, tiny_model, tokens
from fakegpu import Driver, build_driver
from kvharness import Deployment
from kvrequests import Line, line_of, logged
from sglang_engines import BASIC
from sglang_servers import ADMIN, LORA, PATHS, TOKEN_BYTES, Server, run_script
from sharing import FETCHED, LOADED, SAVED, peers, saving

from orbitkv import cli


@pytest.fixture(scope="module", params=PATHS)
def site(request, sglang_launcher, tmp_path_factory):
    with Deployment(tmp_path_factory.mktemp("servers")) as kv:

        def adapter(folder, seed, **options):
            return sglang_launcher.call(
                "write_adapter", str(kv.directory / folder), seed, **options
            )

        managers, servers, parent_log = peers(kv), [], kv.directory / "parents"
        for seed, manager in enumerate(managers):
            # Both have this name and path, but with other contents.
            startup = {"lora_paths": f"startup={adapter('startup', seed)}"}
            options = PATHS[request.param](manager) | LORA | startup
            options["log_level"] = "debug" if servers else "info"
            env = {} if servers else {"PARENT_LOG": str(parent_log)}
            servers.append(Server(sglang_launcher, kv, options, env))
        a, b = servers
        yield SimpleNamespace(managers=managers, a=a, b=b, adapter=adapter, parent_log=parent_log)


def publish(site):
    site.a.flush()
    site.managers[0].sync()


def test_a_conversation_is_restored_through_a_peer(site):
    history = tokens("peer", 700)
    site.b.generate(tokens("shifts the slots", 200))
    # The second load continues a prefix that the server has by then.
    for length, loaded in (330, 320), (700, 320):
        cold = site.a.generate(history[:length])
        publish(site)
        before = {name: site.managers[1].metric(name) for name in (FETCHED, LOADED)}
        restored = site.b.generate(history[:length], rid=f"turn-{length}")
        assert restored.loaded == loaded
        own_hit = restored.cached - loaded
        assert line_of(site.b, f"turn-{length}") == Line(length, "complete", own_hit, remote=loaded)
        assert restored.matches(cold)
        for name, nbytes in before.items():
            assert site.managers[1].metric(name) - nbytes == loaded * TOKEN_BYTES, name
    assert restored.matches(site.b.cold(history))


def test_each_request_has_one_debug_line(site):
    history = tokens("logged", 330)
    site.b.generate(history[:200], rid="new\n\x1b[2J")
    assert line_of(site.b, "new%0A%1B%5B2J") == Line(200, "not_cached")
    site.b.generate(history[:200], rid="own")
    assert line_of(site.b, "own") == Line(200, "complete", engine_hit=192)
    site.b.generate(history[:10], rid="short")
    assert line_of(site.b, "short") == Line(10, "short_prompt")
    site.b.flush()
    site.b.generate(history, rid="longer")
    assert line_of(site.b, "longer") == Line(330, "not_cached", ram=192)
    site.a.generate(history[:10])
    assert logged(site.a.log()) == []


def test_each_saved_page_names_the_one_before_it(site):
    """A wrong parent changes no reply, but eviction would then break prefixes."""
    history = tokens("parents", 460)
    site.a.flush()
    site.parent_log.write_text("")
    site.a.generate(history[:200])
    assert site.a.generate(history[:330]).cached == 192
    site.a.flush()
    assert site.a.generate(history).loaded == 320
    site.a.flush()
    links = dict.fromkeys(site.parent_log.read_text().split())
    parents, keys = zip(*(link.split(",") for link in links), strict=True)
    assert len(keys) == 7
    assert parents == ("", *keys[:-1])


def test_a_queue_longer_than_the_buffer_keeps_its_hits(site):
    prompts = [tokens(f"queued {number}", 260) for number in range(30)]
    cold = [site.a.generate(prompt) for prompt in prompts]
    publish(site)
    with ThreadPoolExecutor(30) as threads:
        replies = list(threads.map(lambda n: site.b.generate(prompts[n], rid=f"q{n}"), range(30)))
    assert {line_of(site.b, f"q{n}") for n in range(30)} == {Line(260, "complete", remote=256)}
    assert [reply.loaded for reply in replies] == [256] * 30
    assert all(reply.matches(right) for reply, right in zip(replies, cold, strict=True))


@pytest.mark.parametrize(
    ("name", "seed", "alpha", "loaded"),
    [("equal", 5, 8, 192), ("other_weights", 6, 8, 0), ("other_scale", 5, 16, 0)],
)
def test_adapters_are_keyed_by_their_contents(site, name, seed, alpha, loaded):
    paths = site.adapter(f"{name}-a", 5), site.adapter(f"{name}-b", seed, alpha=alpha)
    for server, path in zip((site.a, site.b), paths, strict=True):
        server.post("/load_lora_adapter", lora_name=name, lora_path=path)
    site.adapter(f"{name}-a", 7)  # The server must keep what it has loaded.
    prompt = tokens(name, 200)
    assert not site.a.generate(prompt, lora_path=name).matches(site.a.generate(prompt))
    publish(site)
    reply = site.b.generate(prompt, lora_path=name)
    assert reply.loaded == loaded
    assert reply.matches(site.b.cold(prompt, lora_path=name))


def test_a_startup_adapter_is_keyed_by_its_contents(site):
    prompt = tokens("startup", 200)
    cold = site.a.generate(prompt, lora_path="startup")
    publish(site)
    assert site.b.generate(prompt, lora_path="startup").cached == 0
    site.b.post("/unload_lora_adapter", lora_name="startup")
    site.b.post("/load_lora_adapter", lora_name="startup", lora_path=site.adapter("copy", 0))
    restored = site.b.generate(prompt, lora_path="startup")
    assert restored.loaded == 192
    assert restored.matches(cold)


def test_the_recommended_flags_cause_no_warning(site):
    assert "OrbitKV pages have the identity" in site.a.log()
    assert "OrbitKV loses hits" not in site.a.log()


def test_status_counts_a_rank_once(site, capsys):
    site.a.generate(tokens("status", 100))
    publish(site)
    manager = site.managers[0]
    assert manager.metric("orbitkv_engine_connections") == 2
    assert (
        cli.main(["status", "--json", "--local", f"--manager=127.0.0.1:{manager.http_port}"]) == 0
    )
    status = json.loads(capsys.readouterr().out)
    assert [row["engines"] for row in status["members"] if "engines" in row] == [1]
    assert [row["engines"] for row in status["namespaces"]] == [1]


def test_the_token_hit_rate_counts_misses(site):
    manager, history = site.managers[0], tokens("hit rate", 460)
    names = "orbitkv_prompt_wanted_tokens_total", "orbitkv_prompt_usable_tokens_total"
    for length, wanted, usable in (330, 320, 0), (460, 448, 320):
        site.a.flush()
        before = [manager.metric(name) for name in names]
        served = manager.metric("orbitkv_prompt_tokens_total", source="orbitkv")
        assert site.a.generate(history[:length]).loaded == usable
        manager.wait_metric("orbitkv_prompt_tokens_total", served + usable, source="orbitkv")
        for name, earlier, added in zip(names, before, (wanted, usable), strict=True):
            manager.wait_metric(name, earlier + added)


def test_a_queued_miss_is_counted_once(site):
    manager, name = site.managers[0], "orbitkv_prompt_wanted_tokens_total"
    before = manager.metric(name)
    with ThreadPoolExecutor(30) as threads:
        list(threads.map(site.a.generate, [tokens(f"missed {n}", 260) for n in range(30)]))
    manager.wait_metric(name, before + 30 * 256)


def test_an_evicted_prefix_is_saved_again_but_a_dropped_one_is_not(site):
    manager, prompt = site.managers[0], tokens("lost", 330)
    publish(site)
    with saving(manager, 320 * TOKEN_BYTES):
        cold = site.a.generate(prompt)
    assert manager.post("/cache/memory/cleanup")[0] == 200
    demand = manager.metric("orbitkv_demand_blocks_total", outcome="evicted")
    absent = manager.metric("orbitkv_demand_blocks_total", outcome="new")
    with saving(manager, 320 * TOKEN_BYTES):
        site.a.generate(prompt)
    # The request has hit in SGLang, so the check for lost pages is no miss.
    assert manager.metric("orbitkv_demand_blocks_total", outcome="evicted") == demand
    assert manager.metric("orbitkv_demand_blocks_total", outcome="new") == absent
    restored = site.b.generate(prompt)
    assert restored.loaded == 320
    assert restored.matches(cold)

    assert manager.post("/cache/drop?namespace=all")[0] == 200
    # Only b has loaded the prefix, so nothing that it computes from it is saved.
    for server, own, saved in zip((site.a, site.b), site.managers, (64, 0), strict=True):
        before = own.metric(SAVED)
        assert server.generate(prompt + tokens(own.name, 64)).cached == 320
        server.flush()
        assert own.metric(SAVED) - before == saved * TOKEN_BYTES


def test_basic_mode_hits_until_an_update(sglang_launcher, kv):
    """test_sglang_basic.py has the other cases."""
    options, prompt = PATHS["hicache"](kv.manager()) | ADMIN, tokens("basic", 330)
    server = Server(sglang_launcher, kv, options, {"CHANGE_OF_SGLANG": BASIC})
    cold = server.generate(prompt)
    server.flush()
    restored = server.generate(prompt)
    assert restored.loaded == 320 and restored.matches(cold)
    assert "OrbitKV is in basic mode" in server.log()
    server.update(tiny_model("qwen3"))
    assert server.generate(prompt).cached == 0


def test_the_linker_on_device_pools_and_the_fake_gpu(sglang_launcher, kv, tmp_path):
    driver = Driver(build_driver(tmp_path), tmp_path / "gpu", "host-access")
    manager = kv.manager(env=driver.env)
    arguments = SUPPORT / "sglang_linker_checks.py", model(), manager.socket, tmp_path
    output = run_script(sglang_launcher, tmp_path / "checks.log", *arguments, env=driver.env)
    assert output.endswith("passed\n"), output[-6000:]
