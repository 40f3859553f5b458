"""Parts of a namespace's identity that mean the same on every host."""

from __future__ import annotations

import dataclasses
import enum
import functools
import hashlib
import json
import logging
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from .._client.errors import Error
from .file_changes import first_change
from .file_digests import file_digests
from .label import Label, without_shard_number
from .named_files import NamedFiles
from .unknown import Unknown, unknown

_MAX_LOGGED_FILES = 8
_WEIGHT_SUFFIXES = (".safetensors", ".bin", ".pt", ".pth", ".gguf")
_ADDRESS = re.compile(" at 0x[0-9a-f]+")
_IRRELEVANT_CONFIG_KEYS = ("_name_or_path", "_commit_hash", "transformers_version")


def digest(value: object) -> str:
    """SHA-256 of a value that JSON can describe."""
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=_text).encode()).hexdigest()


def _text(value: object) -> str:
    """Another process can have another object at the same address, above all after a fork."""
    text = str(value)
    if _ADDRESS.search(text):
        return f"{text} in {_secret_of(os.getpid())}"
    return text


@functools.cache
def _secret_of(_process: int) -> str:
    return os.urandom(16).hex()


def portable(value: Any) -> Any:
    """A form of a setting that JSON can describe, and that is the same in every process.

    An unknown object is described by its text. If that has an address, no other process matches it.
    """
    if isinstance(value, enum.Enum):
        return value.name
    if value is None or isinstance(value, (bool, int, float, str)):
        return value
    if isinstance(value, type):
        return f"{value.__module__}.{value.__qualname__}"
    if dataclasses.is_dataclass(value):
        return {name: portable(field) for name, field, _ in fields_of(value)}
    if isinstance(value, Mapping):
        return {str(key): portable(item) for key, item in value.items()}
    if isinstance(value, (set, frozenset)):
        return sorted(map(portable, value), key=digest)
    if isinstance(value, (list, tuple)):
        return [portable(item) for item in value]
    return _text(value)


def fields_of(config: Any) -> Iterator[tuple[str, Any, Any]]:
    """The name, value and default of each field of a dataclass, which may be pydantic's."""
    for field in dataclasses.fields(config):
        source: Any = field.default if hasattr(field.default, "default_factory") else field
        default = source.default_factory() if callable(source.default_factory) else source.default
        yield field.name, getattr(config, field.name, default), default


class Settings:
    """The kind of each of an engine's settings. Each keyword is a kind, and lists names.

    `covered` and `irrelevant` settings never enter the identity. The others, and those that are not
    listed, enter it when they differ from their defaults, so that most identities have none.

    A file that a setting names enters by its contents. `paths` is not a kind. It lists the
    settings that are known to be paths, for which a folder and a missing file are noticed too.
    """

    def __init__(self, *, paths: str = "", **names: str) -> None:
        self.paths = set(paths.split())
        self.kinds = {name: kind for kind, text in names.items() for name in text.split()}

    def matters(self, name: str, conditions: Collection[str] = ()) -> bool:
        """`conditions` has the kinds, other than `always`, that apply to this engine."""
        return self.kinds.get(name, "always") in ("always", *conditions)

    def changed(
        self,
        fields: Iterable[tuple[str, Any, Any]],
        conditions: Collection[str] = (),
        files: NamedFiles | None = None,
    ) -> dict[str, str]:
        """Takes names, values and defaults. Gives digests, because identities are logged."""
        return {
            name: digest(self._describe(name, portable(value), files or NamedFiles()))[:32]
            for name, value, default in fields
            if self.matters(name, conditions) and portable(value) != portable(default)
        }

    def _describe(self, name: str, value: Any, files: NamedFiles) -> object:
        if name in self.paths and value:
            return files.contents_of(value)
        return files.replace_paths(value)


def portable_config(config: Any) -> Any:
    """A model's configuration without the entries that say where it was loaded from."""
    if not isinstance(config, dict):
        return config
    return {
        str(key): portable_config(value)
        for key, value in config.items()
        if key not in _IRRELEVANT_CONFIG_KEYS
    }


def rope_depends_on_length(config: object) -> bool:
    """Whether the model's rotary embedding, and so its keys, change with the sequence length."""
    return bool(re.search(r'type": "(dynamic|longrope|su)"', json.dumps(config, default=str)))


def weight_files(folder: Path) -> list[Path]:
    """The weights below a folder, and the files that say how to apply them."""
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    if not any(path.suffix in _WEIGHT_SUFFIXES for path in files):
        raise Error(f"there are no weight files in {folder}")
    endings = (*_WEIGHT_SUFFIXES, ".index.json", "adapter_config.json")
    return [path for path in files if path.name.endswith(endings)]


def unused_files(folder: Path) -> list[Path]:
    """The weights beside a checkpoint of safetensors, such as another format of the same model."""
    try:
        shards = json.loads((folder / "model.safetensors.index.json").read_bytes())["weight_map"]
        used = {folder / name for name in set(shards.values())}
    except (OSError, ValueError, LookupError, TypeError, AttributeError):
        used = set(folder.glob("*.safetensors"))
    if not used:
        return []
    return [p for p in weight_files(folder) if p.suffix in _WEIGHT_SUFFIXES and p not in used]


