"""Real servers start in basic or off mode on a release of SGLang that full mode cannot serve."""

import json

import pytest
from engines import model, tiny_model, tokens
from kvharness import wait_for
from sglang_engines import BASIC, MAMBA, NEWER, RELEASE, make_olmo3
from sglang_servers import PATHS, Server
from sharing import SAVED

from orbitkv import cli

pytestmark = pytest.mark.alone

TREE = "find('mem_cache.unified_radix_cache:UnifiedRadixCache')"
ABSTRACT = """import abc
linker = 'unified_cache.unified_cache_linker:UnifiedCacheLinker'
for base in 'hicache_storage:HiCacheStorage', linker:
    find('mem_cache.' + base).new_method = abc.abstractmethod(lambda self: None)
    abc.update_abstractmethods(find('mem_cache.' + base))"""
ARGUMENT = """scheduler = find('managers.scheduler:Scheduler')
scheduler.record_weight_version_change = lambda self, new_version, role=None: None"""
START = """kind = type(find('runtime_context').get_context())
leaf = kind.config_leaf
kind.config_leaf = lambda self, name: leaf(self, name.replace('decrypted_draft', 'renamed'))"""
HOOK = """scheduler = find('managers.scheduler:Scheduler')
del scheduler.record_weight_version_change
make = scheduler.init_request_dispatcher
def make_with_method(self):
    self.record_weight_version_change = lambda new_version: None
    make(self)
scheduler.init_request_dispatcher = make_with_method"""
# How SGLang differs, and what the warning names. SGLang's own modules have done their imports.
CHANGES = {
    "older": (RELEASE.format("0.5.23"), "but this is SGLang 0.5.23"),
    "import": (NEWER + "del find('session.streaming_session').is_virtual_node", "is_virtual_node"),
    "method": (NEWER + f"del {TREE}.request_buffer_backup", "request_buffer_backup"),
    "abstract": (NEWER + ABSTRACT, "SGLang requires new_method"),
    "argument": (NEWER + ARGUMENT, "record_weight_version_change"),
    "call": (
        NEWER + f"{TREE}.request_buffer_backup = lambda self, node, pool: None",
        "request_buffer_backup(node)",
    ),
    "start": (NEWER + START, "renamed_config_file"),
    "ranks": (
        NEWER + "del find('distributed.communication_op').control_request_all_gather_object",
        "control_request_all_gather_object",
    ),
    "hook": (NEWER + HOOK, "record_weight_version_change"),
}
OFF = [("hicache", "abstract"), *(("linker", each) for each in CHANGES)]


def start(launcher, kv, flags, change, **options):
    options |= {"enable_metrics": True, "admin_api_key": "admin"}
    return Server(launcher, kv, flags | options, {"CHANGE_OF_SGLANG": change})


def with_tokenizer():
    return {"tokenizer_path": model(), "skip_tokenizer_init": False}


def assert_serves_without_a_cache(server, manager):
    prompt = tokens("off", 330)
    cold = server.generate(prompt)
    assert server.generate(prompt).cached >= 256
    server.flush()
    again = server.generate(prompt)
    assert again.cached == 0 and again.matches(cold)
    server.flush()
    assert manager.metric(SAVED) == 0


@pytest.mark.parametrize("path", PATHS)
def test_a_newer_release_with_every_name_keeps_the_cache(sglang_launcher, kv, path):
    server, prompt = start(sglang_launcher, kv, PATHS[path](kv.manager()), NEWER), tokens(1, 330)
    server.generate(prompt)
    server.flush()
    assert server.generate(prompt).loaded == 320
    assert server.mode() == "full"


@pytest.mark.parametrize(("path", "change"), OFF)
def test_the_server_starts_with_the_cache_off(sglang_launcher, kv, path, change):
    manager, (code, cause) = kv.manager(), CHANGES[change]
    server = start(sglang_launcher, kv, PATHS[path](manager), code, log_level="debug")
    assert_serves_without_a_cache(server, manager)
    assert "request log has failed" not in server.log()
    server.post("/update_weights_from_disk", model_path=tiny_model("qwen3"), weight_version="2")
    (warning,) = (line for line in server.log().splitlines() if "is in off mode" in line)
    assert cause in warning
    assert server.mode() == "off"


