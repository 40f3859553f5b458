"""The rows of bench/kv/gpu. In each round, every contender gets the same token ids."""

import contextlib
import functools
import itertools
import random
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import kvssd
import workloads
from call_times import timeline_of
from gpu_servers import BLOCK_TOKENS, REHEARSAL, new_tokens, scaled, whole_blocks
from kvharness import wait_for
from rounds import Figures

NO_CACHE = "none"
WRONG = "hits unlike the engine's own"  # The run fails unless this figure is 0.
DECODERS = 32
# The tokens of vLLM's own cache. The large one holds the longest hit beside the decoding requests.
LARGE_CACHE, SMALL_CACHE = 114688, 32768
PLACES = {False: "idle", True: "busy"}


class Hit(NamedTuple):
    prompt: list[int]
    cached: int


class Row(NamedTuple):
    """A contender first serves the `earlier` prompts. `play` measures one round on it."""

    earlier: list[list[int]]
    play: Callable[[Any, int], Figures]


def _hit(prefix: list[int], new: int) -> Hit:
    return Hit(prefix + new_tokens(scaled(new)), len(prefix))


def _prefix(tokens: int) -> list[int]:
    return list(new_tokens(whole_blocks(tokens)))


def _p99_ms(times_s: Sequence[float]) -> float:
    gaps_s = [later - earlier for earlier, later in itertools.pairwise(times_s)]
    return 1000 * statistics.quantiles(gaps_s, n=100, method="inclusive")[-1]


@contextlib.contextmanager
def _beside_decoders(server: Any, is_busy: bool = True) -> Iterator[list[float]]:
    """Empties vLLM's cache first. Afterwards the list has the times of the decoders' steps.

    They all get a token in each step, so only one streams, and the API server keeps up.
    """
    server.empty_own_cache()
    server.run_steps()
    steps_s: list[float] = []
    if not is_busy:
        yield steps_s
        return
    has_ended, outputs = threading.Event(), 2000 if REHEARSAL else 4000
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        for is_last in [False] * (1 if REHEARSAL else DECODERS - 1) + [True]:
            call = server.start(new_tokens(scaled(100)), outputs, stream=is_last)
            stack.callback(call.close)
        times_s = call.reply.token_times_s
        reading = thread.submit(call.read, lambda: not has_ended.is_set())
        try:
            wait_for(lambda: len(times_s) >= 10 or reading.done(), "the decoders", poll_s=0.002)
            first = len(times_s) - 1
            yield steps_s
            last = len(times_s) + 2
            wait_for(lambda: len(times_s) >= last or reading.done(), "the decoders", poll_s=0.002)
            assert not reading.done(), "the decoders have ended too early"
            steps_s += times_s[first:last]
        finally:
            has_ended.set()


def _mean_ttft_ms(server: Any, hits: Sequence[Hit], figures: Figures) -> float:
    """They are sent at once. A short hit is counted, because it makes the time meaningless."""
    time.sleep(random.uniform(0.01, 0.02))  # So they arrive in any part of a step.
    with ThreadPoolExecutor(len(hits)) as threads:
        replies = list(threads.map(server.ask, (hit.prompt for hit in hits)))
    for hit, reply in zip(hits, replies, strict=True):
        if server.name != NO_CACHE and reply.cached < hit.cached:
            figures["hits that fell short"] += 1
    return 1000 * statistics.fmean(reply.first_token_s for reply in replies)


def _title(cached: int, new: int, is_busy: bool) -> str:
    return f"TTFT ms, {cached:,} + {new:,}, {PLACES[is_busy]}"


def _overlapped_passes(server: Any) -> float:
    series = "vllm:orbitkv_operation_seconds_count{"
    lines = server.get("/metrics")[1].splitlines()
    return sum(float(n.split()[-1]) for n in lines if n.startswith(series) and '"overlap"' in n)


