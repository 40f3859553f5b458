"""`orbitkv bench --engine`: the time to first token (TTFT) of one server, by what served a prompt.

Each sample is a history with two new turns of equal length. One follows the history at once, and
hits the engine's own cache. The other follows after that cache has overflowed. Both also run cold,
under a cache_salt of their own, which gives the right output.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import statistics
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field

from ._engine import OUTPUT_TOKENS, Completion, Engine
from ._manager import Failure, print_table, printable
from ._outputs import BFLOAT16_NOISE, MIN_TOLERANCE, difference, new_prompt
from ._progress import with_progress

SAMPLES = 5
DOCUMENT_TOKENS = 8192
_MIN_DOCUMENT_TOKENS = 256
_QUESTION_TOKENS = 32
_TURNS = 4
_OVERFLOW = 1.25  # times the engine's cache
_CONCURRENT_FILLERS = 4
_CLEAR_GAIN = 1.1
_PHASES = {"cold": "cold", "soon": "repeated at once", "late": "after the overflow"}


@dataclass
class _Sample:
    workload: str
    turns: list[list[int]]  # the prompts that build its history
    soon_prompt: list[int]
    late_prompt: list[int]
    runs: dict[str, Completion] = field(default_factory=dict)


@dataclass
class _Row:
    """Medians. Tokens are None if other traffic has hidden them."""

    workload: str
    phase: str
    prompt_tokens: int
    engine_hit_tokens: int | None
    orbitkv_hit_tokens: int | None
    first_token_ms: float


def _new_sample(workload: str, tokens: int, turns: int) -> _Sample:
    """The new turns quote the history, so that the model answers from its blocks."""
    history = new_prompt(tokens - _QUESTION_TOKENS)
    prompts = [history[: len(history) * turn // turns] for turn in range(1, turns + 1)]
    soon, late = (history + history[at : at + _QUESTION_TOKENS] for at in (1, 2))
    return _Sample(workload, prompts, soon, late)


def _document_tokens(wanted: int | None, longest: int, cache_tokens: int) -> int:
    # SGLang's staging buffer usually holds a quarter of its cache.
    tokens = wanted or min(DOCUMENT_TOKENS, cache_tokens // 5)
    tokens = min(max(tokens, _MIN_DOCUMENT_TOKENS), longest - OUTPUT_TOKENS - 8)
    if tokens < _MIN_DOCUMENT_TOKENS:
        raise Failure(f"the server's longest sequence, {longest} tokens, is too short")
    return tokens


def _measure(engine: Engine, model: str, samples: list[_Sample], fillers: int, tokens: int) -> None:
    def ask(prompt: list[int], salt: str | None = None) -> Completion:
        return engine.complete(model, prompt, salt, always_load=False)

    for sample in with_progress(samples, "conversations and documents"):
        for prompt in sample.turns:
            engine.prefill(model, prompt)
        sample.runs["soon"] = ask(sample.soon_prompt)
    for sample in with_progress(samples, "cold prompts"):
        sample.runs["cold soon"] = ask(sample.soon_prompt, os.urandom(16).hex())
        sample.runs["cold"] = ask(sample.late_prompt, os.urandom(16).hex())
    with ThreadPoolExecutor(_CONCURRENT_FILLERS) as threads:
        for first in with_progress(range(0, fillers, _CONCURRENT_FILLERS), "batches of documents"):
            prompts = [new_prompt(tokens) for _ in range(min(_CONCURRENT_FILLERS, fillers - first))]
            list(threads.map(engine.prefill, [model] * len(prompts), prompts))
    for sample in with_progress(samples, "returning prompts"):
        sample.runs["late"] = ask(sample.late_prompt)


def _median_of_known(values: list[int | None]) -> int | None:
    known = [value for value in values if value is not None]
    return statistics.median_low(known) if known else None


def _row(samples: list[_Sample], workload: str, phase: str) -> _Row:
    own = [sample for sample in samples if sample.workload == workload]
    runs = [sample.runs[phase] for sample in own]
    return _Row(
        workload,
        _PHASES[phase],
        len(own[0].late_prompt),
        _median_of_known([run.engine_hit for run in runs]),
        _median_of_known([run.orbitkv_hit for run in runs]),
        round(1000 * statistics.median(run.first_token_s for run in runs), 1),
    )


def _compare_outputs(samples: list[_Sample]) -> tuple[float, float]:
    """The largest difference after a hit of OrbitKV, and what rounding explains."""
    noise = 0.0
    for sample in samples:
        own = difference(sample.runs["soon"], sample.runs["cold soon"])
        # Wrong blocks must not pass as noise.
        noise = max(
            noise, own if sample.runs["soon"].orbitkv_hit == 0 else min(own, BFLOAT16_NOISE)
        )
    served = [sample.runs for sample in samples if sample.runs["late"].orbitkv_hit != 0]
    largest = max((difference(runs["late"], runs["cold"]) for runs in served), default=0)
    return largest, MIN_TOLERANCE + max(2 * noise, BFLOAT16_NOISE)


def _conclude(rows: list[_Row], is_right: bool, is_slow_source: bool) -> tuple[str, str]:
    """A word for scripts, and the sentence."""
    cold = {row.workload: row for row in rows if row.phase == _PHASES["cold"]}
    late = [row for row in rows if row.phase == _PHASES["late"]]
    if any(row.engine_hit_tokens or row.orbitkv_hit_tokens for row in cold.values()):
        return "unknown", "The cold prompts had hits; does a proxy remove cache_salt from requests?"
    if not is_right:
        return "wrong_output", (
            "The outputs after the overflow differ by more than rounding explains, so stop using "
            "the cache and run `orbitkv gpu-check`."
        )
    if loaded := [row for row in late if row.orbitkv_hit_tokens]:
        pairs = [(row, cold[row.workload].first_token_ms) for row in loaded]
        times = ", and ".join(
            f"a {row.workload} after {row.first_token_ms:.0f} ms instead of {cold_ms:.0f} ms"
            for row, cold_ms in pairs
        )
        text = f"after an eviction, the first token comes for {times}."
        gains = [cold_ms / row.first_token_ms for row, cold_ms in pairs]
        if max(gains) >= _CLEAR_GAIN and min(gains) >= 1 / _CLEAR_GAIN:
            return "helps", f"OrbitKV helps here: {text}"
        return "no_gain", f"OrbitKV saves prefill work here, but does not clearly save time: {text}"
    if any(row.orbitkv_hit_tokens is None for row in late):
        return "unknown", (
            "It is unknown whose hits these were, because the server has other traffic or no "
            "/metrics; see `orbitkv status`, or repeat this on an idle server."
        )
    if all((row.engine_hit_tokens or 0) > row.prompt_tokens // 2 for row in late):
        return "unknown", "The engine's own cache did not overflow, so raise --cache-tokens."
    if is_slow_source:
        return "no_gain", "OrbitKV does not help here: its hits would be slower than a prefill."
    return "no_hits", (
        "OrbitKV does not help here, because it served nothing: its pool may be smaller than the "
        "engine's own cache (--pool-size), or the engine is not connected (`orbitkv doctor`)."
    )


def _print(rows: list[_Row]) -> None:
    table: list[list[object]] = [["PROMPT", "WHEN", "TOKENS", "ENGINE CACHE", "ORBITKV", "TTFT"]]
    for row in rows:
        hits = ("?" if n is None else n for n in (row.engine_hit_tokens, row.orbitkv_hit_tokens))
        time = f"{row.first_token_ms:.0f} ms"
        table.append([row.workload, row.phase, row.prompt_tokens, *hits, time])
    print_table(table)


def run(args: argparse.Namespace) -> int:
    engine = Engine(args.engine)
    model, longest = engine.model()
    cache_tokens = args.cache_tokens or engine.cache_tokens()
    if not cache_tokens:
        raise Failure(f"{engine.url} does not tell the size of its KV cache; pass --cache-tokens")
    tokens = _document_tokens(args.prompt_tokens, longest, cache_tokens)
    samples = []
    for _ in range(args.prompts or SAMPLES):
        samples += [_new_sample("conversation", max(tokens // 2, _MIN_DOCUMENT_TOKENS), _TURNS)]
        samples += [_new_sample("document", tokens, 1)]
    cold_tokens = 2 * sum(len(sample.late_prompt) for sample in samples)
    fillers = max(math.ceil((_OVERFLOW * cache_tokens - cold_tokens) / tokens), 0)
    total = cold_tokens * 3 // 2 + fillers * tokens
    print(f"prefilling {total} tokens, to overflow a cache of {cache_tokens}", file=sys.stderr)

    first_prompt = new_prompt(tokens)  # An engine's first request is slow, so it is not timed.
    engine.complete(model, first_prompt)
    if not engine.has_adapter():
        raise Failure(
            f"{engine.url} does not show a working OrbitKV adapter; start it with `orbitkv run`, "
            "and leave vLLM's /metrics on"
        )
    _measure(engine, model, samples, fillers, tokens)
    # This request loads its hit however slow the source is.
    is_slow_source = bool(engine.complete(model, first_prompt).orbitkv_hit)
    rows = [
        _row(samples, name, phase) for name in ("conversation", "document") for phase in _PHASES
    ]
    largest, tolerance = _compare_outputs(samples)
    verdict, sentence = _conclude(rows, largest <= tolerance, is_slow_source)
    if args.json:
        result = {"model": model, "cache_tokens": cache_tokens, "rows": list(map(asdict, rows))}
        result |= {"difference": largest, "tolerance": tolerance}
        print(json.dumps(result | {"verdict": verdict, "conclusion": sentence}, indent=2))
    else:
        _print(rows)
        print(f"\nlog probabilities differ by up to {largest:.4f} (tolerance {tolerance:.4f})")
        print(printable(sentence))
    return 0 if verdict in ("helps", "no_gain") else 1
