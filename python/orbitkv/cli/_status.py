"""Show what served the prompts, members, pools, hit rates by tier and misses by reason.

It also shows the cluster's recent hit rate beside its ceiling with unlimited capacity, models and
retentions. Other counts are totals since each manager started. It queries every member's HTTP port.
"""

from __future__ import annotations

import argparse
import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from . import _ceiling, _identities, _peer_reads
from ._manager import (
    Failure,
    Manager,
    name_list,
    percent,
    print_table,
    printable,
    shards_by_node,
    size,
)
from ._placement import print_hosts

_NAMESPACES_SHOWN = 20
_GAUGES = {
    "pool_used_bytes": "pool_used_bytes",
    "pool_capacity_bytes": "pool_capacity_bytes",
    "ssd_used_bytes": "ssd_used_bytes",
    "ssd_capacity_bytes": "ssd_capacity_bytes",
    "blocks": "cache_resident_blocks",
    "wanted_tokens": "prompt_wanted_tokens_total",
    "usable_tokens": "prompt_usable_tokens_total",
    "retentions": "retentions",
    "retained_bytes": "tenant_retained_bytes",
    "retain_limit_bytes": "tenant_retain_limit_bytes",
    "surplus_bytes": "pooling_surplus_bytes",
    "moved_out_bytes": "pooling_moved_bytes_total",
    "moved_in_bytes": "pooling_received_bytes_total",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--local", action="store_true", help="do not query the other members")


def address_problems(cluster: dict[str, Any]) -> list[str]:
    nodes = defaultdict(list)
    for member in cluster["members"]:
        nodes[member["endpoint"]].append(member["node_id"])
    return [
        f"{name_list(names)} have the same address, {address}; give each an --addr that peers reach"
        for address, names in sorted(nodes.items())
        if len(names) > 1
    ]


def stray_problem(cluster: dict[str, Any] | None) -> str | None:
    if not cluster or not (nodes := cluster.get("placement", {}).get("never_joined")):
        return None
    return (
        f"none of the listed catalog nodes ({name_list(nodes)}) has ever joined the cluster "
        f"'{cluster['name']}'; check --cluster-name, --etcd-endpoints and --catalog-nodes"
    )


def _reported_problems(members: Iterable[dict[str, Any]]) -> list[str]:
    reporters = defaultdict(list)
    for member in members:
        for problem in member.get("link_problems", []):
            reporters[problem].append(member["node_id"])
        if problem := member.get("stray_problem"):
            reporters[problem].append(member["node_id"])
    return [f"{text} (seen from {name_list(nodes)})" for text, nodes in sorted(reporters.items())]


def _count_engines(instances: Iterable[str]) -> int:
    """Each vLLM engine has at most one scheduler here, and one worker of each rank. An SGLang rank
    has one more connection for each host pool, or for its linker's copies."""
    names = Counter(name for name in instances if not re.fullmatch(r"sglang-\d+-pool", name))
    by_id: Counter[str] = Counter()  # Several engines can have one id.
    for name in list(names):
        if found := re.fullmatch(r"(vllm.*)-(scheduler|worker-.*)", name):
            by_id[found[1]] = max(by_id[found[1]], names.pop(name))
    return by_id.total() + names.total()


def _figures(manager: Manager, status: dict[str, Any]) -> dict[str, Any]:
    metrics = manager.metrics()
    misses = metrics.by_label("remote_misses_total")
    misses |= {f"ssd_{reason}": n for reason, n in metrics.by_label("ssd_misses_total").items()}
    for reason, count in metrics.by_label("shared_misses_total").items():
        misses[f"shared_{reason}"] = count
    instances = manager.call("GET", "/instances")["instances"]
    demand = metrics.by_label("demand_blocks_total")
    missed = sum(demand.values()) - demand.get("hit", 0)
    predicts = metrics.total("prediction_queried_blocks") > 0
    return {
        "problem": status["problem"],
        "link_problems": [
            f"{peer['node_id']} at {peer['endpoint']} {peer['link_problem']}"
            for peer in (status["cluster"] or {}).get("members", [])
            if "link_problem" in peer
        ],
        "peer_reads": _peer_reads.reads_by_peer((status["cluster"] or {}).get("members", [])),
        "stray_problem": stray_problem(status["cluster"]),
        "ssd_problems": status.get("ssd_problems", []),
        "notes": status.get("notes", []),
        "shared_tier": status.get("shared"),
        "drain": (status["cluster"] or {}).get("pooling", {}).get("drain"),
        **{key: metrics.total(name) for key, name in _GAUGES.items()},
        "prompt_tokens": metrics.by_label("prompt_tokens_total"),
        "engines": _count_engines(row["id"] for row in instances),
        "blocks_by_tier": metrics.by_label("demand_hit_blocks_total") | {"miss": missed},
        "queried_blocks": sum(demand.values()),
        "lookup_blocks": metrics.by_label("lookup_blocks_total"),
        "misses_by_reason": {reason: count for reason, count in misses.items() if count},
        "missed_blocks": metrics.by_label("demand_missed_blocks_total"),
        "predicted_hit_ratio": metrics.ratios("predicted_hit_ratio") if predicts else {},
        "catalog_copies": metrics.total("catalog_block_owners"),
        "namespaces": manager.call("GET", "/namespaces")["namespaces"],
    }


def _merge_namespaces(rows: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """The largest comes first. Only a member whose engine has opened one knows its model."""
    merged: dict[str, dict[str, Any]] = {}
    for row in rows:
        empty = {"name": row["name"], "model": None, "dram_bytes": 0, "ssd_bytes": 0, "engines": 0}
        total = merged.setdefault(row["name"], empty)
        total["model"] = total["model"] or row.get("model")
        total["dram_bytes"] += row["block_bytes"] * row["blocks"]
        total["ssd_bytes"] += row["block_bytes"] * row["ssd_blocks"]
        total["engines"] += _count_engines(row["instances"])
    return sorted(merged.values(), key=lambda n: (-n["dram_bytes"] - n["ssd_bytes"], n["name"]))


def _peer_figures(manager: Manager, member: dict[str, Any]) -> dict[str, Any]:
    try:
        peer = manager.peer(member)
        status = peer.status()
        if (status["cluster"] or {}).get("node_id") != member["node_id"]:
            raise Failure(f"another manager answers at {peer.address}")
        return _figures(peer, status)
    except Failure as failure:
        return {"error": str(failure)}


def _collect(manager: Manager, local: bool) -> dict[str, Any]:
    status = manager.status()
    cluster = status["cluster"] or {"name": None, "node_id": "local", "members": [], "shards": []}
    members = {member["node_id"]: member for member in cluster["members"]}
    peers = [] if local else [m for name, m in members.items() if name != cluster["node_id"]]
    with ThreadPoolExecutor(32) as pool:
        for i, figures in enumerate(pool.map(_peer_figures, [manager] * len(peers), peers)):
            peers[i].update(figures)
    absent = sorted(shards_by_node(cluster).keys() - members.keys())
    own = members.setdefault(cluster["node_id"], {"node_id": cluster["node_id"]})
    own.update(_figures(manager, status))
    namespaces = [row for member in members.values() for row in member.pop("namespaces", [])]
    readers = {name: member.pop("peer_reads", None) for name, member in members.items()}
    for member in members.values():
        member.pop("recent_reads", None)  # That is only one reader's view of it.
    return {
        "version": status["version"],
        "ceiling": _ceiling.collect(manager, local),
        "identities": _identities.compare(manager, local)._asdict(),
        "cluster": cluster["name"],
        "members": [members[name] for name in sorted(members)],
        "namespaces": _merge_namespaces(namespaces),
        "shards": cluster["shards"],
        "catalog_nodes": shards_by_node(cluster),
        "next_placement": cluster.get("placement", {}).get("next"),
        "absent_catalog_nodes": absent,
        "peer_reads": _peer_reads.summarize(readers),
        "sharing_problems": address_problems(cluster) + _reported_problems(members.values()),
    }


def _member_row(member: dict[str, Any], shown: list[str]) -> list[object]:
    row = [member["node_id"], member.get("endpoint", "-")]
    if "blocks" not in member:
        return [*row, member.get("error", "not asked")]
    tiers, asked = member["blocks_by_tier"], member["queried_blocks"]
    return [
        *row,
        "not ready" if member["problem"] else "draining" if member["drain"] else "ready",
        member["engines"],
        *(
            f"{size(member[f'{tier}_used_bytes'])} / {size(capacity)}" if capacity else "-"
            for tier in ("pool", "ssd")
            for capacity in [member[f"{tier}_capacity_bytes"]]
        ),
        asked,
        *(percent(tiers[tier], asked) if tier in tiers else "-" for tier in shown),
    ]


def _print_prompts(members: list[dict[str, Any]]) -> None:
    counts = {m["node_id"]: Counter[str](m.get("prompt_tokens", {})) for m in members}
    rows = [(name, tokens) for name, tokens in counts.items() if tokens.total()]
    if len(rows) > 1:
        rows.append(("(all)", sum((tokens for _, tokens in rows), Counter[str]())))
    if not rows:
        return
    table: list[list[object]] = [["NODE", "PROMPT TOKENS", "ENGINE CACHE", "ORBITKV", "PREFILL"]]
    for name, tokens in rows:
        sources = (tokens[source] for source in ("engine", "orbitkv", "prefill"))
        table.append([name, tokens.total(), *(percent(n, tokens.total()) for n in sources)])
    print_table(table)
    if not rows[-1][1]["orbitkv"]:
        print("OrbitKV serves a prefix once an engine has evicted it, restarted, or never had it.")
    print()


def _print_pools(members: list[dict[str, Any]]) -> None:
    if reporting := [member for member in members if member.get("wanted_tokens")]:
        rows = [["NODE", "TOKENS LOOKED UP", "USABLE HITS"]]
        for m in reporting:
            wanted = m["wanted_tokens"]
            rows.append([m["node_id"], wanted, percent(m["usable_tokens"], wanted)])
        print()
        print_table(rows)
    if curves := {m["node_id"]: c for m in members if (c := m.get("predicted_hit_ratio"))}:
        scales = list(next(iter(curves.values())))
        rows = [[name, *(percent(c.get(s, 0), 1) for s in scales)] for name, c in curves.items()]
        print()
        print_table([["DRAM HITS WITH A POOL OF", *(f"{scale}x" for scale in scales)], *rows])
        print("Each row is one pool alone. SSDs and peers may already supply these hits.")
    if retaining := [member for member in members if member.get("retentions")]:
        rows = [["NODE", "RETENTIONS", "RETAINED"]]
        for m in retaining:
            used = f"{size(m['retained_bytes'])} / {size(m['retain_limit_bytes'])}"
            rows.append([m["node_id"], m["retentions"], used])
        print()
        print_table(rows)
    keys = ("surplus_bytes", "moved_out_bytes", "moved_in_bytes")
    if pooling := [member for member in members if any(map(member.get, keys))]:
        rows = [[m["node_id"], *(size(m[key]) for key in keys)] for m in pooling]
        print()
        print_table([["NODE", "SURPLUS", "MOVED OUT", "MOVED IN"], *rows])


def _print_namespaces(namespaces: list[dict[str, Any]]) -> None:
    rows = [["NAMESPACE", "IN DRAM", "ON SSD", "ENGINES", "MODEL"]]
    for n in namespaces[:_NAMESPACES_SHOWN]:
        sizes = size(n["dram_bytes"]), size(n["ssd_bytes"])
        rows.append([n["name"][:12], *sizes, n["engines"], n["model"] or "-"])
    if len(namespaces) > _NAMESPACES_SHOWN:
        rows.append([f"and {len(namespaces) - _NAMESPACES_SHOWN} more, which --json lists"])
    print()
    print_table(rows)


def _print_lookups(members: list[dict[str, Any]]) -> None:
    rows: list[list[Any]] = []
    for member in members:
        if blocks := sum(member.get("lookup_blocks", {}).values()):
            found = percent(member["lookup_blocks"]["hit"], blocks)
            rows.append([member["node_id"], blocks, found])
    if rows:
        print("The queried blocks are those of restores and leases. Plain lookups count apart:\n")
        print_table([["NODE", "BLOCKS LOOKED UP", "FOUND"], *rows])


def _print(result: dict[str, Any]) -> None:
    members, absent = result["members"], result["absent_catalog_nodes"]
    title = f"cluster {result['cluster']}" if result["cluster"] else "standalone manager"
    print(printable(f"{title}, version {result['version']}"), end="\n\n")
    _print_prompts(members)
    tiers = {"ram": "DRAM HITS", "ssd": "SSD HITS", "remote": "PEER HITS"}
    if any(member.get("shared_tier") for member in members):
        tiers["shared"] = "SHARED HITS"
    tiers["miss"] = "MISSES"
    titles = ["NODE", "ADDRESS", "STATE", "ENGINES", "POOL", "SSD", "QUERIED BLOCKS"]
    print_table([[*titles, *tiers.values()], *(_member_row(m, list(tiers)) for m in members)])
    _print_lookups(members)
    _peer_reads.print_slow_peers(result["peer_reads"])
    _ceiling.show(result["ceiling"])
    _print_pools(members)
    if result["namespaces"]:
        _print_namespaces(result["namespaces"])
    if result["shards"]:
        copies = {m["node_id"]: m.get("catalog_copies", "-") for m in members}
        rows = [["CATALOG NODE", "COPIES", "SHARDS"]]
        for host, numbers in result["catalog_nodes"].items():
            shards = " ".join(map(str, numbers))
            rows.append([host, "absent" if host in absent else copies[host], shards])
        print()
        print_table(rows)
    if result["next_placement"]:
        print()
        print_hosts("NEXT CATALOG NODE", result["next_placement"])
    for key, *header in (
        ("missed_blocks", "MISS REASON", "BLOCKS"),
        ("misses_by_reason", "PER-TIER MISS REASON", "QUERIES"),
    ):
        if misses := sum((Counter(m.get(key, {})) for m in members), Counter[str]()):
            print()
            print_table([header, *misses.most_common()])
    if unread := [member["node_id"] for member in members if "blocks" not in member]:
        print("\n" + printable(f"the namespaces and miss reasons lack {name_list(unread)}"))
    _peer_reads.print_summary(result["peer_reads"])
    for sentence in result["identities"]["differences"]:
        print("\n" + printable(f"no shared blocks: {sentence}"))
    for problem in result["identities"]["gaps"] + result["sharing_problems"]:
        print("\n" + printable(problem))
    for member in members:
        if member.get("problem"):
            print("\n" + printable(f"{member['node_id']} is not ready: {member['problem']}"))
        for note in member.get("notes", []):
            print("\n" + printable(f"{member['node_id']}: {note}"))
        for problem in member.get("ssd_problems", []):
            print("\n" + printable(f"{member['node_id']}, SSD tier: {problem}"))
        for problem in (member.get("shared_tier") or {}).get("problems", []):
            print("\n" + printable(f"{member['node_id']}, shared tier: {problem}"))


def run(args: argparse.Namespace) -> int:
    result = _collect(Manager.of(args), args.local)
    if args.json:
        print(json.dumps(result, indent=2))
    else:
        _print(result)
    faulty = any(m.get("problem") or m.get("ssd_problems") for m in result["members"])
    silent = not args.local and any(m.get("registered") for m in result["ceiling"]["missing"])
    return bool(faulty or silent or result["absent_catalog_nodes"] or result["sharing_problems"])
