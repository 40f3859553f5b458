"""The parts of an engine's identity that need no engine."""

import dataclasses
import enum
import fcntl
import hashlib
import logging
import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from kvharness import wait_for

import orbitkv
from orbitkv._identity import file_digests
from orbitkv._identity.checkpoints import other_checkpoint
from orbitkv._identity.file_changes import hold_folder
from orbitkv._identity.file_digests import file_digest
from orbitkv._identity.model import (
    Settings,
    fields_of,
    identify_weights,
    model_digest,
    portable,
    portable_config,
    rope_depends_on_length,
    weights_digest,
)
from orbitkv._identity.named_files import NamedFiles

LARGE = 8 << 20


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


def test_only_changed_settings_that_matter_enter_an_identity():
    config = dataclasses.make_dataclass(
        "Config",
        [(name, int, 0) for name in ("port", "dtype", "layout", "state")]
        + [("new", list, dataclasses.field(default_factory=list))],
    )
    settings = Settings(irrelevant="port", covered="dtype", always="layout", mamba="state")
    changed = config(1, 1, 1, 1, [1])
    assert settings.changed(fields_of(config()), ["mamba"]) == {}
    assert list(settings.changed(fields_of(changed))) == ["layout", "new"]
    assert list(settings.changed(fields_of(changed), ["mamba"])) == ["layout", "state", "new"]


def entry_for(name, value, **files):
    settings = Settings(paths="scales experts", always="experts scales serde")
    return settings.changed([(name, value, None)], files=NamedFiles(**files))[name]


@pytest.mark.parametrize(
    ("name", "value_for"),
    [
        ("scales", str),
        ("experts", lambda path: path.parent),
        ("serde", lambda path: {"kwargs": [{"key_path": str(path)}]}),
        ("not_classified", Path),
    ],
    ids=["file", "folder", "nested", "new_setting"],
)
def test_a_setting_that_names_a_file_enters_by_its_contents(tmp_path, name, value_for):
    folder_with(tmp_path, {"a/file": b"1", "copy/file": b"1", "copy/.cache/lock": b""})
    first = entry_for(name, value_for(tmp_path / "a/file"))
    assert entry_for(name, value_for(tmp_path / "copy/file")) == first
    (tmp_path / "a/file").write_bytes(b"2")
    assert entry_for(name, value_for(tmp_path / "a/file")) != first


def test_a_named_file_that_changed_or_left_during_the_start_matches_nothing(tmp_path, caplog):
    path = folder_with(tmp_path, {"file": b"1"}) / "file"
    written_ns = path.stat().st_ctime_ns
    assert entry_for("scales", path, read_after_ns=written_ns + 1) == entry_for("scales", path)
    assert len({entry_for("scales", path, read_after_ns=written_ns) for _ in "12"}) == 2
    assert "has changed since the engine began to start" in caplog.text
    path.unlink()
    assert len({entry_for("scales", path) for _ in "12"}) == 2
    assert f"{str(path)!r}, which is not a local file" in caplog.text


def test_a_named_folder_is_read_through_its_links(tmp_path):
    folder_with(tmp_path, {"named/notes": b"", "elsewhere/file": b"1"})
    (tmp_path / "named/shards").symlink_to("../elsewhere")
    (tmp_path / "elsewhere/loop").symlink_to("../named")
    first = entry_for("experts", tmp_path / "named")
    assert entry_for("experts", tmp_path / "named") == first
    (tmp_path / "elsewhere/file").write_bytes(b"2")
    assert entry_for("experts", tmp_path / "named") != first


def test_a_fingerprint_separates_weights_but_never_joins_them(caplog):
    def unknown():
        raise orbitkv.Error("they are in a bucket")

    assert identify_weights("m", None, unknown, lambda: "old") == "old"
    pairs = [(name, contents) for name in (None, "a", "b") for contents in ("old", "new")]
    assert len({identify_weights("m", name, contents.strip) for name, contents in pairs}) == 6
    assert not caplog.text
    assert len({identify_weights("m", "a", unknown) for _ in "12"}) == 2
    assert "keeps its blocks to itself: they are in a bucket" in caplog.text


@pytest.mark.parametrize("text", ["fp8", ".", "", pytest.param("x" * 5000, id="long")])
def test_a_setting_that_names_no_file_keeps_its_released_entry(text):
    assert entry_for("serde", text) == hashlib.sha256(f'"{text}"'.encode()).hexdigest()[:32]


def test_a_setting_has_the_same_form_in_every_process():
    kind = enum.Enum("Kind", "ONE")
    assert portable({1: (kind.ONE, int)}) == {"1": ["ONE", "builtins.int"]}
    assert portable({0, 8}) == portable({8, 0})  # These collide, so their order differs.


