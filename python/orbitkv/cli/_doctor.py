"""Test a round trip through each tier and to each peer, and diagnose problems.

Run it in an engine's environment and as its user. It stores a few test blocks of 64 KiB and is
safe under load. With --engine, it checks vLLM or SGLang servers instead, from any host.
"""

from __future__ import annotations

import argparse
import functools
import json
import os
import time
from collections.abc import Callable, Iterator
from typing import Any

from .._adapter.startup import warn_of_misspelt_variables
from .._client.cache import Namespace
from .._client.errors import Error
from . import _doctor_engines, _etcd, _host_manager, _identities, _local, _peer_reads
from ._manager import Failure, Manager, add_socket_argument, printable, shards_by_node, size
from ._status import address_problems, stray_problem

_BLOCK_BYTES = 64 << 10
_SSD_WAIT_S = 10
_SHARED_WAIT_S = 10
_SECURITY_FEATURES = ("peer_tls", "http_tls", "http_tokens", "etcd_tls", "etcd_login", "tenants")
_ADVICE = {
    "control": "its --addr does not answer, or another manager answers there; check that it runs, "
    "that firewalls allow the port, and this manager's log for a TLS error",
    "catalog": "its block did not appear in the catalog; check the catalog nodes and its log",
    "transfer": "its block could not be read; check its log, the budgets, and that firewalls allow "
    "--transfer-port and Mooncake's ports",
}

# It raises a failure. It returns a warning if the cache works, but more slowly than it could.
Check = Callable[[], "str | None"]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_socket_argument(parser)
    _doctor_engines.add_arguments(parser)


def _save(blocks: Namespace) -> tuple[bytes, bytes]:
    key, data = os.urandom(16).hex().encode(), os.urandom(_BLOCK_BYTES)
    if blocks.save([key], data) != 1:
        raise Failure("a block was not stored: the pool is fully pinned, or the manager is stalled")
    return key, data


def _restore(blocks: Namespace, key: bytes, data: bytes, missing: str) -> None:
    out = bytearray(len(data))
    if blocks.restore([key], out) != 1:
        raise Failure(missing)
    if out != data:
        raise Failure("a block came back with other bytes")


def _check_socket(manager: Manager, status: dict[str, Any], socket_path: str | None) -> str | None:
    """Connects as an engine in this environment would."""
    warn_of_misspelt_variables()
    if not socket_path and status["socket"] == _local.sockets()[0]:  # `orbitkv run` looks there.
        socket_path = status["socket"]
    try:
        manager.connect_as_engine(socket_path, "orbitkv doctor").close()
    except Failure as failure:
        problem = (
            f"{failure}. This manager listens on {status['socket']}: give that to engines in "
            "ORBITKV_BOOTSTRAP_SOCKET, or pass their orbitkv.bootstrap_socket as --socket"
        )
        is_named = socket_path or os.environ.get("ORBITKV_BOOTSTRAP_SOCKET")
        if is_named or not manager.call("GET", "/instances")["instances"]:
            raise Failure(problem) from None
        return f"engines are connected, but one that starts here would not be: {problem}"
    return None


def _check_engines(manager: Manager) -> str | None:
    for row in manager.call("GET", "/instances")["instances"]:
        if row.get("largest_block_bytes", 0) > row.get("pool_bytes", 0):
            raise Failure(
                f"{row['id']} caches nothing: its blocks have {size(row['largest_block_bytes'])}, "
                f"but its pool only {size(row['pool_bytes'])} (--pool-size, or its tenant's quota)"
            )
    differences, gaps = _identities.compare(manager)
    return "; ".join(differences + gaps) or None


def _check_dram(blocks: Namespace) -> None:
    _restore(blocks, *_save(blocks), "a block that was just saved is gone; is the pool too small?")


def _check_ssd(manager: Manager, blocks: Namespace) -> None:
    """The round trip comes first, because only a write shows that a disk fails or works again."""
    try:
        _write_and_read_ssd(manager, blocks)
    finally:
        if problems := manager.status().get("ssd_problems"):
            raise Failure("; ".join(problems))


