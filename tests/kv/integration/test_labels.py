"""The names of models and of their files, from an engine to `orbitkv status` and `doctor`."""

import json

import pytest
from kvharness import hashes, wait_for
from test_cli import run, warnings
from test_drop import namespaces

import orbitkv
from orbitkv._identity.label import Label, Package
from orbitkv._identity.model import model_digest

MODEL = 'org/"modèle"\\\x1b[2J'


def test_status_names_a_model_after_its_engine_has_stopped(kv):
    a, b = kv.cluster("a", "b")
    for manager, model in ((a, ""), (b, "an earlier name"), (b, MODEL), (b, "")):
        with manager.connect() as cache:
            assert cache.namespace("identity", 1024, model=model).save(hashes(1), bytes(1024)) == 1
        manager.wait_metric("orbitkv_engine_connections", 0)
    (row,) = json.loads(run(a, "status", "--json").stdout)["namespaces"]
    assert (row["model"], row["dram_bytes"], row["engines"]) == (MODEL, 2048, 0)
    (line,) = (line for line in run(a, "status").stdout.splitlines() if row["name"][:12] in line)
    assert line.endswith(MODEL.replace("\x1b", "\\x1b"))
    assert line.split()[-1] in run(b, "drop").stdout
    assert run(b, "drop", line.split()[0]).returncode == 0
    assert a.connect().namespace("identity", 1024).lookup(hashes(1)) == 0


def test_a_drop_by_model_takes_all_of_its_namespaces(manager):
    cache = manager.connect()
    models = [MODEL, MODEL, "other", ""]
    spaces = [cache.namespace(str(n), 8, model=model) for n, model in enumerate(models)]
    assert [blocks.save(hashes(1), bytes(8)) for blocks in spaces] == [1] * 4
    assert [run(manager, "drop", name).returncode for name in ("", MODEL)] == [1, 0]
    assert [blocks.lookup(hashes(1)) for blocks in spaces] == [0, 0, 1, 1]


def test_the_name_outlasts_a_drop_and_returns_after_a_restart(manager):
    blocks = manager.connect().namespace("identity", 8, model=MODEL)
    blocks.drop()
    assert blocks.save(hashes(1), bytes(8)) == 1
    assert [row["model"] for row in namespaces(manager)] == [MODEL]
    assert manager.stop() == 0
    manager.start()
    wait_for(lambda: blocks.save(hashes(1), bytes(8)), "the new connection")
    assert [row["model"] for row in namespaces(manager)] == [MODEL]


def test_a_label_has_limits_which_adapters_keep(manager):
    cache = manager.connect()
    for name, limit in (("model", 255), ("details", 2048)):
        with pytest.raises(orbitkv.InvalidArgumentError, match=f"'{name}' is longer than {limit}"):
            cache.namespace("identity", 8, **{name: "x" * (limit + 1)})
    label = Label("é" * 300 + "\0\udcffend", {f"{n}.bin": "digest" for n in range(1000)})
    with label.open(cache, "identity", 8):
        assert [row["model"] for row in namespaces(manager)] == ["é" * 125 + "?end"]


@pytest.mark.parametrize(
    ("model", "changes", "expected"),
    [
        ("copy", {"original.pth": "3"}, "differ in the weight files 'original.pth' (unused"),
        ("model", {"m-1-of-2.bin": "3"}, "differ in the weight files 'm-*-of-2.bin' (unused"),
        ("another model", {"m-1-of-2.bin": "3"}, None),
        ("model", {}, None),
    ],
)
def test_the_doctor_names_the_files_that_differ(kv, manager, tmp_path, model, changes, expected):
    files = {"m-1-of-2.bin": "1", "m-2-of-2.bin": "2", "head.bin": ""}
    for label, written in ((Label("model"), files), (Label(model), changes)):
        for name, text in written.items():
            (tmp_path / name).write_text(text)
        weights = model_digest(str(tmp_path), None, None, label=label)
        identity = json.dumps({"engine": "vllm", "weights": weights})
        kv.enter_context(label.open(manager.connect(), identity, 8))
    found = warnings(manager)
    if expected:
        assert expected in found["engines"]
    else:
        assert found["engines"] is None


@pytest.mark.parametrize(
    ("entry", "packages", "expected"),
    [
        ("libraries", [("transformers", "5.27.1", "a")], ": transformers ('5.19.0' and '5.27.1')"),
        (
            "libraries",
            [("transformers", "5.19.0", "b")],
            ": transformers (both '5.19.0', but with other files)",
        ),
        (
            "packages",
            [("transformers", "5.19.0", "a"), ("tuning:register", "2.0", "c")],
            "plug-ins or worker class: tuning:register (not used and '2.0')",
        ),
    ],
)
def test_the_doctor_names_the_packages_that_differ(kv, manager, entry, packages, expected):
    common = {"engine": "vllm", "weights": "equal", "libraries": "0" * 32}
    for own, changes in ([("transformers", "5.19.0", "a")], {}), (packages, {entry: "1" * 32}):
        label = Label("model", packages={Package(*each) for each in [("vllm", "1", "d"), *own]})
        kv.enter_context(label.open(manager.connect(), json.dumps(common | changes), 8))
    found = warnings(manager)["engines"]
    versions = expected.partition("(")[2].rstrip(")").split(" and ")
    assert expected.partition("(")[0] in found and "vllm (" not in found
    assert all(each in found for each in versions)


def test_the_connections_of_one_vllm_count_as_one_engine(manager):
    for engines, engine_id in enumerate(("4f1c-9a02", "77b0-e3d5", "77b0-e3d5"), 1):
        for role in ("scheduler", "worker-0-0", "worker-0-1"):
            manager.connect(instance=f"vllm-{engine_id}-{role}")
        (member,) = json.loads(run(manager, "status", "--json").stdout)["members"]
        assert member["engines"] == engines
