"""Real servers start with the cache off on a release of SGLang that OrbitKV cannot serve."""

import json

import pytest
from engines import model, tiny_model, tokens
from kvrequests import Line, lines
from sglang_engines import MAMBA, make_olmo3
from sglang_servers import PATHS, Server
from sharing import SAVED

from orbitkv import cli

pytestmark = pytest.mark.alone

RELEASE = """import importlib.metadata, pkgutil
version = importlib.metadata.version
importlib.metadata.version = lambda name: "{}" if name == "sglang" else version(name)
def find(name):
    return pkgutil.resolve_name("sglang.srt." + name)
"""
NEWER = RELEASE.format("1.1.0")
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
}


def start(launcher, kv, flags, change, **options):
    options |= {"enable_metrics": True, "admin_api_key": "admin"}
    return Server(launcher, kv, flags | options, {"CHANGE_OF_SGLANG": change})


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
    assert server.modes() == {"full": 1, "off": 0}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("path", PATHS)
def test_the_server_starts_with_the_cache_off(sglang_launcher, kv, path, change):
    manager, (code, cause) = kv.manager(), CHANGES[change]
    server = start(sglang_launcher, kv, PATHS[path](manager), code, log_level="debug")
    assert_serves_without_a_cache(server, manager)
    assert "request log has failed" not in server.log()
    if (path, change) == ("hicache", "argument"):  # The other hooks still run.
        assert lines(server.log())[0] == Line(330, "unsafe_engine")
    server.post("/update_weights_from_disk", model_path=tiny_model("qwen3"), weight_version="2")
    (warning,) = (line for line in server.log().splitlines() if "is in off mode" in line)
    assert cause in warning
    assert server.modes() == {"full": 0, "off": 1}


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
    manager, with_tokenizer = (
        kv.manager(),
        {"tokenizer_path": model(), "skip_tokenizer_init": False},
    )
    server = start(
        sglang_launcher, kv, PATHS[path](manager), CHANGES["import"][0], **with_tokenizer
    )
    arguments = ["--prompt-tokens=130", *[f"--engine={server.url}"] * 2]
    assert cli.main(["doctor", "--json", *arguments]) == 1
    report = json.loads(capsys.readouterr().out)
    assert report["modes"] == {server.url: "off"}
    assert report["problem"].startswith("OrbitKV is off in")
