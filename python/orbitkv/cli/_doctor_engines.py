"""`orbitkv doctor --engine`: reports a server's state, or checks a hit between two servers."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import time
from typing import Any

from .._adapter.modes import Mode
from .._adapter.reasons import Reason
from .._identity.unknown import Unknown
from ._engine import OUTPUT_TOKENS, Completion, Engine
from ._identities import compare
from ._manager import Failure, Manager, printable
from ._outputs import BFLOAT16_NOISE, MIN_TOLERANCE, difference, new_prompt

# Saves and catalog updates run in the background, and no route of a server reports their end.
_SAVE_WAIT_S = 2
_MIN_PROMPT_TOKENS = 40
_PROBE_TOKENS = 4  # less than a block

_NO_HIT = (
    "no token hit. Check that both servers have the connector and log the same identity "
    "('OrbitKV blocks have'), that the first saves and the second loads (kv_role), and that "
    "`orbitkv doctor` passes on both hosts. A model with large blocks needs more --prompt-tokens. "
    "After a weight update, both need the same weights and the same weight version."
)
_NO_SGLANG_HIT = (
    "no token hit. Check that both servers have the HiCache backend, or both the linker, and log "
    "the same identity ('OrbitKV pages have'), that neither logs 'OrbitKV loses hits' or 'storage "
    "is off', and that `orbitkv doctor` passes on both hosts. After a weight update, both need the "
    "same weights and the same weight version."
)
_OFF = (
    "OrbitKV is off in {}, which does not work with this release of the engine. The engine's log "
    "has the cause. Upgrade orbitkv, or go back to a supported release."
)
_NO_MANAGER = (
    "{} has a host without a manager, so an engine there caches nothing. Run `orbitkv doctor` on "
    "each of its hosts."
)
_NO_METRICS = (
    "{} has no metrics of OrbitKV. Check that it has the connector, the HiCache backend or the "
    "linker. SGLang also needs --enable-metrics, and vLLM must not have --disable-log-stats."
)
_OWN_HIT = "the hit came from the server's own prefix cache; do both URLs lead to one server?"
_UNKNOWN_HIT = (
    "cannot tell how many tokens hit, because the second server is busy or has no /metrics; "
    "start it with --enable-prompt-tokens-details"
)
_OTHER_MODELS = (
    "the servers share blocks, but differ even without the cache. They probably have different "
    "weights under one orbitkv.model_fingerprint. Give each its own, and run `orbitkv drop`."
)
_WRONG_BLOCKS = (
    "the servers agree without the cache, so the restored blocks are probably wrong. Stop using "
    "the connector, run `orbitkv gpu-check` on both hosts, and run `orbitkv drop`."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--engine",
        metavar="URL",
        action="append",
        help="check a vLLM or SGLang server instead: its mode, its connection and why it declines "
        "tokens. With two servers, the second must also hit a prompt that the first prefilled, "
        "and match the log probabilities of a cold run (API key: $VLLM_API_KEY)",
    )
    parser.add_argument(
        "--prompt-tokens",
        metavar="N",
        type=int,
        default=2056,
        help="length of that prompt in tokens, if the model allows it (default: %(default)s)",
    )
    parser.set_defaults(usage_error=parser.error)


def _tolerance(first: Completion, cold: Completion, repeated: Completion) -> float:
    """Twice the rounding noise that these servers show without a restore.

    Other weights and wrong blocks must not pass as noise, so a sample that could include them
    counts only as much as bfloat16 explains.
    """
    between_servers = min(difference(first, cold), BFLOAT16_NOISE)
    after_own_hit = difference(repeated, cold)
    if repeated.loaded_tokens != 0:
        after_own_hit = min(after_own_hit, BFLOAT16_NOISE)
    return MIN_TOLERANCE + 2 * max(between_servers, after_own_hit)


def _hit_tokens(run: Completion, prompt_tokens: int) -> int | None:
    """The server's counters include other requests, so they serve only if there were none."""
    if run.cached_tokens is not None:
        return run.cached_tokens
    if run.loaded_tokens == 0 or run.asked_tokens == prompt_tokens:
        return run.loaded_tokens
    return None


def _why_no_hit(args: argparse.Namespace, target: Engine) -> str:
    advice = _NO_SGLANG_HIT if target.is_sglang else _NO_HIT
    with contextlib.suppress(Failure):  # This check also runs where no manager can be reached.
        if found := compare(Manager.of(args)).differences:
            return f"{advice} In the manager's cluster, {'; '.join(found)}"
    return advice


def _why_unshared(engine: Engine) -> str | None:
    """A newer adapter may have other reasons."""
    known = {each.label: each.value for each in Unknown}
    if causes := [known.get(label, f"of '{label}'") for label in engine.unshared()]:
        why = ", and ".join(causes)
        return printable(f"{engine.url} shares no blocks, because {why}. Its log has the details.")
    return None


def _print_run(title: str, url: str, hit_tokens: int | None, run: Completion) -> None:
    hit = "?" if hit_tokens is None else hit_tokens
    line = f"{title:9}{url}: {hit} tokens hit, first token after {1000 * run.first_token_s:.0f} ms"
    print(printable(line))


def _declined(engines: list[Engine]) -> list[dict[str, Any]]:
    return [
        {"engine": url, "operation": operation, "reason": reason, "tokens": tokens}
        for url, engine in {each.url: each for each in engines}.items()
        for (operation, reason), tokens in engine.declined_tokens().most_common()
    ]