@pytest.fixture
def entries(tmp_path, monkeypatch):
    """The folder of kept digests. The clock is ahead, so that new files count as settled."""
    now_ns = time.time_ns
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(time, "time_ns", lambda: now_ns() + 10**10)
    return tmp_path / "cache/orbitkv/digests"


def large_file(path, byte=b"a"):
    """Returns its digest."""
    path.write_bytes(byte * LARGE)
    return hashlib.sha256(byte * LARGE).hexdigest()


def bytes_read():
    return int(Path("/proc/self/io").read_text().split()[1])


def is_read(path, expected):
    before = bytes_read()
    assert file_digest(path) == expected
    return bytes_read() - before >= LARGE


def test_a_file_is_read_once_and_again_after_a_write_that_hides_its_time(tmp_path, entries):
    path = tmp_path / "model.pth"
    expected = large_file(path)
    assert [is_read(path, expected) for _ in range(2)] == [True, False]
    old = path.stat()
    while path.stat().st_ctime_ns == old.st_ctime_ns:
        expected = large_file(path, b"b")
    os.utime(path, ns=(old.st_atime_ns, old.st_mtime_ns))
    assert [is_read(path, expected) for _ in range(2)] == [True, False]


@pytest.mark.parametrize(("store", "read"), [("blobs/bb", False), ("elsewhere/bb", True)])
def test_a_blob_that_links_to_the_hubs_shared_store_is_not_read(tmp_path, entries, store, read):
    stored, link = tmp_path / store / ("b" * 64), tmp_path / "repo/snapshots/c/model.bin"
    for folder in (stored.parent, link.parent, tmp_path / "repo/blobs"):
        folder.mkdir(parents=True)
    expected = large_file(stored)
    (tmp_path / "repo/blobs" / expected).symlink_to(f"../../{store}/{stored.name}")
    link.symlink_to(f"../../blobs/{expected}")
    assert is_read(link, expected) == read
    assert file_digest(stored) == expected


@pytest.mark.parametrize("holder", ["dies", "hangs"])
def test_engines_that_start_together_read_a_file_once(
    tmp_path, entries, monkeypatch, caplog, holder
):
    caplog.set_level(logging.INFO)
    path = tmp_path / "model.pth"
    expected = large_file(path)
    file_digest(path)
    assert f"0 of 8 MiB of weights, and is reading {str(path)!r}" in caplog.text
    (entry,) = entries.iterdir()
    with ThreadPoolExecutor(3) as pool, entry.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if holder == "hangs":
            assert is_read(path, expected)
            return
        monkeypatch.setattr(file_digests, "_MIN_BYTES_PER_S", 1)
        before, digests = bytes_read(), pool.map(file_digest, [path] * 3)
        wait_for(lambda: caplog.text.count("waiting for another process") >= 3, "the waiters")
        lock.close()
        assert list(digests) == [expected] * 3
    assert (bytes_read() - before) // LARGE == 1


def test_unused_weight_files_are_logged_and_stay_in_the_identity(tmp_path, caplog):
    caplog.set_level(logging.INFO)
    index = b'{"weight_map": {"a": "a.safetensors"}}'
    folder_with(tmp_path, {"a.safetensors": b"1", "model.safetensors.index.json": index})
    lean = model_digest(str(tmp_path), None, None)
    folder_with(tmp_path, {"original/b.pth": b"2"})
    assert model_digest(str(tmp_path), None, None, originals=False) == lean
    assert not caplog.text
    folder_with(tmp_path, {"old-1-of-2.safetensors": b"3", "old-2-of-2.safetensors": b"4"})
    assert model_digest(str(tmp_path), None, None) != lean
    assert "checkpoint: 'old-*-of-2.safetensors', 'original/b.pth'." in caplog.text


def test_the_digest_of_a_file_that_was_just_written_is_not_kept(tmp_path, entries, monkeypatch):
    path = tmp_path / "model.pth"
    expected = large_file(path)
    monkeypatch.setattr(time, "time_ns", lambda: path.stat().st_ctime_ns + 10**9)
    assert [is_read(path, expected) for _ in range(2)] == [True, True]


@pytest.mark.parametrize("fault", ["damaged", "shared", "not a folder"])
def test_a_bad_cache_of_digests_is_not_used(tmp_path, entries, fault):
    path = tmp_path / "model.pth"
    expected = large_file(path)
    file_digest(path)
    (entry,) = entries.iterdir()
    if fault == "damaged":
        entry.write_bytes(b"\xff" * 64)
    elif fault == "shared":
        entry.write_text("0" * 64)
        entries.chmod(0o777)
    else:
        entry.unlink()
        entries.rmdir()
        entries.touch()
    assert is_read(path, expected)


