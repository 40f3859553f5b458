"""Retaining, releasing and prefetching, through Python and HTTP."""

import json
import random
import socket
import struct
import time
from types import SimpleNamespace

import pytest
from kvharness import hashes, payload, wait_for
from kvshared import Node, shared, wait_written
from kvssd import empty_pool, ssd, tiers, wait_idle
from test_pooling import PATIENT, cluster_of
from test_tenants import engine

import orbitkv
from orbitkv import Chain, Keys
from orbitkv._adapter.hints import Retains, read_hints

BLOCK, POOL = 4096, 256  # bytes, blocks
SIZE = f"--pool-size={POOL * BLOCK}"
RETAINED, EVENTS = "orbitkv_pool_retained_bytes", "orbitkv_retention_events_total"


def scan(blocks):
    """Saves and reads ten pools, so that these blocks count as reused."""
    count = 16 * BLOCK // blocks.block_bytes
    for _ in range(10 * POOL // 16):
        keys, data = hashes(count, random.random()), bytearray(16 * BLOCK)
        assert blocks.save(keys, data) == blocks.restore(keys, data) == count


def post(manager, path, keys=None):
    name = json.loads(manager.get("/namespaces")[1])["namespaces"][0]["name"]
    body = keys and json.dumps({"namespace": name, "hashes": [key.hex() for key in keys]})
    status, text = manager.post(path, body)
    return status, json.loads(text)


def test_a_retained_prefix_outlives_its_client_and_a_scan_until_it_is_released(kv):
    manager = kv.manager(SIZE)
    keys, data, out = hashes(60), payload(60 * BLOCK), bytearray(40 * BLOCK)
    with manager.connect() as first:
        blocks = first.namespace("model", BLOCK)
        blocks.save(keys[:30], data[: 30 * BLOCK])
        assert blocks.retain("chat", keys[:40]) == 30
        blocks.save(keys, data)
    cache = manager.connect()
    blocks = cache.namespace("model", BLOCK)
    scan(blocks)
    scan(cache.namespace("large", 16 * BLOCK))
    assert manager.metric("orbitkv_pool_moved_bytes_total") > 0
    assert blocks.lookup(keys) == blocks.restore(keys[:40], out) == 40
    assert out == data[: 40 * BLOCK] and manager.metric(RETAINED) == 40 * BLOCK
    assert (cache.release("chat"), cache.release("chat")) == (40, 0)
    scan(blocks)
    assert blocks.lookup(keys) == manager.metric(RETAINED) == 0


def test_a_retention_ends_at_its_time_and_with_a_drop(kv):
    manager = kv.manager(SIZE)
    blocks, keys = manager.connect().namespace("model", BLOCK), hashes(64)
    blocks.save(keys, bytes(64 * BLOCK))
    assert blocks.retain("short", keys, ttl=0.05) == blocks.retain("long", keys[:8]) * 8
    manager.wait_metric(RETAINED, 8 * BLOCK)
    blocks.drop()
    manager.wait_metric("orbitkv_tenant_retained_bytes", 0)
    assert manager.metric("orbitkv_pool_used_bytes") == manager.metric("orbitkv_retentions") == 0
    assert manager.metric(EVENTS, event="expired") == manager.metric(EVENTS, event="dropped") == 1


def test_a_hybrid_model_retains_all_groups_or_none(kv):
    manager = kv.manager(SIZE)
    cache, keys = manager.connect(), hashes(40)
    full, state = cache.namespace("full", BLOCK), cache.namespace("state", 16 * BLOCK)
    full.save(keys, bytes(40 * BLOCK))
    state.save(Chain.unlinked(keys[-2:]), bytes(32 * BLOCK))
    parts = [Keys(full, keys, prefix=True), Keys(state, keys[-2:])]
    with pytest.raises(orbitkv.Error, match=rf"{72 * BLOCK} more .* {64 * BLOCK} .*--retain-limit"):
        cache.start_retain("chat", parts).wait()
    assert manager.metric(RETAINED) == 0
    assert cache.start_retain("chat", [parts[0], Keys(state, keys[-1:])]).wait() == 41
    scan(full)
    scan(state)
    with cache.start_find(parts) as find:
        assert find.wait() and find.sources() == [b"\1" * 40, b"\0\1"]


def test_a_prefix_of_several_requests_is_retained_whole(kv):
    manager = kv.manager()
    blocks, keys = manager.connect().namespace("model", 256), hashes(20000)
    assert blocks.retain("long", keys) == 0
    blocks.save(keys, bytes(256 * len(keys)))
    assert manager.metric(RETAINED) == 256 * len(keys)
    assert blocks.retain("long", []) == 0 and manager.metric("orbitkv_retentions") == 1


@pytest.mark.parametrize("before", [0, 100])
def test_a_prefix_of_several_requests_is_refused_whole(kv, before):
    manager = kv.manager(f"--retain-limit={35000 * 256}")
    cache, keys = manager.connect(), hashes(40000)
    blocks = cache.namespace("model", 256)
    blocks.retain("long", keys[:before])
    with pytest.raises(orbitkv.Error, match="--retain-limit"):
        blocks.retain("long", keys)
    assert cache.release("long") == before
    manager.wait_metric("orbitkv_tenant_retained_bytes", 0)


@pytest.mark.parametrize("same_client", [True, False])
def test_a_release_ends_a_retain_whose_requests_are_not_all_sent(kv, same_client):
    manager = kv.manager()
    cache, keys = manager.connect(), hashes(30000)
    blocks = cache.namespace("model", 256)
    assert blocks.lookup(keys[:1]) == 0
    with cache.start_retain("long", [Keys(blocks, keys, prefix=True)]) as retain:
        manager.wait_metric("orbitkv_retentions", 1)
        assert (cache if same_client else manager.connect()).release("long") > 0
        blocks.retain("long", keys[:same_client])
        assert retain.wait() == 0
    assert cache.release("long") == same_client


def test_a_large_retain_is_whole_when_it_is_abandoned_and_void_when_it_is_released(kv):
    manager = kv.manager()
    cache, keys = manager.connect(), hashes(5000)
    spaces = [cache.namespace(name, 256) for name in "ab"]
    parts = [Keys(blocks, keys) for blocks in spaces]
    assert cache.start_find(parts).wait() == 0
    manager.pause()  # So that it finds all requests at once.
    cache.start_retain("abandoned", parts).close()
    hints = [cache.start_retain("released", parts), cache.start_release("released")]
    hints.append(cache.start_retain("released", [Keys(spaces[0], keys[:1])]))
    manager.resume()
    assert hints[1].wait() < 10000  # It was served between two slices.
    assert hints[0].wait() == hints[2].wait() == 0
    assert (cache.release("abandoned"), cache.release("released")) == (10000, 1)


def test_hints_pass_the_query_budget_and_keep_the_chain_linked(kv):
    flags, keys = shared(Node(kv, "ocache").start()), hashes(2 * POOL)
    a, b = kv.manager(*flags), kv.manager(*flags, SIZE, f"--query-instance-budget={8 * BLOCK}")
    a.connect().namespace("model", BLOCK).save(keys, bytes(len(keys) * BLOCK))
    wait_written(a)
    cache = b.connect()
    blocks = cache.namespace("model", BLOCK)
    assert blocks.retain("chat", keys[:60]) == b.metric(RETAINED) / BLOCK == 60
    assert blocks.prefetch(keys) == blocks.prefetch(keys) == POOL * 3 // 4
    b.wait_metric("orbitkv_query_reserved_bytes", 0)
    blocks.save(hashes(POOL - 100, "other"), bytes((POOL - 100) * BLOCK))
    with cache.start_find([Keys(blocks, keys[:100])]) as find:
        assert find.wait() and find.sources() == [b"\1" * 100]


@pytest.mark.needs("users")
def test_http_does_not_guess_the_tenant_of_a_recovered_namespace(kv, disk):
    kv.sockets.chmod(0o777)
    manager, keys = kv.manager("--tenant=search:user:4001:4mb", *ssd(disk)), hashes(4)
    engine(manager, 4001, BLOCK).save(keys, bytes(4 * BLOCK))
    wait_idle(manager)
    assert manager.stop() == 0
    assert post(manager.start(), "/cache/retain?name=a", keys)[0] == 404
    assert engine(manager, 4001, BLOCK).lookup(keys) == 4
    assert post(manager, "/cache/retain?name=a", keys)[1]["blocks"] == 4
    assert manager.metric("orbitkv_tenant_retained_bytes", tenant="search") == 4 * BLOCK


@pytest.mark.parametrize("through", ["python", "http"])
def test_hints_bring_blocks_from_the_ssd_and_from_peers_and_count_no_hit(kv, disk, through):
    etcd = kv.etcd()
    a, b = kv.member(etcd, "a", "a", *PATIENT), kv.member(etcd, "b", "a", *PATIENT, *ssd(disk))
    wait_for(lambda: len(cluster_of(a)["members"]) == 2, "the source to see the requester")
    keys, data = hashes(40), payload(40 * BLOCK)
    a.connect().namespace("model", BLOCK).save(keys[:30], data[: 30 * BLOCK])
    a.sync()
    blocks = b.connect().namespace("model", BLOCK)
    if through == "python":
        assert blocks.prefetch(keys) == 30
    else:
        assert post(b, "/cache/prefetch", keys) == (200, {"blocks": 30, "limited": False})
    assert b.metric("orbitkv_remote_fetch_bytes_total") == 30 * BLOCK
    wait_idle(b)
    assert a.stop() == 0
    blocks.save(keys, data)
    empty_pool(b)
    if through == "python":
        assert blocks.retain("chat", keys) == 40
    else:
        assert post(b, "/cache/retain?name=chat", keys)[1]["blocks"] == 40
    assert b.metric(RETAINED) == 40 * BLOCK and b.metric("orbitkv_prefetched_blocks_total") == 70
    assert not any(tiers(b).values())
    b.wait_metric("orbitkv_query_reserved_bytes", 0)
    out = bytearray(len(data))
    assert blocks.restore(keys, out) == tiers(b)["ram"] == 40 and out == data


def test_hints_bring_blocks_from_the_shared_tier(kv):
    flags, keys = shared(Node(kv, "ocache").start()), hashes(40)
    a, b = kv.manager(*flags), kv.manager(*flags)
    a.connect().namespace("model", BLOCK).save(keys, bytes(40 * BLOCK))
    wait_written(a)
    blocks = b.connect().namespace("model", BLOCK)
    assert post(b, "/cache/prefetch", keys[:5]) == (200, {"blocks": 5, "limited": False})
    assert (blocks.prefetch(keys[:10]), blocks.retain("chat", keys)) == (10, 40)
    assert b.metric("orbitkv_shared_read_bytes_total") == b.metric(RETAINED) == 40 * BLOCK
    assert b.metric("orbitkv_cache_block_hits_total") == 0


def test_http_retains_lists_and_releases(kv):
    manager = kv.manager(SIZE)
    blocks, keys = manager.connect().namespace("model", BLOCK), hashes(65)
    blocks.save(keys, bytes(65 * BLOCK))
    start_s = time.monotonic()
    assert post(manager, "/cache/retain?name=caf%C3%A9&ttl_s=600", keys[:9])[1]["blocks"] == 9
    (row,) = json.loads(manager.get("/retentions")[1])["retentions"]
    assert 599 - (time.monotonic() - start_s) <= row.pop("ttl_s") <= 600
    assert row == {"name": "café", "tenant": "default", "blocks": 9, "bytes": 9 * BLOCK}
    for path, status, says in [
        ("retain", 400, "needs a name"),
        ("retain?name=a&ttl=5", 400, "ttl_s"),
        ("retain?name=a&ttl_s=-1", 400, "24 hours"),
        ("retain?name=a&ttl_s=86401", 400, "24 hours"),
        ("retain?name=a", 429, "--retain-limit"),
        ("prefetch?name=a", 400, "prefix=0"),
        ("prefetch?timeout_s=0", 400, "1 to 3600"),
        ("release", 400, "name=NAME"),
        ("release?name=a&tenant=b", 400, "no such tenant"),
    ]:
        answer = post(manager, f"/cache/{path}", keys)
        assert answer[0] == status and says in answer[1]["error"], path
    unknown = json.dumps({"namespace": "0" * 64, "hashes": []})
    assert manager.post("/cache/prefetch", unknown)[0] == 404
    status, text = manager.post("/cache/retain?name=a", unknown[:-1] + ', "ttl_s": 5}')
    assert status == 400 and "in the URL" in json.loads(text)["error"]
    assert manager.get("/cache/retain?name=a")[0] == 405
    assert post(manager, "/cache/release?name=caf%C3%A9") == (200, {"blocks": 9})
    assert manager.metric(RETAINED) == 0


def test_a_prefetch_that_waits_for_the_budget_ends_with_its_caller_or_the_manager(kv):
    patient = ["--query-stall-ms=600000", "--query-wait-ms=600000"]
    manager = kv.manager(SIZE, f"--query-budget={8 * BLOCK}", *patient)
    blocks, held, keys = manager.connect().namespace("model", BLOCK), hashes(7, "a"), hashes(7)
    for chain in (held, keys):
        blocks.save(chain, bytes(7 * BLOCK))
    name = json.loads(manager.get("/namespaces")[1])["namespaces"][0]["name"]
    body = json.dumps({"namespace": name, "hashes": [key.hex() for key in keys]})
    request = (
        "POST /cache/prefetch HTTP/1.1\r\nHost: localhost\r\n"
        f"Content-Length: {len(body)}\r\n\r\n{body}"
    )
    with blocks.start_query(held) as query:
        assert query.wait() == blocks.retain("resident", keys) == 7
        assert post(manager, "/cache/prefetch?timeout_s=1", keys)[1]["limited"]
        with socket.create_connection((manager.host, manager.http_port)) as caller:
            caller.sendall(request.encode())
            manager.wait_metric("orbitkv_query_waiting", 1)
            caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        manager.wait_metric("orbitkv_query_waiting", 0)
        with socket.create_connection((manager.host, manager.http_port)) as caller:
            caller.sendall(request.encode())
            manager.wait_metric("orbitkv_query_waiting", 1)
            assert manager.stop() == 0


def test_bad_arguments_and_limits_are_named(kv):
    blocks = kv.manager("--retain-limit=0").connect().namespace("model", BLOCK)
    for name, ttl, says in [("", 1, "1 to 1024"), ("a", 0, "ttl"), ("a", 86401, "ttl")]:
        with pytest.raises(orbitkv.InvalidArgumentError, match=says):
            blocks.retain(name, hashes(1), ttl)
    with pytest.raises(orbitkv.Error, match="at most 0"):
        blocks.retain("a", hashes(1))
    manager = kv.manager("--retain-limit=49mb", start=False)
    manager.spawn()
    assert manager.wait() == 2 and "--retain-limit is more than 75 %" in manager.log()


def envelope(*actions, message="m", version="0.1"):
    """Each action is a type and a payload."""
    return SimpleNamespace(
        protocol_version=version,
        message_id=message,
        actions=[
            SimpleNamespace(action_id=str(i), action_type=kind, action_version="1.0", payload=load)
            for i, (kind, load) in enumerate(actions)
        ],
    )


def test_a_release_voids_the_retains_before_it_but_not_those_of_its_own_message():
    retain, release = (("cpu.retain", {"lease_id": "a"}), ("cpu.release", {"lease_id": "a"}))
    assert read_hints(envelope(retain, release)) == [("release", "a", 0)]
    assert read_hints(envelope(retain, version="0.2")) == []
    retains = Retains()
    retains.arrive("earlier", envelope(retain, message="other"))
    for sample in "12":
        assert retains.arrive(sample, envelope(release, retain)) == [("release", "a", 0)]
    assert retains.end("earlier") == []
    assert retains.end("1") == retains.end("2") == [("retain", "a", 300)]


def test_random_payloads_give_only_hints_that_a_manager_accepts(manager):
    cache, chance, seen = manager.connect(), random.Random(0), set()
    values = [None, True, 0, -1, 1, 1e-300, 1e300, 10**400, float("nan"), float("inf"), [], {}]
    values += ["", "a", "5", "\0", "\ud800", "\U0010ffff" * 256, "a" * 257]
    kinds = ["cpu.retain", "orbitkv.retain", "cpu.release", "kv.fetch", "cpu.other", ""]
    for _ in range(3000):
        load = {key: chance.choice(values) for key in ("lease_id", "ttl_s")[: chance.randrange(3)]}
        for hint in read_hints(envelope((chance.choice(kinds), load))):
            assert hint.start(cache, []).wait() == 0 and hint.ttl_s <= 3600
            seen.add(hint.action)
    assert len(seen) == 3