def weights_digest(folder: Path) -> str:
    """A digest of the weights' contents. It does not depend on where the folder is."""
    return _digest_of(folder, weight_files(folder), None)


def _digest_of(folder: Path, files: list[Path], label: Label | None) -> str:
    names, contents = [str(path.relative_to(folder)) for path in files], file_digests(files)
    if label:
        label.files = dict(zip(names, contents, strict=True))
    return digest([names, contents])


def model_digest(
    model: str,
    revision: str | None,
    download_dir: str | None,
    loaded_after_ns: int | None = None,
    originals: bool = True,
    label: Label | None = None,
) -> str:
    """The digest of a folder or of a downloaded Hugging Face model.

    `loaded_after_ns` is a wall-clock time before the engine began to load them. If they may have
    changed since, this warns and returns a random name, so that the engine shares nothing.
    Without `originals` it leaves out the folder "original", which engines do not download or load.
    `label` gets the list of files.
    """
    folder = model_folder(model, revision, download_dir)
    files = weight_files(folder)
    if not originals:
        files = [file for file in files if folder / "original" not in file.parents] or files
    _log_unused(folder, files)
    contents = _digest_of(folder, files, label)
    if os.path.isdir(model):
        sources = _sources_of_folder(folder)
    else:
        sources = _sources_of_snapshot(folder, revision)
    return _unless_changed(contents, sources, loaded_after_ns)


def digest_of_files(files: list[Path], loaded_after_ns: int, label: Label | None) -> str:
    """The same for a loader that is given the name of each file."""
    files = [file.absolute() for file in files]
    folders = [file.parent for file in files]
    contents = _digest_of(Path(os.path.commonpath(folders)), files, label)
    return _unless_changed(contents, [*files, *folders], loaded_after_ns)


def identify_weights(model: str, fingerprint: str | None, *ways: Callable[[], str]) -> str:
    """The result of the first way that does not raise. Without one, no other engine matches it.

    A fingerprint only separates engines, because nothing makes a user change it with the weights.
    """
    reasons = []
    for way in ways:
        try:
            return with_fingerprint(way(), fingerprint)
        except (Error, OSError, ValueError) as error:
            reasons.append(str(error))
    logging.getLogger("orbitkv").warning(
        "OrbitKV cannot confirm that other engines have the same weights of %s, so this engine "
        "keeps its blocks to itself: %s (load them from local files)",
        model,
        "; ".join(reasons),
    )
    return unknown(Unknown.WEIGHTS)


def with_fingerprint(contents: str, fingerprint: str | None) -> str:
    return f"{fingerprint} {contents}" if fingerprint else contents


def _unless_changed(contents: str, sources: list[Path], loaded_after_ns: int | None) -> str:
    changed = first_change(sources, loaded_after_ns) if loaded_after_ns else None
    if changed is None:
        return contents
    cure = "restart it"
    if changed.is_dir():
        cure += ", and keep lock files and logs out of the model's folder"
    logging.getLogger("orbitkv").warning(
        "%r has changed while the engine was starting, so the weights that it has loaded are "
        "unknown and it shares no blocks with other engines (%s)",
        str(changed),
        cure,
    )
    return unknown(Unknown.WEIGHTS)


def _log_unused(folder: Path, files: list[Path]) -> None:
    unused = set(files).intersection(unused_files(folder))
    if names := sorted({without_shard_number(str(path.relative_to(folder))) for path in unused}):
        logging.getLogger("orbitkv").info(
            "%r has weight files beside its main checkpoint: %s. They are part of the identity, "
            "so a copy without them shares no blocks (keep the same files on every host)",
            str(folder),
            ", ".join(map(repr, names[:_MAX_LOGGED_FILES])),
        )


def model_folder(model: str, revision: str | None, download_dir: str | None) -> Path:
    if os.path.isdir(model):
        return Path(model)
    from huggingface_hub import snapshot_download

    return Path(
        snapshot_download(
            model,
            revision=revision,
            cache_dir=download_dir,
            local_files_only=True,
            ignore_patterns="*",
        )
    )


def _sources_of_folder(folder: Path) -> list[Path]:
    """A folder's own time shows that a file was removed from it.

    A new lock file moves that time too, and would hide the removal, so it must count as a change.
    """
    files = [*weight_files(folder), *folder.glob("config.json")]
    return list(dict.fromkeys([*files, *(file.parent for file in files)]))


def _sources_of_snapshot(snapshot: Path, revision: str | None) -> list[Path]:
    """The engine may have downloaded the files itself. Only the commit of a branch can change."""
    # vLLM resolves a branch once, and then uses that commit.
    if getattr(revision, "resolved", None) or len(list(snapshot.parent.iterdir())) == 1:
        return []
    branch = snapshot.parent.parent / "refs" / (revision or "main")
    return [branch] if branch.exists() else []