def logprobs() -> Row:
    """A hit with few new tokens waits for most of its copy, and one with many overlaps it."""
    cases = [(256, 20), (2048, 20), (8192, 512), (32768, 20), (32768, 2000)]

    def play(server: Any, number: int) -> Figures:
        if number > 0 or not server.manager:
            return {}
        figures: Figures = {"hits": len(cases), WRONG: 0}
        overlapped = _overlapped_passes(server)
        verified = server.manager.metric("orbitkv_load_verified_bytes_total")
        loaded = server.manager.metric("orbitkv_load_bytes_total")
        for cached, new in cases:
            prompt, own = server.saved_prompt(cached, scaled(new))
            restored = server.ask_logprobs(prompt)
            if (restored.cached, restored.logprobs) != (own.cached, own.logprobs):
                print(f"{server.name}, {cached} + {new}:\n{own}\n{restored}")
                figures[WRONG] += 1
        verified = server.manager.metric("orbitkv_load_verified_bytes_total") - verified
        loaded = server.manager.metric("orbitkv_load_bytes_total") - loaded
        return figures | {
            "overlapped passes": _overlapped_passes(server) - overlapped,
            "% of bytes verified by the manager": 100 * verified / loaded,
        }

    return Row([], play)


def hits() -> Row:
    """The short ones have more samples in a round, because their place in a step matters."""
    samples = {256: 4, 8192: 1, 32768: 1}
    prefixes = {
        (cached, new): [_prefix(cached) for _ in range(count)]
        for cached, count in samples.items()
        for new in (64, 512)
    }

    @functools.cache
    def prompts(_number: int, _is_busy: bool) -> dict[tuple[int, int], list[Hit]]:
        return {case: [_hit(each, case[1]) for each in own] for case, own in prefixes.items()}

    def play(server: Any, number: int) -> Figures:
        figures: Figures = {"hits that fell short": 0}
        for is_busy in PLACES:
            with _beside_decoders(server, is_busy):
                for case, own in prompts(number, is_busy).items():
                    times_ms = [_mean_ttft_ms(server, [hit], figures) for hit in own]
                    figures[_title(*case, is_busy)] = statistics.fmean(times_ms)
        return figures

    return Row(list(itertools.chain(*prefixes.values())), play)


@functools.cache
def _long_prefix() -> list[int]:
    return _prefix(100000)


def long_hits() -> Row:
    """Without a cache each takes many seconds, so that has only the shortest case, once."""
    prefix, cases = _long_prefix(), [(64, False), (512, False), (512, True), (1500, True)]
    prompt = functools.cache(lambda _number, new, _is_busy: _hit(prefix, new))

    def play(server: Any, number: int) -> Figures:
        figures: Figures = {"hits that fell short": 0}
        for new, is_busy in cases:
            if server.name == NO_CACHE and (number > 0 or new > 64):
                continue
            with _beside_decoders(server, is_busy):
                time_ms = _mean_ttft_ms(server, [prompt(number, new, is_busy)], figures)
            figures[_title(100000, new, is_busy)] = time_ms
        return figures

    return Row([prefix], play)


def floor() -> Row:
    """Hits in vLLM's own cache, which no cache in host memory can beat."""

    def play(server: Any, number: int) -> Figures:
        figures: Figures = {"hits that fell short": 0}
        for is_busy in PLACES:
            with _beside_decoders(server, is_busy):
                server.ask([*_long_prefix(), 3])
                for cached in 8192, 32768, 100000:
                    hit = _hit(_long_prefix()[: whole_blocks(cached)], 512)
                    title = f"floor ms, {cached:,} + 512, {PLACES[is_busy]}"
                    figures[title] = _mean_ttft_ms(server, [hit], figures)
        return figures

    return Row([_long_prefix()], lambda server, number: {} if number else play(server, number))


def timeline() -> Row:
    """Writes when the engine's main calls ran during single hits, beside the engine's log."""

    def play(server: Any, number: int) -> Figures:
        figures: Figures = {"hits that fell short": 0}
        for cached in () if number else (8192, 32768, 100000):
            hit, title = _hit(_long_prefix()[: whole_blocks(cached)], 512), f"{cached}+512"
            with _beside_decoders(server), timeline_of(server, title) as replies:
                replies.append(server.ask(hit.prompt))
            figures[_title(cached, 512, True)] = 1000 * replies[0].first_token_s
        return figures

    return Row([_long_prefix()], play)