def _print_declined(engine: str, operation: str, reason: str, tokens: int) -> None:
    """A newer connector may have other reasons."""
    why = next((known.value for known in Reason if known.label == reason), f"of '{reason}'")
    print(printable(f"declined {engine} did not {operation} {tokens} prompt tokens, because {why}"))


def _states(engines: list[Engine]) -> dict[str, Any]:
    modes = {each.url: each.mode() for each in engines}
    return {
        "declined": _declined(engines),
        "modes": {url: mode.label if mode else None for url, mode in modes.items()},
        "features_off": {each.url: each.features_off() for each in engines},
    }


def _print_states(states: dict[str, Any]) -> None:
    for url, label in states["modes"].items():
        if mode := next((each for each in Mode if each.label == label), None):
            print(printable(f"mode     {url}: {mode.label}, so {mode.value}"))
        for effect in states["features_off"][url]:
            print(printable(f"warning  {url}: a feature is off on this vLLM, so {effect}"))
    for row in states["declined"]:
        _print_declined(**row)


def _why_idle(engines: list[Engine], states: dict[str, Any]) -> str | None:
    """Why one of them would share nothing even with a manager."""
    if off := [url for url, label in states["modes"].items() if label == Mode.OFF.label]:
        return printable(_OFF.format(" and ".join(off)))
    return next(filter(None, map(_why_unshared, engines)), None)


def run(args: argparse.Namespace) -> int:
    if len(args.engine) > 2:
        args.usage_error("give --engine once, or twice: the server that computes, then the other")
    if args.prompt_tokens < _MIN_PROMPT_TOKENS:
        args.usage_error(f"--prompt-tokens must be at least {_MIN_PROMPT_TOKENS}")
    if len(args.engine) == 1:
        return _check_one(args)
    return _check_two(args)


def _check_one(args: argparse.Namespace) -> int:
    engine = Engine(args.engine[0])
    model, _ = engine.model()
    # vLLM has our metrics only after its first step.
    engine.prefill(model, new_prompt(_MIN_PROMPT_TOKENS)[:_PROBE_TOKENS])
    states = _states([engine])
    is_connected = engine.is_connected()
    problem = _why_idle([engine], states)
    if states["modes"][engine.url] is None:
        problem = printable(_NO_METRICS.format(engine.url))
    elif problem is None and is_connected is False:
        problem = printable(_NO_MANAGER.format(engine.url))
    if args.json:
        print(json.dumps({"connected": is_connected, "problem": problem, **states}, indent=2))
    else:
        _print_states(states)
        if is_connected is not None:
            state = "connected" if is_connected else "not connected"
            print(printable(f"manager  {engine.url}: {state}"))
        print(f"FAILED   {problem}" if problem else "ok       a second --engine also checks a hit")
    return 1 if problem else 0


def _check_two(args: argparse.Namespace) -> int:
    source, target = map(Engine, args.engine)
    (source_model, source_limit), (model, limit) = source.model(), target.model()
    length = min(args.prompt_tokens, min(source_limit, limit) - OUTPUT_TOKENS - 8)
    if length < _MIN_PROMPT_TOKENS:
        flag = "--context-length" if target.is_sglang else "--max-model-len"
        raise Failure(f"the servers' {flag} is too short for this check")
    prompt, salt = new_prompt(length), os.urandom(16).hex()

    first = source.complete(source_model, prompt)
    cold = target.complete(model, prompt, salt)
    repeated = target.complete(model, prompt, salt)
    time.sleep(_SAVE_WAIT_S)
    second = target.complete(model, prompt)

    runs = {"first": (source, first), "second": (target, second), "cold": (target, cold)}
    hits = {title: _hit_tokens(each, length) for title, (_, each) in runs.items()}
    error, tolerance = difference(second, cold), _tolerance(first, cold, repeated)
    states, problem = _states([source, target]), None
    if idle := _why_idle([source, target], states):
        problem = idle
    elif unconnected := [each.url for each in (source, target) if each.is_connected() is False]:
        effect = "no token hit. " if hits["second"] == 0 else ""
        problem = printable(effect + _NO_MANAGER.format(unconnected[0]))
    elif hits["cold"]:
        problem = "the cold run had a hit; does a proxy remove cache_salt from requests?"
    elif hits["second"] == 0:
        problem = _why_no_hit(args, target)
    elif second.loaded_tokens == 0:
        problem = _OWN_HIT
    elif error > tolerance and difference(first, cold) > tolerance:
        problem = _OTHER_MODELS
    elif error > tolerance:
        problem = _WRONG_BLOCKS
    elif hits["second"] is None:
        problem = _UNKNOWN_HIT

    if args.json:
        result = {"prompt_tokens": length, "difference": error, "tolerance": tolerance}
        times = {title: round(1000 * each.first_token_s, 1) for title, (_, each) in runs.items()}
        more = {"hit_tokens": hits, "first_token_ms": times, "problem": problem}
        print(json.dumps({**result, **more, **states}, indent=2))
    else:
        for title, (engine, each) in runs.items():
            _print_run(title, engine.url, hits[title], each)
        _print_states(states)
        print(f"log probabilities differ by {error:.4f} (tolerance {tolerance:.4f})")
        print(f"FAILED   {problem}" if problem else f"ok       a prompt of {length} tokens")
    return 1 if problem else 0