def _write_and_read_ssd(manager: Manager, blocks: Namespace) -> None:
    key, data = _save(blocks)
    blocks.restore([key], bytearray(len(data)))  # --ssd-write-policy=reuse waits for this
    deadline_s = time.monotonic() + _SSD_WAIT_S
    # The manager does not evict it before it has been written.
    while not manager.call("POST", f"/cache/memory/cleanup?hash={key.decode()}")["evicted_blocks"]:
        if time.monotonic() > deadline_s:
            raise Failure(
                f"a block was not written within {_SSD_WAIT_S} s; the SSD is slow or full"
            )
        time.sleep(0.005)
    _restore(blocks, key, data, "a block was not written or not read back; see the manager's log")


def _check_shared(manager: Manager, blocks: Namespace) -> None:
    """With an SSD tier the block would come back from there, so it is only written."""
    deadline_s, pause_s = time.monotonic() + _SHARED_WAIT_S, 0.25
    while time.monotonic() < deadline_s:
        written = manager.metrics().total("shared_write_bytes_total")
        key, data = _save(blocks)
        time.sleep(pause_s)
        pause_s *= 2
        status = manager.status()
        if status["shared"]["problems"]:
            raise Failure("; ".join(status["shared"]["problems"]))
        if manager.metrics().total("shared_write_bytes_total") == written:
            continue
        if status["ssd"]:
            return
        evicted = manager.call("POST", f"/cache/memory/cleanup?hash={key.decode()}")
        if evicted["evicted_blocks"] and blocks.lookup([key]):
            _restore(blocks, key, data, "a block was not read back; see the manager's log")
            return
    raise Failure(
        f"a block was not written within {_SHARED_WAIT_S} s; the object cache is slow or full"
    )


def _check_ready(status: dict[str, Any]) -> None:
    if status["problem"]:
        etcd_error = status.get("security", {}).get("etcd_error")
        raise Failure(status["problem"] + (f" (etcd at {etcd_error})" if etcd_error else ""))


def _check_security(status: dict[str, Any]) -> None:
    security = status["security"]
    problems = [f"the {use} certificate has expired" for use in security["expired"]]
    if security["reload_failed"]:
        problems.append("the last reload could not use a file; see the manager's log")
    if security["tenants"] and security.get("http_remote_admin") and not security["http_tokens"]:
        problems.append("tenants can use the HTTP port to drop all blocks (--http-remote-admin)")
    if security["tenants"] and status["cluster"] and not security["etcd_login"]:
        problems.append("tenants can change the members in etcd (--etcd-user or --etcd-cert)")
    if security["tenants"] and security["mooncake"]:
        problems.append("tenants can read the whole pool through Mooncake's ports")
    if problems:
        raise Failure("; ".join(problems))


def _check_events(status: dict[str, Any]) -> None:
    if not status["events"]["subscriptions"]:
        raise Failure("no router has subscribed; check its address, its token and firewalls")


def _check_devices(devices: dict[str, Any]) -> str | None:
    problems = "; ".join(devices["problems"])
    if devices.get("lost"):
        raise Failure(problems)
    if devices.get("unused"):
        return (
            "blocks move over TCP, although this host has RDMA; --transport mooncake or --nics "
            "uses it through Mooncake, whose ports expose the whole pool without authentication"
        )
    return problems or None


def _check_staging(staging: dict[str, Any]) -> str:
    return (
        f"{staging['engines']} engine process(es) copy through host memory, which is slower: "
        f"{staging['reason']}"
    )


def _check_drops(drops: dict[str, int]) -> str:
    return (
        f"the list of drops has {drops['entries']} of {drops['limit']} entries; once it is full, "
        "drops and new namespaces can fail. `orbitkv drop all` empties it, and the cache"
    )


