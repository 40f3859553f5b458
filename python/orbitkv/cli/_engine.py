"""The HTTP port of a vLLM or SGLang server."""

from __future__ import annotations

import contextlib
import http.client
import json
import math
import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from .._adapter.modes import Mode
from .._adapter.reasons import ALWAYS_LOAD
from ._manager import Failure

_DEADLINE_S = 300
_REPLY_BYTES = 16 << 20
_TOP_TOKENS = 20  # vLLM's default for --max-logprobs
OUTPUT_TOKENS = 16
_ASKED, _LOADED = "external_prefix_cache_queries", "external_prefix_cache_hits"
_OWN_HITS, _PROMPTS, _OUR_BYTES = "prefix_cache_hits", "prompt_tokens", "orbitkv_bytes"
_SGLANG_BACKENDS = ("hicache_storage_backend", "unified_cache_external_linker_backend")
# What a reply of another shape raises while it is read.
_MALFORMED = (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError)


@dataclass
class Completion:
    first_token_s: float = 0
    tokens: list[str] = field(default_factory=list)
    logprobs: list[dict[str, float]] = field(default_factory=list)  # the best at each position
    cached_tokens: int | None = None  # vLLM: only with --enable-prompt-tokens-details
    # How much vLLM's counters for its connector rose meanwhile, if it has metrics. SGLang reports
    # the loaded tokens of each request.
    asked_tokens: int | None = None
    loaded_tokens: int | None = None
    # The tokens of this very request from each cache. None if other requests hide them.
    engine_hit: int | None = None
    orbitkv_hit: int | None = None
    storage_backend: str | None = None  # the class of SGLang's HiCache backend


