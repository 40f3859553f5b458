"""Measure an engine's time to first token, or the manager alone, or replay a request trace.

It fills the caches, which evicts other blocks, but it drops and resets nothing. Without --engine,
run it on the manager's host.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import statistics
import time
from typing import Any

from .._client.cache import Cache, Namespace
from . import _bench_engine
from ._manager import Failure, Manager, add_socket_argument, percent, print_table, size
from ._progress import with_progress
from ._trace import read_trace

_HASH_BYTES = 32
_PROMPTS = 200


def _block_size(text: str) -> int:
    match = re.fullmatch(r"(\d{1,12}) *(?:([kmg])i?)?b?", text.strip().lower())
    nbytes = int(match[1]) << 10 * " kmg".index(match[2] or " ") if match else 0
    if nbytes < 256:
        raise argparse.ArgumentTypeError(f"{text!r} is not a size of 256 bytes or more, like 64KiB")
    return nbytes


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive whole number")
    return int(text)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_socket_argument(parser)
    add = parser.add_argument
    add("--trace", metavar="FILE", help="replay this trace (JSON lines with hash_ids; - for stdin)")
    add("--block-size", metavar="SIZE", type=_block_size, default="64KiB", help="default: 64KiB")
    add("--blocks", metavar="N", type=_positive, default=128, help="per prompt (default: 128)")
    add(
        "--prompts",
        metavar="N",
        type=_positive,
        help=f"default: {_PROMPTS}, or with --engine {_bench_engine.SAMPLES} of each kind",
    )
    add(
        "--engine",
        metavar="URL",
        help="send conversations and documents to this vLLM or SGLang server, overflow its own "
        "cache, and tell whether OrbitKV helps (API key: $VLLM_API_KEY)",
    )
    add(
        "--prompt-tokens",
        metavar="N",
        type=_positive,
        help=f"length of its documents (default: up to {_bench_engine.DOCUMENT_TOKENS})",
    )
    add(
        "--cache-tokens",
        metavar="N",
        type=_positive,
        help="size of its own cache (default: as it reports)",
    )
    parser.set_defaults(usage_error=parser.error)


class _Engine:
    """Plays an engine. Each block begins with its hash, so that a restore can be verified."""

    def __init__(self, cache: Cache, blocks: Namespace, longest: int) -> None:
        self._blocks, self._size = blocks, blocks.block_bytes
        self._data = cache.allocate(longest * self._size)
        self._out = cache.allocate(longest * self._size)
        self.seconds: dict[str, list[float]] = {"lookup": [], "restore": [], "save": []}
        self.restored = self.saved = 0

    def _timed(self, name: str, hashes: list[bytes], *buffer: memoryview) -> int:
        start_s = time.perf_counter()
        count: int = getattr(self._blocks, name)(hashes, *buffer)
        self.seconds[name].append(time.perf_counter() - start_s)
        return count

    def lookup(self, hashes: list[bytes]) -> None:
        self._timed("lookup", hashes)

    def restore(self, hashes: list[bytes]) -> int:
        count = self._timed("restore", hashes, self._out[: len(hashes) * self._size])
        for i in range(count):
            if self._out[i * self._size : i * self._size + _HASH_BYTES] != hashes[i]:
                raise Failure("a restored block has wrong bytes")
        self.restored += count
        return count

    def save(self, hashes: list[bytes], cached: int = 0) -> None:
        for i, each in enumerate(hashes):
            self._data[i * self._size : i * self._size + _HASH_BYTES] = each
        count = self._timed("save", hashes, self._data[: len(hashes) * self._size])
        self.saved += max(count - cached, 0)


def _random_chains(count: int, length: int) -> list[list[bytes]]:
    return [[os.urandom(_HASH_BYTES) for _ in range(length)] for _ in range(count)]


def _summary(engine: _Engine, block_bytes: int) -> dict[str, Any]:
    moved = {"restore": engine.restored, "save": engine.saved}
    return {
        name: {
            "median_us": round(1e6 * statistics.median(seconds)),
            "p99_us": round(1e6 * sorted(seconds)[len(seconds) * 99 // 100]),
            "bytes_per_second": round(moved.get(name, 0) * block_bytes / sum(seconds)),
        }
        for name, seconds in engine.seconds.items()
        if seconds
    }


def _print(result: dict[str, Any]) -> None:
    print(
        f"{result['requests']} requests, {result['blocks']} blocks of "
        f"{size(result['block_bytes'])}, {result['restored_blocks']} restored"
    )
    print(f"prefix hit ratio: {percent(result['restored_blocks'], result['blocks'])}\n")
    rows = [["CALL", "MEDIAN", "P99", "THROUGHPUT"]]
    for name, call in result["calls"].items():
        speed = f"{size(call['bytes_per_second'])}/s" if call["bytes_per_second"] else "-"
        rows.append([name, f"{call['median_us']} us", f"{call['p99_us']} us", speed])
    print_table(rows)


def run(args: argparse.Namespace) -> int:
    if args.engine and args.trace:
        args.usage_error("give either --engine or --trace")
    if args.engine:
        return _bench_engine.run(args)
    if args.prompt_tokens or args.cache_tokens:
        args.usage_error("--prompt-tokens and --cache-tokens need --engine")
    requests = (
        [request for request in read_trace(args.trace) if request]
        if args.trace
        else _random_chains(args.prompts or _PROMPTS, args.blocks)
    )
    with Manager.of(args).connect(args.socket, "orbitkv bench") as cache:
        blocks = cache.namespace(f"orbitkv bench {os.urandom(16).hex()}", args.block_size)
        engine = _Engine(cache, blocks, max(map(len, requests)))
        for hashes in with_progress(requests, "requests"):
            if args.trace:
                engine.save(hashes, engine.restore(hashes))
            else:
                engine.save(hashes)
                engine.lookup(hashes)
                engine.restore(hashes)
        if blocks.save([os.urandom(_HASH_BYTES)], bytes(args.block_size)) != 1:
            raise Failure("the manager no longer stores blocks, so the figures would be wrong")
    total = sum(map(len, requests))
    result = {
        "requests": len(requests),
        "blocks": total,
        "block_bytes": args.block_size,
        "restored_blocks": engine.restored,
        "hit_ratio": engine.restored / total,
        "calls": _summary(engine, args.block_size),
    }
    if args.json:
        print(json.dumps(result, indent=2))
    else:
        _print(result)
    return 0
