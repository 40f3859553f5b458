"""Adds the adapter's flags to the command line of a vLLM or SGLang server."""

from __future__ import annotations

import importlib
import json
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ._manager import Failure

_SOCKET_OPTION = "orbitkv.bootstrap_socket"
_TRANSFER = "--kv-transfer-config"
_CONNECTOR = {
    "kv_connector": "OrbitKVConnector",
    "kv_connector_module_path": "orbitkv.vllm",
    "kv_role": "kv_both",
}
_BACKEND_CONFIG = "--hicache-storage-backend-extra-config"
_BACKEND = {
    "backend_name": "orbitkv",
    "module_path": "orbitkv.sglang",
    "class_name": "OrbitKVStorage",
    "prefetch_threshold": 64,
}
_DECODE_CACHE = "--disaggregation-decode-enable-radix-cache"
_LINKER_CONFIG = "--unified-cache-external-linker-config"
# Both engines accept abbreviations, but these are flags of their own.
_PREFIXES_OF_OTHER_FLAGS = ("--hicache-storage-backend",)


class Command:
    """`words` is the whole command, and `added` the part that is not the user's."""

    def __init__(self, words: Sequence[str]) -> None:
        self.words = list(words)
        self.added: list[str] = []
        self.names_socket = False
        engine, self._first_flag = _find_engine(self.words)
        self._file: dict[str, Any] = {}
        if "--config" in self.words[self._first_flag :]:  # The engines read no other spelling.
            path = self._value_at(self.words.index("--config", self._first_flag))
            self._file = _read_settings(path, "--config")
        if engine == "vllm":
            self._complete_vllm()
        else:
            self._complete_sglang()

    def _positions(self, flag: str) -> list[int]:
        places = range(self._first_flag, len(self.words))
        return [at for at in places if _spells(self.words[at].partition("=")[0], flag)]

    def _value_at(self, at: int) -> str:
        _, equals, value = self.words[at].partition("=")
        return value if equals else "".join(self.words[at + 1 : at + 2])

    def _value(self, flag: str) -> str | None:
        """None if it is not given. The command line overrides the file, as in the engines."""
        if positions := self._positions(flag):
            return self._value_at(positions[-1])
        for name, value in self._file.items():
            if f"--{name}".replace("_", "-") == flag and value is not None and value is not False:
                return value if isinstance(value, str) else json.dumps(value, default=str)
        return None

    def _add(self, *words: str) -> None:
        self.words += words
        self.added += words

    def _add_unless_given(self, flag: str, *value: str) -> None:
        if self._value(flag) is None:
            self._add(flag, *value)

    def _replace(self, flag: str, settings: dict[str, Any]) -> None:
        for at in reversed(self._positions(flag)):
            del self.words[at : at + (1 if "=" in self.words[at] else 2)]
        self._add(flag, json.dumps(settings))

    def _refuse(self, flag: str, why: str) -> None:
        if self._value(flag) is not None:
            raise Failure(f"{flag} conflicts with OrbitKV: {why}")

    def _settings(self, flag: str) -> dict[str, Any]:
        text = self._value(flag)
        if text is None:
            return {}
        if text.startswith("@"):
            settings = _read_settings(text[1:], flag)
        else:
            try:
                settings = json.loads(text)
            except (ValueError, RecursionError) as error:
                raise Failure(f"{flag} is not JSON: {error}") from None
        if not isinstance(settings, dict):
            raise Failure(f"{flag} must be a JSON object")
        self.names_socket |= _SOCKET_OPTION in str(settings)
        return settings

    def _dotted_settings(self, flag: str) -> tuple[str, dict[str, str]]:
        """vLLM's form --flag.key VALUE, and its spelling. It overrides all other spellings."""
        spelling, settings = flag, {}
        for at in range(self._first_flag, len(self.words)):
            name, _, key = self.words[at].partition("=")[0].partition(".")
            if key and _spells(name, flag):
                spelling, settings[key] = name, self._value_at(at)
        self.names_socket |= _SOCKET_OPTION in str(settings)
        return spelling, settings

    def _complete_vllm(self) -> None:
        self._refuse("--kv-offloading-size", "it makes vLLM replace the connector")
        spelling, dotted = self._dotted_settings(_TRANSFER)
        given = dotted or self._settings(_TRANSFER)
        connector = given.get("kv_connector", _CONNECTOR["kv_connector"])
        if connector != _CONNECTOR["kv_connector"]:
            if not re.search("OrbitKV(Connector|Tier)", str(given)):
                raise Failure(
                    f"{_TRANSFER} conflicts with OrbitKV: it names {connector!r}. Remove it, or "
                    "list both in a MultiConnector: OrbitKVConnector first, unless the other "
                    "handles disaggregated prefill, as NixlConnector does"
                )
        elif dotted:
            for key in sorted(_CONNECTOR.keys() - dotted.keys()):
                self._add(f"{spelling}.{key}", _CONNECTOR[key])
        elif _CONNECTOR.keys() - given.keys():
            self._replace(_TRANSFER, _CONNECTOR | given)

    def _complete_sglang(self) -> None:
        self._refuse("--disable-radix-cache", "the adapter extends that cache")
        self._refuse("--enable-lmcache", "SGLang takes only one external cache")
        self._refuse("--use-ray", "Ray's workers do not load the plug-in that saves pages")
        self._add_unless_given("--page-size", "64")
        if self._settings(_LINKER_CONFIG).get("linker") == "OrbitKVLinker":
            self._add_unless_given("--enable-unified-cache-external-linker")
            self._add_unless_given("--unified-cache-external-linker-backend", "dynamic")
        else:
            self._refuse("--enable-unified-cache-external-linker", "it uses another linker")
            self._complete_hicache()

    def _complete_hicache(self) -> None:
        given = self._settings(_BACKEND_CONFIG)
        if self._value("--hicache-storage-backend") != "dynamic":
            self._refuse("--hicache-storage-backend", "SGLang takes only one storage backend")
        if given.get("module_path", _BACKEND["module_path"]) != _BACKEND["module_path"]:
            self._refuse(_BACKEND_CONFIG, "it names another storage backend")
        self._add_unless_given("--enable-hierarchical-cache")
        if self._value("--disaggregation-mode") != "decode":  # SGLang refuses buffer_only there.
            self._add_unless_given("--hicache-host-memory-mode", "buffer_only")
        elif self._value(_DECODE_CACHE) is None:
            raise Failure(
                f"a decode engine has no prefix cache without {_DECODE_CACHE}; pass that, or "
                "start this engine without `orbitkv run`"
            )
        sizes = [self._value(f"--hicache-{name}") for name in ("size", "host-memory-fraction")]
        if self._value("--hicache-host-memory-mode") == "buffer_only" and not any(sizes):
            self._add_unless_given("--hicache-ratio", "0.25")
        self._add_unless_given("--hicache-storage-prefetch-policy", "wait_complete")
        self._add_unless_given("--hicache-storage-backend", "dynamic")
        if _BACKEND.keys() - given.keys():
            self._replace(_BACKEND_CONFIG, _BACKEND | given)


