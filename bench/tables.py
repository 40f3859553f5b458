"""The tables of the manual's performance pages, made from the outputs of the benchmarks."""

import json
import re
import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import rounds

Outputs = dict[str, str]  # by benchmark

CONTROL_LABEL = "A/A control"
GPUS = {"gpu": "50 GB/s", "slow-link": "12 GB/s"}
OPERATIONS = {"get": "Get", "mget": "Get 100 keys of", "put": "Put"}
PROTOCOLS = {"resp": "RESP", "grpc": "gRPC"}
VERSUS_FIGURES = ("keys_per_s", "cpu_us", "p99_us")
FULL_SERVERS = {
    "ocache": "OCache",
    "memcached": "memcached",
    "nginx": "nginx",
    "nginx-aio": "nginx with `aio threads`",
}
FULL_TIMINGS = {
    "cpu_us": "CPU per request, µs",
    "get_p99_ms": "p99 of hits, ms",
    "put_p99_ms": "p99 of misses with their fills, ms",
}
FULL_COUNTS = {
    "hits": "Hit rate ÷ that of an exact LRU cache of the same size",
    "read": "Disk bytes read per byte served",
    "written": "Write amplification",
    "peak_disk": "Peak disk usage ÷ the disk limit",
    "refused_percent": "Requests whose fill was rejected, %",
}