def _check_catalog(manager: Manager, cluster: dict[str, Any]) -> None:
    if problem := stray_problem(cluster):
        raise Failure(problem)
    if problems := address_problems(cluster):
        raise Failure("; ".join(problems))
    absent = shards_by_node(cluster).keys() - {member["node_id"] for member in cluster["members"]}
    if absent:
        served = {s for n, own in shards_by_node(cluster).items() if n not in absent for s in own}
        covered = len(served) == len(cluster["shards"])
        effect = "other replicas answer" if covered else "most remote lookups miss"
        raise Failure(f"absent catalog nodes: {', '.join(sorted(absent))}; {effect}")
    if planned := cluster.get("placement", {}).get("next"):
        names = ", ".join(n["node_id"] for n in planned["nodes"] if n["state"] == "absent")
        if names:
            raise Failure(
                f"a change of the placement waits for absent nodes: {names}; start them, or "
                "replace the change with `orbitkv placement set`"
            )
    for member in cluster["members"]:
        if "link_problem" in member and member["node_id"] in shards_by_node(cluster):
            raise Failure(f"{member['node_id']} at {member['endpoint']} {member['link_problem']}")
    manager.at(manager.address, timeout_s=40).call("POST", "/cache/sync")


def _check_peer(manager: Manager, node_id: str, reads: _peer_reads.Reads | None) -> str | None:
    """The test block is too small to show a peer's speed, so the engines' reads tell that."""
    reply = manager.call("POST", f"/cache/probe?node={node_id}", accept=(200, 502))
    if "step" in reply:
        raise Failure(f"{_ADVICE[reply['step']]} ({reply['error']})")
    return _peer_reads.slowness(reads)


def _checks(manager: Manager, socket_path: str | None) -> Iterator[tuple[str, Check]]:
    status = manager.status()

    @functools.cache
    def blocks() -> Namespace:
        cache = manager.connect(socket_path, "orbitkv doctor")
        # Managers leave this identity and size out of their list of namespaces.
        return cache.namespace("orbitkv doctor", _BLOCK_BYTES)

    yield "ready", lambda: _check_ready(status)
    if older := _host_manager.version_warning(status["version"]):
        yield "version", lambda: f"{older}; restart it, as with `orbitkv stop` and `orbitkv run`"
    if any(status.get("security", {}).get(feature) for feature in _SECURITY_FEATURES):
        yield "security", lambda: _check_security(status)
    if status.get("events"):
        yield "events", lambda: _check_events(status)
    for name, key in (("GPU", "gpus"), ("RDMA", "rdma")):
        if status.get(key):
            yield name, functools.partial(_check_devices, status[key])
    if status.get("staging"):
        yield "staging", lambda: _check_staging(status["staging"])
    # From half of the limit on, each tenant has only its own share.
    if (drops := status.get("drops")) and drops["entries"] >= 0.4 * drops["limit"]:
        yield "drops", lambda: _check_drops(drops)
    yield "socket", lambda: _check_socket(manager, status, socket_path)
    yield "engines", lambda: _check_engines(manager)
    yield "DRAM", lambda: _check_dram(blocks())
    if status["ssd"]:
        yield "SSD", lambda: _check_ssd(manager, blocks())
    if status.get("shared"):
        yield "shared tier", lambda: _check_shared(manager, blocks())
    if (cluster := status["cluster"]) and status["problem"]:
        yield "cluster", lambda: "etcd, the catalog and the peers are checked once it is ready"
    elif cluster:
        if _etcd.remote_addresses(status):
            yield "etcd", lambda: _etcd.warning(status)
        yield "catalog", lambda: _check_catalog(manager, cluster)
        reads = {member["node_id"]: member.get("recent_reads") for member in cluster["members"]}
        for node_id in sorted(reads.keys() - {cluster["node_id"]}):
            check = functools.partial(_check_peer, manager, node_id, reads[node_id])
            yield f"peer {node_id}", check


def run(args: argparse.Namespace) -> int:
    if args.engine:
        return _doctor_engines.run(args)
    results = []
    for name, check in _checks(Manager.of(args), args.socket):
        start_s, problem, warning = time.perf_counter(), None, None
        try:
            warning = check()
        except (Failure, Error) as error:
            problem = str(error)
        ms = round(1000 * (time.perf_counter() - start_s), 1)
        results.append({"check": name, "problem": problem, "warning": warning, "milliseconds": ms})
        if not args.json:
            line = f"WARNING {name}: {warning}" if warning else f"ok      {name} ({ms} ms)"
            print(printable(f"FAILED  {name}: {problem}" if problem else line), flush=True)
    if args.json:
        print(json.dumps(results, indent=2))
    return any(result["problem"] for result in results)