def _spells(name: str, flag: str) -> bool:
    name = name.replace("_", "-")
    may_abbreviate = len(name) > len("--") and name not in _PREFIXES_OF_OTHER_FLAGS
    return name == flag or (may_abbreviate and flag.startswith(name))


def _find_engine(words: list[str]) -> tuple[str, int]:
    """The engine, and where its arguments begin. A wrapper such as numactl may precede it."""
    for at, word in enumerate(words):
        is_module = at > 0 and words[at - 1] == "-m"
        if is_module or words[at + 1 : at + 2] == ["serve"]:
            for part in re.split("[._]", os.path.basename(word)):
                if part in ("vllm", "sglang"):
                    return part, at + 1
    raise Failure(
        "the command must contain `vllm serve`, `sglang serve` or `-m sglang.launch_server` as "
        "separate words. In a script, put `orbitkv run --` before that line"
    )


def _read_settings(path: str, flag: str) -> dict[str, Any]:
    """The parsers come with the engines, which read the same files."""
    parsers = {".json": ("json", "loads"), ".toml": ("tomllib", "loads")}
    module, function = parsers.get(Path(path).suffix.lower(), ("yaml", "safe_load"))
    try:
        parse = getattr(importlib.import_module(module), function)
        settings = parse(Path(path).read_text(encoding="utf-8-sig")) or {}
    except Exception as error:  # Each parser has its own exceptions.
        cause = getattr(error, "strerror", None) or error
        raise Failure(f"cannot read {path!r} ({flag}): {cause}") from None
    if not isinstance(settings, dict):
        raise Failure(f"{path!r} ({flag}) must map names to values")
    return settings