@pytest.mark.parametrize("change", [each for each in CHANGES if ("hicache", each) not in OFF])
def test_the_backend_falls_back_to_basic_mode(sglang_launcher, kv, change):
    (code, cause), prompt = CHANGES[change], tokens(1, 330)
    server = start(sglang_launcher, kv, PATHS["hicache"](kv.manager()), code, log_level="debug")
    cold = server.generate(prompt)
    server.flush()
    restored = server.generate(prompt)
    assert restored.loaded == 320 and restored.matches(cold)
    (warning,) = (line for line in server.log().splitlines() if "is in basic mode" in line)
    assert cause in warning
    assert server.mode() == "basic"
    server.post("/update_weights_from_disk", model_path=tiny_model("qwen3"), weight_version="2")
    assert server.mode() == "off"


@pytest.mark.parametrize("path", PATHS)
def test_hybrid_models_on_two_ranks_start_too(sglang_launcher, kv, tmp_path, path):
    manager = kv.manager()
    for kind in (
        {"model_path": make_olmo3(tmp_path)},
        {"model_path": tiny_model("nemotron_h"), **MAMBA},
    ):
        code = CHANGES["start"][0]
        server = start(sglang_launcher, kv, PATHS[path](manager), code, tp_size=2, **kind)
        assert_serves_without_a_cache(server, manager)
        server.stop()


@pytest.mark.parametrize("change", ["import", "method", "ranks"])
@pytest.mark.parametrize("path", PATHS)
def test_an_option_makes_the_start_fail(sglang_launcher, kv, path, change):
    flags = PATHS[path](kv.manager(), **{"orbitkv.require_full_mode": True})
    with pytest.raises(AssertionError, match=r"orbitkv\.require_full_mode is set"):
        start(sglang_launcher, kv, flags, CHANGES[change][0])


@pytest.mark.parametrize("path", PATHS)
def test_a_mistake_in_the_options_still_fails(sglang_launcher, kv, path):
    flags = PATHS[path](kv.manager(), **{"orbitkv.timeout": 1})
    with pytest.raises(AssertionError, match=r"unknown option 'orbitkv\.timeout'"):
        start(sglang_launcher, kv, flags, CHANGES["import"][0])


@pytest.mark.parametrize("path", PATHS)
def test_the_doctor_fails(sglang_launcher, kv, path, capsys):
    server = start(
        sglang_launcher, kv, PATHS[path](kv.manager()), CHANGES["abstract"][0], **with_tokenizer()
    )
    for engines in 1, 2:
        arguments = ["--prompt-tokens=130", *[f"--engine={server.url}"] * engines]
        assert cli.main(["doctor", "--json", *arguments]) == 1
        report = json.loads(capsys.readouterr().out)
        assert report["modes"] == {server.url: "off"}
        assert report["problem"].startswith("OrbitKV is off in")


@pytest.mark.parametrize(
    ("path", "change", "mode"),
    [("hicache", "", "full"), ("linker", "", "full"), ("hicache", BASIC, "basic")],
    ids=["hicache", "linker", "basic"],
)
def test_the_doctor_reports_one_server(sglang_launcher, kv, path, change, mode, capsys):
    manager = kv.manager()
    server = start(sglang_launcher, kv, PATHS[path](manager), change, **with_tokenizer())

    def doctor():
        code = cli.main(["doctor", "--json", f"--engine={server.url}"])
        report = json.loads(capsys.readouterr().out)
        return code, report["modes"], report["connected"], report["problem"]

    assert doctor() == (0, {server.url: mode}, True, None)
    manager.stop()
    wait_for(lambda: "orbitkv_connected 0.0" in server.metrics(), "the loss of the manager")
    code, _, is_connected, problem = doctor()
    assert (code, is_connected) == (1, False) and "without a manager" in problem


def test_the_doctor_asks_for_sglangs_metrics(sglang_launcher, kv, capsys):
    server = Server(sglang_launcher, kv, PATHS["hicache"](kv.manager()) | with_tokenizer())
    assert cli.main(["doctor", f"--engine={server.url}"]) == 1
    assert "SGLang also needs --enable-metrics" in capsys.readouterr().out