def table(header: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    if not rows:
        raise ValueError(f"a benchmark gave no rows for the table of {', '.join(header)}")
    lines = [f"| {' | '.join(map(str, row))} |" for row in (header, *rows)]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join(lines) + "\n"


def results_of(outputs: Outputs, benchmark: str) -> rounds.Results:
    results: rounds.Results = json.loads(outputs[benchmark])
    return results


def spread_of(measured: rounds.Rounds, name: str, figure: str) -> str:
    return rounds.spread(rounds.column(measured, name, figure))


def percent(noise: float) -> str:
    return f"{100 * (noise - 1):.0f} %"


def noise_of(measured: rounds.Rounds, figure: str, ours: str) -> str:
    return percent(rounds.noise(measured, figure, ours))


def resume_cells(measured: rounds.Rounds, name: str) -> list[str]:
    if name == "orbitkv":
        ratio = ""
    elif name == rounds.CONTROL:
        ratio = f"noise of {noise_of(measured, 'ttft_ms', 'orbitkv')}"
    else:
        ratio = str(rounds.over_ours(measured, "ttft_ms", "orbitkv", name))
    tokens = statistics.fmean(rounds.column(measured, name, "prefill_tokens"))
    return [spread_of(measured, name, "ttft_ms"), ratio, f"{tokens:,.0f}"]


def resume_tables(benchmark: str, release: str, outputs: Outputs) -> list[str]:
    results = results_of(outputs, benchmark)
    header = [f"vLLM {release}"]
    rows = {name: [CONTROL_LABEL if name == rounds.CONTROL else name] for name in results["moved"]}
    for event, when in ("moved", "on a second host"), ("restarted", "after a restart"):
        header += [f"TTFT {when}, ms", "÷ orbitkv's", "Prefill tokens"]
        for name, row in rows.items():
            row += resume_cells(results[event], name)
    return [table(header, list(rows.values()))]


def modelled_tables(outputs: Outputs) -> list[str]:
    rows: dict[str, dict[str, object]] = {}
    for gpu in GPUS:
        measured = results_of(outputs, gpu)["modelled"]
        for case in measured["pool"][0]:
            ratio = rounds.ours_over(measured, case, "pool", "offloading")
            rows.setdefault(case, dict.fromkeys(GPUS, ""))[gpu] = ratio
    lines = [[case, *columns.values()] for case, columns in rows.items()]
    return [table(["Modelled link to the GPU", *GPUS.values()], lines)]


def file_tier_tables(outputs: Outputs) -> list[str]:
    rows = []
    for figure in ("read", "write"):
        for size, measured in results_of(outputs, "file-tier").items():
            rates = [spread_of(measured, name, figure) for name in ("orbitkv", "file tier")]
            ratio = rounds.ours_over(measured, figure, "orbitkv", "file tier")
            noise = noise_of(measured, figure, "orbitkv")
            rows.append([f"{figure.title()} {size}", *rates, ratio, noise])
    header = ["Blocks", "SSD tier, GB/s", "vLLM's file tier, GB/s", "Speedup", "A/A noise"]
    return [table(header, rows)]


def full_tables(outputs: Outputs) -> list[str]:
    results, (_ocache, *rivals) = results_of(outputs, "full"), FULL_SERVERS
    measured = results["fills"]
    fewest = min(min(rounds.column(measured, name, "p99_requests")) for name in FULL_SERVERS)
    if fewest < rounds.MIN_P99_REQUESTS:
        raise ValueError("the run of the full cache has too few requests for a p99")
    figures: list[list[str]] = [
        [label, *(spread_of(measured, name, figure) for name in FULL_SERVERS)]
        for figure, label in FULL_TIMINGS.items()
    ]
    for figure, label in FULL_COUNTS.items():
        medians = (rounds.median_of(measured, name, figure) for name in FULL_SERVERS)
        figures.append([label, *map(rounds.rounded, medians)])
    written = rounds.rounded(rounds.median_of(results["updates"], "ocache", "written"))
    label = "Write amplification with 32 KB values and 30 % updates"
    figures.append([label, written, *("" for _ in rivals)])
    ratios = [
        [
            label.partition(",")[0],
            *(rounds.over_ours(measured, figure, "ocache", name) for name in rivals),
            noise_of(measured, figure, "ocache"),
        ]
        for figure, label in FULL_TIMINGS.items()
    ]
    return [
        table(["", *FULL_SERVERS.values()], figures),
        table(["Alternative ÷ OCache", *(FULL_SERVERS[n] for n in rivals), "A/A noise"], ratios),
    ]


def versus_cases(outputs: Outputs) -> list[tuple[str, rounds.Rounds]]:
    """With their titles, those over RESP first."""
    cases = []
    results = results_of(outputs, "versus")
    for case in sorted(results, key=lambda name: not name.startswith("resp")):
        protocol, operation, size, clients = case.split("-")
        size, clients = re.sub(r"(?<=\d)(?=\D)", " ", size), clients.replace("x", " \u00d7 ")
        title = f"{OPERATIONS[operation]} {size}, {clients}, {PROTOCOLS[protocol]}"
        cases.append((title, results[case]))
    return cases


def valkey_of(measured: rounds.Rounds) -> str:
    return "valkey-aof" if "valkey-aof" in measured else "valkey"


def has_p99(measured: rounds.Rounds, rival: str) -> bool:
    fewest = min(min(rounds.column(measured, name, "requests")) for name in ("ocache", rival))
    return fewest >= rounds.MIN_P99_REQUESTS


def valkey_tables(outputs: Outputs) -> list[str]:
    rates, latencies = [], []
    for title, measured in versus_cases(outputs):
        valkey = valkey_of(measured)
        speed, cpu, p99 = (rounds.ours_over(measured, f, "ocache", valkey) for f in VERSUS_FIGURES)
        if not speed.is_only_noise:
            rate = rounds.rounded(rounds.median_of(measured, "ocache", "keys_per_s"))
            rates.append([title, rate, speed, percent(speed.noise), cpu])
        if has_p99(measured, valkey) and not p99.is_only_noise:
            medians = (rounds.median_of(measured, name, "p99_us") for name in ("ocache", valkey))
            latencies.append([title, *map(rounds.rounded, medians), p99, percent(p99.noise)])
    return [
        table(["Case", "Keys/s", "÷ Valkey's", "A/A noise", "CPU per key ÷ Valkey's"], rates),
        table(["p99 latency", "OCache, µs", "Valkey, µs", "÷ Valkey's", "A/A noise"], latencies),
    ]


def memcached_tables(outputs: Outputs) -> list[str]:
    """Without pipelined gets: memcached flushes after each, so its clients use one multi-get."""
    rows = []
    for title, measured in versus_cases(outputs):
        if title.endswith("RESP") and not title.startswith("Get 100 B, 8 "):
            speed = rounds.ours_over(measured, "keys_per_s", "ocache", "memcached")
            cpu = rounds.ours_over(measured, "cpu_us", "ocache", "memcached")
            if not speed.is_only_noise:
                rows.append([title, speed, percent(speed.noise), cpu])
    return [table(["OCache ÷ memcached", "Throughput", "A/A noise", "CPU per key"], rows)]


@dataclass(frozen=True)
class Section:
    cache: str
    heading: str
    benchmarks: tuple[str, ...]
    tables: Callable[[Outputs], list[str]]  # that come first under the heading


SECTIONS = [
    Section(
        "kv",
        "TTFT after rerouting or an engine restart",
        ("resume",),
        partial(resume_tables, "resume", "0.36"),
    ),
    Section(
        "kv",
        "Compared with LMCache",
        ("resume-lmcache",),
        partial(resume_tables, "resume-lmcache", "0.32"),
    ),
    Section("kv", "TTFT on a modelled GPU", tuple(GPUS), modelled_tables),
    Section("kv", "Compared with vLLM's file tier", ("file-tier",), file_tier_tables),
    Section("object", "A full cache on disk", ("full",), full_tables),
    Section("object", "Throughput and latency beside Valkey", ("versus",), valkey_tables),
    Section("object", "Beside memcached in memory", ("versus",), memcached_tables),
]
