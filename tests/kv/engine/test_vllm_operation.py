"""What an operator sees of the cache in vLLM: resets, an absent manager, and the plug-in."""

import subprocess

import pytest
import tomllib
from engines import DEADLINE_S, TOOL, private_network, tiny_model
from forked import applying, asking
from kvharness import ROOT

NEVER = {"extra": {"orbitkv.drop_on_reset": False}}


@pytest.mark.parametrize(
    ("before", "options", "hit"),
    [
        pytest.param(None, {}, 0, marks=pytest.mark.ci),
        (None, {"adapter": "tier"}, 0),
        (None, {"adapter": "multi"}, 0),
        (None, NEVER, 288),
        (None, {"adapter": "tier", **NEVER}, 288),
        ("pause", {}, 288),
        pytest.param("sleep_and_wake", {}, 288, marks=pytest.mark.ci),
        ("sleep_and_wake", {"adapter": "tier"}, 288),
        ("reload", {}, 288),
        ("load_adapter", {"enable_lora": True}, 288),
    ],
)
def test_an_external_reset_drops_unless_a_trainer_makes_it(in_turn, tmp_path, before, options, hit):
    engine = applying("operation_cases:external_reset", before=before, folder=str(tmp_path))
    assert in_turn("dense", engine, **options) == [[{"reset": True, "hits": [288, hit, 288]}]]


def test_the_tier_refuses_to_drop_at_every_reset(in_turn):
    with pytest.raises(AssertionError, match="drop_on_reset only as false"):
        in_turn("dense", asking(), adapter="tier", extra={"orbitkv.drop_on_reset": True})


def test_an_external_reset_fails_without_a_manager(in_turn, tmp_path):
    engine = applying("operation_cases:reset_without_a_manager")
    extra = {"orbitkv.bootstrap_socket": str(tmp_path / "absent.sock")}
    assert in_turn("dense", engine, extra=extra) == [[[False, True]]]


@pytest.mark.parametrize(
    "options",
    [pytest.param({}, marks=pytest.mark.ci), {"before_start": "later_release:knowing_only_0_35"}],
    ids=["full", "basic"],
)
def test_an_engine_shows_whether_it_has_a_manager(call, in_turn, tmp_path, options):
    socket = str(tmp_path / "late.sock")
    engine = applying("operation_cases:late_manager", socket=socket)
    extra = {"orbitkv.bootstrap_socket": socket}
    assert in_turn("dense", engine, extra=extra, disable_log_stats=False, **options) == [
        [[0, 1, 0]]
    ]
    at_start, _ = call.log.split("The engine has started")
    assert "OrbitKV caches nothing until it can reach a manager" in at_start and socket in at_start
    assert "OrbitKV has lost its manager" in call.log
    assert all("OrbitKV" in line for line in call.log.splitlines() if socket in line)


PLUGIN_CHECK = """import sys, vllm
from vllm.config import KVTransferConfig
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
vllm.EngineArgs(sys.argv[1]).create_engine_config()
assert "orbitkv._vllm_plugin" in sys.modules and "orbitkv.vllm" not in sys.modules
ours = KVTransferConfig(kv_connector="OrbitKVConnector", kv_role="kv_both")
config = vllm.EngineArgs(sys.argv[1], kv_transfer_config=ours).create_engine_config()
assert not config.model_config.multimodal_config.enable_mm_embeds
print(KVConnectorFactory.get_connector_class(ours).__module__)"""


def test_the_installed_package_lets_vllm_find_the_connector_by_its_name(tmp_path, monkeypatch):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    target = project["entry-points"]["vllm.general_plugins"]["orbitkv"]
    (info := tmp_path / "orbitkv-0.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: orbitkv\nVersion: 0\n")
    (info / "entry_points.txt").write_text(f"[vllm.general_plugins]\norbitkv = {target}\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    command = [TOOL, "run", "-c", PLUGIN_CHECK, tiny_model("llava")]
    with private_network():
        output = subprocess.check_output(command, text=True, timeout=DEADLINE_S)
    assert output.splitlines()[-1] == "orbitkv.vllm._connector"