class Engine:
    def __init__(self, url: str) -> None:
        try:
            self._url = urlsplit(url if "://" in url else f"http://{url}")
            self._port = self._url.port
            if self._url.scheme not in ("http", "https") or not self._url.hostname:
                raise ValueError
        except ValueError:
            raise Failure(f"--engine needs a URL such as http://HOST:8000, not {url!r}") from None
        if "@" in self._url.netloc:
            raise Failure("--engine takes no password in its URL; set VLLM_API_KEY")
        self.url = url
        self.is_sglang = False  # model() finds out.
        self._key = os.environ.get("VLLM_API_KEY", "").strip()
        if not re.fullmatch("[ -~]*", self._key):
            raise Failure("VLLM_API_KEY has characters that an HTTP header cannot carry")

    def model(self) -> tuple[str, int]:
        """The name of the base model, and its longest sequence."""
        try:
            model = json.loads(b"".join(self._lines("/v1/models")))["data"][0]
            self.is_sglang = model.get("owned_by") == "sglang"
            return str(model["id"]), int(model["max_model_len"])
        except _MALFORMED:
            raise Failure(f"{self.url} is not a vLLM or SGLang server: it lists no model") from None

    def cache_tokens(self) -> int | None:
        """What its own caches hold, in all data-parallel ranks. None if it does not tell."""
        try:
            return self._sglang_cache_tokens() if self.is_sglang else self._vllm_cache_tokens()
        except (Failure, *_MALFORMED):
            return None

    def has_adapter(self) -> bool:
        """vLLM tells it only after its first request."""
        mode = self.mode()
        if mode is not None or not self.is_sglang:
            return mode not in (None, Mode.OFF)
        # SGLang hides a dynamic backend's settings. A reply with a hit names its class.
        try:
            return "dynamic" in map(self._server_info().get, _SGLANG_BACKENDS)
        except _MALFORMED:
            return False

    def _server_info(self) -> Any:
        return json.loads(b"".join(self._lines("/server_info")))

    def _sglang_cache_tokens(self) -> int:
        info = self._server_info()
        tokens = int(info["max_total_num_tokens"]) * int(info.get("dp_size") or 1)
        if info.get("enable_hierarchical_cache") and info["hicache_host_memory_mode"] == "cache":
            tokens += int(tokens * (info.get("hicache_ratio") or 2))
        return max(tokens, 0)

    def _vllm_cache_tokens(self) -> int:
        tokens = 0
        for text in re.findall(r"^vllm:cache_config_info\{(.*)\}", self._metrics(), re.M):
            sizes = {name: int(n) for name, n in re.findall(r'(\w+)="(\d{1,12})"', text)}
            in_blocks = sizes["num_gpu_blocks"] * sizes["block_size"]
            tokens += sizes.get("kv_cache_size_tokens", in_blocks)
        return tokens

    def prefill(self, model: str, prompt: list[int]) -> None:
        fields = {"model": model, "prompt": prompt, "max_tokens": 1}
        b"".join(self._lines("/v1/completions", json.dumps(fields)))

    def complete(
        self, model: str, prompt: list[int], salt: str | None = None, always_load: bool = True
    ) -> Completion:
        fields = {"model": model, "prompt": prompt, "temperature": 0, "cache_salt": salt}
        fields |= {"max_tokens": OUTPUT_TOKENS, "ignore_eos": True, "logprobs": _TOP_TOKENS}
        fields |= {"return_tokens_as_token_ids": True}
        fields |= {"stream": True, "stream_options": {"include_usage": True}}
        before, result, start_s = self._counters(), Completion(), time.perf_counter()
        if self.is_sglang:
            fields |= {"return_cached_tokens_details": True}
            result.cached_tokens = result.loaded_tokens = 0  # It sends no details for a miss.
        if always_load and self.is_sglang:
            fields |= {"rid": f"{ALWAYS_LOAD}-{os.urandom(8).hex()}"}
        elif always_load:
            fields |= {"kv_transfer_params": {ALWAYS_LOAD: True}}
        try:
            for line in self._lines("/v1/completions", json.dumps(fields)):
                if line.startswith(b"data: {"):
                    self._add_chunk(result, json.loads(line.removeprefix(b"data: ")))
                if result.tokens and not result.first_token_s:
                    result.first_token_s = time.perf_counter() - start_s
            if not result.tokens:
                raise ValueError
        except _MALFORMED:
            raise Failure(f"{self.url} sent no usable log probabilities; see its log") from None
        after = self._counters()
        rise = {name: after[name] - before[name] for name in before.keys() & after.keys()}
        if {_ASKED, _LOADED} <= rise.keys():
            result.asked_tokens, result.loaded_tokens = rise[_ASKED], rise[_LOADED]
        if rise.get(_PROMPTS) == len(prompt):
            result.engine_hit, result.orbitkv_hit = rise.get(_OWN_HITS), rise.get(_LOADED)
            if not rise.get(_OUR_BYTES):  # Any external hit was another connector's.
                result.orbitkv_hit = 0
        elif self.is_sglang or result.loaded_tokens == 0 or result.cached_tokens == 0:
            result.orbitkv_hit = (result.loaded_tokens or 0) if self.is_sglang else 0
            if result.cached_tokens is not None:
                result.engine_hit = result.cached_tokens - result.orbitkv_hit
            if result.storage_backend not in (None, "none", "OrbitKVStorage"):
                result.orbitkv_hit = 0
        return result

    def _add_chunk(self, result: Completion, chunk: dict[str, Any]) -> None:
        if "error" in chunk:
            raise Failure(f"{self.url} failed the request: {str(chunk['error'])[:300]}")
        if details := (chunk.get("usage") or {}).get("prompt_tokens_details"):
            result.cached_tokens = int(details["cached_tokens"])
        if tiers := (chunk.get("sglext") or {}).get("cached_tokens_details"):
            result.loaded_tokens = int(tiers.get("storage", 0))
            result.cached_tokens = int(tiers["device"]) + int(tiers["host"]) + result.loaded_tokens
            result.storage_backend = tiers.get("storage_backend")
        for choice in chunk["choices"]:
            logprobs = choice["logprobs"] or {"tokens": [], "top_logprobs": []}
            for token, best in zip(logprobs["tokens"], logprobs["top_logprobs"], strict=True):
                values = {name: float(value) for name, value in best.items()}
                if not values or not all(map(math.isfinite, values.values())):
                    raise ValueError
                result.tokens.append(str(token))
                result.logprobs.append(values)

    def declined_tokens(self) -> Counter[tuple[str, str]]:
        """What its connector has declined since the start, by operation and reason."""
        totals: Counter[tuple[str, str]] = Counter()
        series = r"^(?:vllm|sglang):orbitkv_declined_tokens_total\{(.*)\} (\S+)$"
        for text, value in re.findall(series, self._metrics(), re.M):
            labels = dict(re.findall(r'(?:^|,)(operation|reason)="(\w{1,64})"', text))
            with contextlib.suppress(*_MALFORMED):
                totals[labels["operation"], labels["reason"]] += int(float(value))
        return +totals  # without the zeros

    def mode(self) -> Mode | None:
        """The least of its engines. None if it has no metrics."""
        series = r"^(?:vllm|sglang):orbitkv_mode\{(?:.*,)?mode=\"(\w+)\".*\} 1(?:\.0)?$"
        labels = re.findall(series, self._metrics(), re.M)
        return next((mode for mode in reversed(Mode) if mode.label in labels), None)

    def unshared(self) -> list[str]:
        """The labels of the reasons for which its engines cannot be identified."""
        series = r"^(?:vllm|sglang):orbitkv_unshared\{(?:.*,)?reason=\"(\w{1,64})\".*\} 1(?:\.0)?$"
        return sorted(set(re.findall(series, self._metrics(), re.M)))

    def is_connected(self) -> bool | None:
        """Whether every host of all its engines has a manager. None if it has no such metric."""
        series = r"^(?:vllm|sglang):orbitkv_connected(?:\{.*\})? ([01])(?:\.0)?$"
        values = re.findall(series, self._metrics(), re.M)
        return "0" not in values if values else None

    def features_off(self) -> list[str]:
        """The effect of each feature that its release of vLLM has turned off."""
        series = r"^vllm:orbitkv_feature_off\{(?:.*,)?effect=\"([^\"]{1,200})\".*\} 1(?:\.0)?$"
        return sorted(set(re.findall(series, self._metrics(), re.M)))

    def _metrics(self) -> str:
        try:
            return b"".join(self._lines("/metrics")).decode(errors="replace")
        except Failure:  # A proxy may pass on only /v1.
            return ""

    def _counters(self) -> dict[str, int]:
        """Those of vLLM's counters that the server has."""
        text, totals = self._metrics(), {}
        for name in (_ASKED, _LOADED, _OWN_HITS, _PROMPTS, _OUR_BYTES):
            labels = r'\{.*operation="load".*\}' if name == _OUR_BYTES else r"(?:\{.*\})?"
            if values := re.findall(rf"^vllm:{name}_total{labels} (\S+)$", text, re.M):
                with contextlib.suppress(*_MALFORMED):
                    totals[name] = int(sum(map(float, values)))
        return totals

    def _lines(self, path: str, body: str | None = None) -> Iterator[bytes]:
        """Yields the lines of the reply as they arrive."""
        kind: type[http.client.HTTPConnection] = http.client.HTTPConnection
        if self._url.scheme == "https":
            kind = http.client.HTTPSConnection
        headers = {"Content-Type": "application/json"}
        if self._key:
            headers["Authorization"] = f"Bearer {self._key}"
        route = self._url.path.rstrip("/").removesuffix("/v1") + path
        host, port = str(self._url.hostname), self._port or kind.default_port
        try:
            with contextlib.closing(kind(host, port, timeout=_DEADLINE_S if body else 10)) as link:
                link.request("POST" if body else "GET", route, body, headers)
                with link.getresponse() as reply:
                    self._check_status(reply, path)
                    yield from self._read(reply)
        except (OSError, ValueError, http.client.HTTPException) as error:
            cause = str(getattr(error, "strerror", None) or error)[:300]
            raise Failure(f"no reply from a vLLM or SGLang server at {self.url}: {cause}") from None

    def _check_status(self, reply: http.client.HTTPResponse, path: str) -> None:
        if reply.status == 401 and self._key:
            raise Failure(f"{self.url} refused the API key in VLLM_API_KEY")
        if reply.status == 401:
            raise Failure(f"{self.url} needs an API key; set VLLM_API_KEY")
        if reply.status != 200:
            text = reply.read1(300).decode(errors="replace")
            raise Failure(f"{self.url} answered {path} with status {reply.status}: {text}")

    def _read(self, reply: http.client.HTTPResponse) -> Iterator[bytes]:
        deadline_s, nbytes, rest = time.monotonic() + _DEADLINE_S, 0, b""
        while data := reply.read1(1 << 16):
            nbytes += len(data)
            if nbytes > _REPLY_BYTES or time.monotonic() > deadline_s:
                raise Failure(f"the reply of {self.url} does not end")
            *lines, rest = (rest + data).split(b"\n")
            yield from (line + b"\n" for line in lines)
        yield rest
