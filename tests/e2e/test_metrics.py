"""No metric stands still: a cluster under a workload of all calls, in which a node dies, moves each series but for those listed
here with a reason."""

import http.client
import re
import threading

import grpc
import pytest

from cluster import seen_by_all
from harness import pattern, wait_for
from test_multi import Objects
from writes import Code, Writer, code_of

KIB, MIB = 1 << 10, 1 << 20

# Series that may stay 0 here, and why. Of the store's, failed appends and quarantined segments are seen to move in
# test_faults.py, checkpoints in test_eviction.py; carried tombstones and what a start cuts off in tests/unit/store.
QUIET = {
    "faults of disk, memory or peers": [
        r"_(failures|refused|errors|conflicts|dropped|denied)_total", r'result="failed"|reason="unreadable"',
        r"(corrupt_records|gossip_failed|refutations|suspicions|deaths|probes_failed|resets_received|_closed)_total",
        r"clock_offset_seconds|gossip_foreign_total|misdirected_calls_total",
        r"lost_entries|quarantined_segments|recovery_(cut_bytes|dropped_values)|isolated"],
    "answers that a method gives in trouble, or never": [r'rpc_requests_total.*status="(error|invalid|not_found)"'],
    "moments that a look may miss": [
        r"buffer_(used_bytes|waiting|waits_total)|mover_queue|_queue_depth|streams_active|tombstones|breaker_state",
        r'status="(joining|leaving)"|(receive|send|forward)_used_bytes'],
    "more data than here: a full -memory, pages that the kernel has dropped, a log long enough for a checkpoint": [
        r'memory_evicted_total|buffer_mapped_bytes{size="small"}|checkpoint'],
    "states of replication that pass quickly or need other options: see test_replication_admin.py": [
        r"replication_(fallback|unavailable|awaited|copy_|pending_writes|hint_overflows|repairs|completed_writes|rejoins)",
        r'replication_member.*"(suspect|joining|draining|catching_up|filling|stopping)"'],
    "operators' situations: see test_replication_operations.py": [r"replication_(resets|range_drops|values_lent|passed_over|depends_on_one_zone)"],
    "other options: TLS, -rejoin keep or drop": [r"_tls_", r'reason="stale"', r"circuit_breaker_opened"],
}


@pytest.fixture
def cluster(tmp_path):
    yield from seen_by_all(tmp_path, "-max-disk-usage", "48MiB", "-memory", "32MiB", "-sync", "interval",
                           "-fragmentation-threshold", "0.1", "-heartbeat-timeout", "4s")


def large_value_is_served(c, objects):
    """A miss is right if a node stalls for the heartbeat timeout: the key then has another owner."""
    c.put("large/last", pattern(5 * MIB))
    c.stub.ListWithValues(c.pb.ListRequest(prefix="large/last"))
    try:
        objects.stat("large/last")
    except grpc.RpcError as e:
        assert e.code() == grpc.StatusCode.NOT_FOUND
        return False
    return True


def new_writes_succeed(w):
    w.stub.MultiPut(w.pb.MultiPutRequest(puts=[{"header": {"key": "new"}}]))
    w.stub.MultiDelete(w.pb.MultiDeleteRequest(deletes=[{"key": "new"}]))
    codes = [code_of(w.put, "new", b"", {"absent": True}) for _ in range(2)]
    codes += [code_of(w.set_ttl, "new", {"ttl_seconds": 1000}), code_of(w.delete, "new")]
    return codes == [Code.OK, Code.FAILED_PRECONDITION, Code.OK, Code.OK]


def everything(node):
    """Each call of the service, with small and large values, hits and misses, right and wrong arguments."""
    record, large = pattern(200 * KIB), pattern(400 * KIB)
    with node.client() as c:
        objects = Objects(c)
        for i in range(400):
            c.put(f"small/{i}", b"v" * 1000, ttl=i % 2)
            c.put(f"record/{i}", record)
            c.find(f"small/{i}")
            if i % 4 == 0:
                c.find(f"record/{i // 2}")
                c.put_stream(f"large/{i}", [large])
                c.find(f"large/{i}")
                c.find(f"none/{i}")
                c.delete(f"small/{i}")
        c.put_stream("small/streamed", [b"v"])
        for call in (c.stub.List, c.stub.ListLocal, c.stub.ListWithValues, c.stub.ListLocalWithValues):
            call(c.pb.ListRequest())
        c.stub.GetTopology(c.pb.GetTopologyRequest())
        objects.multi_get([f"record/{i}" for i in range(400)])
        wait_for(lambda: large_value_is_served(c, objects), 120, "a large value to be found")
        objects.delete_prefix("record/1")
        for wrong in (lambda: c.put("", b""), lambda: objects.delete_prefix(""), lambda: objects.stat("none")):
            with pytest.raises(grpc.RpcError):
                wrong()
    with Writer(node) as w:
        wait_for(lambda: new_writes_succeed(w), 120, "conditional writes to succeed")


@pytest.mark.long
@pytest.mark.timeout(180)
def test_every_series_moves(cluster):
    nodes = cluster(3)
    moved, shown, over = set(), set(), threading.Event()

    def watch(node):
        while not over.wait(0.1):
            try:
                page = node.metrics()
            except (OSError, http.client.HTTPException):
                continue  # it is down
            for series, value in page.items():
                if "_bucket{" not in series and series not in moved:
                    series = re.sub(r'node_id="[^"]*"', 'node_id="…"', series)
                    shown.add(series)
                    moved.update([series] if value else [])

    def still():
        reasons = [p for patterns in QUIET.values() for p in patterns]
        return sorted(s for s in shown - moved if not any(re.search(p, s) for p in reasons))

    def read_small():
        with nodes[0].client() as c:
            for i in range(400):
                try:
                    c.find(f"small/{i}")
                except grpc.RpcError as e:
                    assert e.code() == grpc.StatusCode.UNAVAILABLE
    watchers = [threading.Thread(target=watch, args=[n]) for n in nodes]
    for w in watchers:
        w.start()
    try:
        with nodes[0].client() as c:  # More than the disks hold. Files that were read might outlast all records.
            for i in range(40):
                c.put_stream(f"unread/{i}", [bytes(MIB)] * 4)
        for n in nodes[:2]:
            everything(n)
        nodes[2].kill()
        wait_for(lambda: read_small() or nodes[0].sees(active=2, down=1), 60, "a silent node")
        with nodes[0].client() as c:
            for i in range(60):
                c.put(f"hinted/{i}", b"v")
        wait_for(lambda: "ocache_replication_hints" in moved, 60, "the watchers to see hints")
        nodes[2].args += ["-sync", "always"]
        nodes[2].start()
        wait_for(lambda: nodes[0].sees(active=3), 60, "the third node again")
        read_small()
        with nodes[0].client() as c:
            for i in range(20):
                c.put(f"durable/{i}", b"v")
        nodes[1].stop()
        wait_for(lambda: nodes[0].sees(active=2), 60, "the second node to leave")
        wait_for(lambda: not still(), 60, f"the watchers to see {still()} move")
    finally:
        over.set()
        for w in watchers:
            w.join()
    assert len(shown) > 200 and still() == []