def test_the_cache_of_digests_has_a_limit(tmp_path, entries, monkeypatch):
    monkeypatch.setattr(file_digests, "_MAX_ENTRIES", 4)
    for index in range(7):
        expected = large_file(tmp_path / str(index))
        file_digest(tmp_path / str(index))
        assert len(list(entries.iterdir())) <= 4
    assert not is_read(tmp_path / "6", expected)


def now_ns(tmp_path):
    """A time after every change so far, and not after any later one, by the file system's clock."""
    clock = tmp_path.parent / f"{tmp_path.name}.clock"

    def touch():
        clock.touch()
        return clock.stat().st_ctime_ns

    before = touch()
    wait_for(lambda: touch() > before, "the clock to advance")
    return touch()


def relink(link, target):
    link.unlink()
    link.symlink_to(target)


def swap(first, second):
    first.rename(first.with_name("old"))
    second.rename(first)


ROLLOUTS = {
    "link": lambda top: relink(top / "current", "v2"),
    "link_and_back": lambda top: [relink(top / "current", name) for name in ("v2", "v1")],
    "folder": lambda top: swap(top / "v1/model", top / "v2/model"),
    "parent_folder": lambda top: swap(top / "v1", top / "v2"),
    "parent_and_log": lambda top: [swap(top / "v1", top / "v2"), (top / "v1/log").touch()],
    "renamed_file": lambda top: (top / "v2/model/a.bin").rename(top / "v1/model/a.bin"),
    "rewritten_file": lambda top: (top / "v1/model/a.bin").write_bytes(b"2"),
    "target_of_a_file": lambda top: (top / "blob").write_bytes(b"2"),
    "removed_file": lambda top: (top / "v1/model/a.bin").unlink(),
    "configuration": lambda top: (top / "v1/model/config.json").write_bytes(b"2"),
}


@pytest.fixture
def deployed(tmp_path):
    """The digest of current/model for an engine that has begun to load it."""
    files = {"v1/model/a.bin": b"1", "v1/model/config.json": b"1", "v2/model/a.bin": b"2"}
    folder_with(tmp_path, {**files, "blob": b"1"})
    (tmp_path / "v1/model/b.bin").symlink_to("../../blob")
    (tmp_path / "current").symlink_to(tmp_path / "v1")
    start_ns = now_ns(tmp_path)
    hold_folder(str(tmp_path / "current/model"), start_ns)
    return lambda: model_digest(str(tmp_path / "current/model"), None, None, start_ns)


@pytest.mark.parametrize("rollout", ROLLOUTS)
def test_weights_that_change_during_the_start_match_no_engine(deployed, tmp_path, rollout, caplog):
    ROLLOUTS[rollout](tmp_path)
    assert len({deployed(), deployed(), weights_digest(tmp_path / "current/model")}) == 3
    assert "has changed while the engine was starting" in caplog.text


@pytest.mark.parametrize("rollout", ["removed_file", "folder"])
def test_a_lock_file_hides_no_change_of_the_weights(deployed, tmp_path, rollout, caplog):
    ROLLOUTS[rollout](tmp_path)
    (tmp_path / "current/model/.lock").touch()
    assert len({deployed(), deployed(), weights_digest(tmp_path / "current/model")}) == 3
    assert "keep lock files and logs out of the model's folder" in caplog.text


def test_changes_beside_the_weights_keep_their_identity(deployed, tmp_path):
    folder_with(tmp_path, {"log": b"", "v1/log": b"", "v2/model/a.bin": b"3", "v3/a.bin": b"3"})
    assert deployed() == weights_digest(tmp_path / "v1/model")


@pytest.mark.parametrize(
    ("files", "load_format", "named"),
    [
        ("a.safetensors b.pt", "pt", ["b.pt"]),
        ("a.bin b.pt", "pt", ["b.pt"]),
        ("b.pt", "pt", []),
        ("a.safetensors b.pt c.bin", "safetensors", []),
        ("a.bin b.pt", "hf", []),
        ("a.safetensors consolidated.safetensors", "mistral", []),
        ("a.safetensors consolidated.safetensors", "hf", ["a.safetensors"]),
        ("consolidated.safetensors", "safetensors", []),
    ],
)
def test_only_another_checkpoint_than_the_default_is_named(tmp_path, files, load_format, named):
    (tmp_path / "model.safetensors.index.json").write_text('{"weight_map": {"w": "a.safetensors"}}')
    for name in files.split():
        (tmp_path / name).touch()
    assert other_checkpoint(tmp_path, load_format, "auto") == named
