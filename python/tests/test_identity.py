"""The parts of an engine's identity that need no engine."""

import hashlib

import pytest

import orbitkv
from orbitkv._identity import portable_config, rope_depends_on_length, weights_digest


def folder_with(path, files):
    for name, contents in files.items():
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_bytes(contents)
    return path


def test_weights_are_identified_by_contents_and_not_by_path(tmp_path):
    files = {"1.safetensors": b"one", "shards/2.safetensors": b"two"}
    variants = [
        files,
        {**files, "README.md": b"ignored"},
        {**files, "shards/2.safetensors": b"tw0"},
        {"1.safetensors": b"two", "shards/2.safetensors": b"one"},
        {**files, "adapter_config.json": b"{}"},
    ]
    digests = [weights_digest(folder_with(tmp_path / str(i), v)) for i, v in enumerate(variants)]
    assert digests[0] == digests[1]
    assert len(set(digests)) == 4


def test_a_hub_snapshot_equals_its_copy(tmp_path):
    blob = f"blobs/{hashlib.sha256(b'weights').hexdigest()}"
    folder_with(tmp_path, {blob: b"weights", "copy/model.bin": b"weights", "snapshot/notes": b""})
    (tmp_path / "snapshot/model.bin").symlink_to(f"../{blob}")
    assert weights_digest(tmp_path / "snapshot") == weights_digest(tmp_path / "copy")


def test_a_folder_without_weights_has_no_identity(tmp_path):
    with pytest.raises(orbitkv.Error, match="no weight files"):
        weights_digest(folder_with(tmp_path, {"adapter_config.json": b"{}"}))


def test_the_configuration_loses_its_paths():
    config = {"_name_or_path": "/a", "text": {"_name_or_path": "/b", "layers": 2}}
    assert portable_config(config) == {"text": {"layers": 2}}


@pytest.mark.parametrize(("kind", "depends"), [("longrope", True), ("llama3", False)])
def test_length_dependent_rotary_embeddings_are_recognized(kind, depends):
    assert rope_depends_on_length({"rope_parameters": {"rope_type": kind}}) == depends