def bursts() -> Row:
    prefixes = [_prefix(2048) for _ in range(48)]
    prompts = functools.cache(lambda _number, count: [_hit(p, 20) for p in prefixes[:count]])

    def play(server: Any, number: int) -> Figures:
        figures: Figures = {"hits that fell short": 0}
        with _beside_decoders(server):
            time_ms = _mean_ttft_ms(server, prompts(number, 48), figures)
        figures["mean TTFT ms, 48 x (2,048 + 20), busy"] = time_ms
        with _beside_decoders(server) as steps_s:
            _mean_ttft_ms(server, prompts(number, 20), figures)
        figures["p99 ms per token, burst of 20 hits"] = _p99_ms(steps_s)
        return figures

    return Row(prefixes, play)


def token_times() -> Row:
    """Ten requests, one after another, with pauses that give a round over 200 steps."""
    prefixes = [_prefix(8192) for _ in range(10)]

    @functools.cache
    def prompts(_number: int) -> dict[str, list[Hit]]:
        misses = [_hit([], 2048) for _ in prefixes]
        return {"loads": [_hit(each, 64) for each in prefixes], "saves": misses}

    def play(server: Any, number: int) -> Figures:
        figures: Figures = {"hits that fell short": 0}
        for kind, own in prompts(number).items():
            with _beside_decoders(server) as steps_s:
                for hit in own:
                    _mean_ttft_ms(server, [hit], figures)
                    time.sleep(0.1)
            figures[f"p99 ms per token, beside {kind}"] = _p99_ms(steps_s)
            figures[f"mean ms per token, beside {kind}"] = (
                1000 * (steps_s[-1] - steps_s[0]) / (len(steps_s) - 1)
            )
        return figures

    return Row(prefixes, play)


def _serve(server: Any, workload: workloads.Workload) -> tuple[float, list[Any]]:
    """Requests per second, and the replies."""
    start_s = time.perf_counter()
    with ThreadPoolExecutor(workload.clients) as threads:
        replies = list(threads.map(lambda r: server.ask(r.prompt, r.outputs), workload.requests))
    return len(replies) / (time.perf_counter() - start_s), replies


def misses() -> Row:
    workload = functools.cache(lambda _: workloads.misses(72, scaled(1024), scaled(64), 24))

    def play(server: Any, number: int) -> Figures:
        return {"requests per s, no hits": _serve(server, workload(number))[0]}

    return Row([], play)


def conversations() -> Row:
    count = 32
    turns = workloads.turns(count, scaled(4 * SMALL_CACHE // count), scaled(100), scaled(32), 6)
    earlier = [request.prompt for request in next(turns).requests]
    workload = functools.cache(lambda _: next(turns))

    def play(server: Any, number: int) -> Figures:
        rate, replies = _serve(server, workload(number))
        tokens = sum(len(request.prompt) for request in workload(number).requests)
        return {
            "requests per s, conversations": rate,
            "mean TTFT ms, conversations": 1000
            * statistics.fmean(r.first_token_s for r in replies),
            "% of their tokens cached": 100 * sum(reply.cached for reply in replies) / tokens,
        }

    return Row(earlier, play)


def move(first: Any, second: Any) -> Figures:
    """A conversation begins on one engine, and goes on at another, whose manager is a peer."""
    figures: Figures = {"hits that fell short": 0}
    for cached in 2048, 8192, 15360:
        prefix = _prefix(cached)
        title = f"TTFT ms, {cached:,} + 512"
        figures[f"{title}, prefill"] = _mean_ttft_ms(first, [_hit([], cached + 512)], figures)
        first.ask([*prefix, 3])
        first.empty_own_cache()
        first.manager.sync()
        before = kvssd.tiers(second.manager)["remote"]
        figures[f"{title}, from the peer"] = _mean_ttft_ms(second, [_hit(prefix, 512)], figures)
        blocks = kvssd.tiers(second.manager)["remote"] - before
        figures[f"% of {cached:,} read from the peer"] = 100 * blocks * BLOCK_TOKENS / len(prefix)
    return figures


# By the size of vLLM's cache. The misses come when the host's caches are full.
ROWS: dict[int, list[Callable[[], Row]]] = {
    LARGE_CACHE: [logprobs, hits, long_hits, floor, timeline, token_times, bursts],
    SMALL_CACHE: [conversations, misses],
}
