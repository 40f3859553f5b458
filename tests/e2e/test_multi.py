"""ocache.v1.Objects: many keys in one call, deletion by prefix, a look at an object without its bytes."""

import glob
import os
import threading
import time

import grpc
import pytest

from h2raw import DATA, END_HEADERS, END_STREAM, HEADERS, Peer, frame, grpc_message, request, window_update
from harness import CHUNK, error_of, pattern, stubs, wait_for

MIB = 1 << 20
MULTI_GET = "/ocache.v1.Objects/MultiGet"


class Objects:
    def __init__(self, client):
        s = stubs()
        self.pb = s.ocache_pb2
        self.stub = s.ocache_pb2_grpc.ObjectsStub(client.channel)

    def messages(self, keys, timeout=120):
        return self.stub.MultiGet(self.pb.MultiGetRequest(keys=keys), timeout=timeout)

    def multi_get(self, keys):
        """[(value or None, version)] in the order of the keys, having checked what every answer must be."""
        out, begun = [], None
        for m in self.messages(keys):
            if begun is None or m.index != begun.index:
                assert m.index == len(out), "in order, none left out"
                if begun is not None and begun.found:
                    assert len(out[-1][0]) == begun.value_length
                out.append((b"" if m.found else None, m.version))
                begun = m
            else:
                assert m.chunk and m.found
            assert (m.found, m.version, m.value_length) == (begun.found, begun.version, begun.value_length)
            if m.found:
                out[-1] = (out[-1][0] + m.chunk, m.version)
        if begun is not None and begun.found:
            assert len(out[-1][0]) == begun.value_length
        assert len(out) == len(keys)
        return out

    def delete_prefix(self, prefix, timeout=60, **kwargs):
        return self.stub.DeletePrefix(self.pb.DeletePrefixRequest(prefix=prefix, **kwargs),
                                      timeout=timeout).deleted

    def stat(self, key):
        return self.stub.Stat(self.pb.StatRequest(key=key), timeout=30)


@pytest.fixture
def objects(client):
    return Objects(client)


def load(node, keys, value=b"v"):
    """Puts every key with the same value, quickly: requests written by hand, 500 at a time."""
    pb = stubs().cache_pb2
    head = request("/cache.CacheService/PutObject")
    with Peer(node.grpc_port) as peer:
        peer.read(lambda: peer.frames, what="SETTINGS")
        peer.send(window_update(0, (1 << 31) - 1 - 65535))  # for all answers
        for at in range(0, len(keys), 500):
            out, part = bytearray(), keys[at:at + 500]
            for n, key in enumerate(part):
                body = grpc_message(pb.PutRequest(key=key, data=value).SerializeToString())
                stream = 2 * (at + n) + 1
                out += frame(HEADERS, END_HEADERS, stream, head) + frame(DATA, END_STREAM, stream, body)
            assert peer.send(bytes(out))
            last = range(2 * at + 1, 2 * (at + len(part)) + 1, 2)
            peer.read(lambda: all(s in peer.answers and peer.answers[s].over for s in last), 30)
            assert all(peer.answers[s].status == 0 for s in last)
            peer.answers.clear()


def forget_pages(node):
    """Drop what the page cache has of the node's files, so that reads go to the device."""
    for path in glob.glob(node.directory + "/seg/*") + glob.glob(node.directory + "/val/*/*"):
        fd = os.open(path, os.O_RDONLY)
        os.fsync(fd)
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        os.close(fd)


# ---- MultiGet ----

SIZES = [0, 1, 100, 4096, 65536, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK, MIB + 17]


def test_values_of_all_sizes_in_the_order_asked_for(client, objects, key):
    values = {f"{key}{n}": pattern(n, n) for n in SIZES}
    for k, v in values.items():
        client.put(k, v)
    keys = list(values)
    keys = keys + [key + "missing"] + keys[::-1] + [keys[3], keys[3], ""]  # twice, and one that cannot be
    got = objects.multi_get(keys)
    assert [v for v, _ in got] == [values.get(k) for k in keys]
    versions = dict(zip(keys, (version for _, version in got)))
    assert all(versions[k] > 0 for k in values) and versions[key + "missing"] == 0
    assert all(versions[k] == version for k, (_, version) in zip(keys, got))


def test_large_values_come_in_chunks(client, objects, key):
    client.put_stream(key, [pattern(10 * MIB, 1)])
    chunks = [m.chunk for m in objects.messages([key])]
    assert [len(c) for c in chunks] == [CHUNK] * 40
    assert b"".join(chunks) == pattern(10 * MIB, 1)


def test_a_thousand_keys_and_not_one_more(node, client, objects, key):
    keys = [f"{key}{n:04d}" for n in range(1000)]
    load(node, keys[::2], b"present")
    assert [v for v, _ in objects.multi_get(keys)] == [b"present", None] * 500
    code, text = error_of(lambda: objects.multi_get(keys + [key]))
    assert (code, text) == (grpc.StatusCode.INVALID_ARGUMENT, "more than 1000 keys in one call")
    assert objects.multi_get([]) == []
    # 20 keys of 60 000 bytes pass the bound of 1 MiB on a request.
    code, _ = error_of(lambda: objects.multi_get([str(n) + "x" * 60000 for n in range(20)]))
    assert code == grpc.StatusCode.RESOURCE_EXHAUSTED


def test_odd_keys(client, objects, key):
    keys = [key + s for s in ("\0", "a\0b", "ä/ö|ü:", " ", "!", "x" * 65000, "y" * 65000)]
    for n, k in enumerate(keys):
        client.put(k, pattern(CHUNK - n, n))  # with the longest keys: the largest records there are
    assert [v for v, _ in objects.multi_get(keys)] == [pattern(CHUNK - n, n) for n in range(len(keys))]
    assert [v for v, _ in objects.multi_get([key + "x" * 70000])] == [None]


def test_from_the_device(new_node):
    """What the page cache does not have is read by movers, in the same order."""
    n = new_node()
    sizes = [10, 300000, 5000, 0, 70000, CHUNK, 900000] * 30
    with n.client() as c:
        objects = Objects(c)
        calls = [c.stub.PutObject.future(c.pb.PutRequest(key=f"k{i:03d}", data=pattern(size, i)))
                 for i, size in enumerate(sizes)]
        assert all(call.result(timeout=60).success for call in calls)
    assert n.stop() == 0
    forget_pages(n)
    n.start()
    with n.client() as c:
        objects = Objects(c)
        keys = [f"k{i:03d}" for i in range(len(sizes))] + ["none"]
        got = objects.multi_get(keys)
        assert [v for v, _ in got[:-1]] == [pattern(size, i) for i, size in enumerate(sizes)]
        assert got[-1] == (None, 0)
        m = n.metrics()
        assert m["ocache_cache_hits_total"] == len(sizes) and m["ocache_cache_misses_total"] == 1
        wait_for(lambda: n.metrics()['ocache_rpc_requests_total{method="MultiGet",status="success"}'] == 1, what="the count")


def test_chunks_of_a_key_are_of_one_version_while_it_is_overwritten(client, objects, key):
    """Every value is one repeated byte, so that a mixture shows."""
    stop, failed = threading.Event(), []

    def write():
        try:
            n = 0
            while not stop.is_set():
                n += 1
                client.put(key, bytes([n % 256]) * ((n % 5 + 1) * 200000))
        except grpc.RpcError as e:
            failed.append(e)
    client.put(key, b"\0" * MIB)
    writer = threading.Thread(target=write)
    writer.start()
    seen = set()
    try:
        for _ in range(60):
            last = 0
            for value, version in objects.multi_get([key] * 5):
                assert value and value == value[:1] * len(value)
                assert version >= last  # read one after another
                last = version
                seen.add(version)
    finally:
        stop.set()
        writer.join()
    assert not failed and len(seen) > 1


def test_who_does_not_read_holds_little_and_a_cancelled_call_nothing(new_node):
    n = new_node("-workers", "1")
    with n.client() as c:
        c.put_stream("big", [pattern(64 * MIB, 1)])
        idle = sum(v for k, v in n.metrics().items() if k.startswith("ocache_buffer_used_bytes"))
        peer = Peer(n.grpc_port)
        body = stubs().ocache_pb2.MultiGetRequest(keys=["big"] * 20).SerializeToString()
        peer.call(1, MULTI_GET, body)

        def used():
            return sum(v for k, v in n.metrics().items() if k.startswith("ocache_buffer_used_bytes")) - idle
        wait_for(lambda: used() > 0, what="buffers in use")
        wait_for(lambda: n.metrics()["ocache_rpc_send_used_bytes"] >= MIB - 2 * CHUNK, what="a full queue")
        for _ in range(20):  # it stays so: a scrape takes the time of thousands of chunks
            assert used() <= 3 * MIB
        assert Objects(c).multi_get(["none"]) == [(None, 0)]
        peer.close()
        wait_for(lambda: used() == 0, what="the buffers to come back")
    assert n.stop() == 0


def test_many_calls_at_once_share_few_buffers(new_node):
    n = new_node("-buffer-memory", "8MiB")
    values = {f"k{i}": pattern(200000, i) for i in range(20)}
    with n.client() as c:
        for k, v in values.items():
            c.put(k, v)
        objects = Objects(c)
        results = [None] * 24

        def ask(i):
            results[i] = [v for v, _ in objects.multi_get(list(values))]
        threads = [threading.Thread(target=ask, args=(i,)) for i in range(len(results))]
        for t in threads:
            t.start()
        for t in threads:
            t.join()
        assert all(r == list(values.values()) for r in results)


def test_malformed_requests(client, key):
    for path in (MULTI_GET, "/ocache.v1.Objects/DeletePrefix", "/ocache.v1.Objects/Stat"):
        raw = client.channel.unary_stream(path, lambda b: b, lambda b: b)
        for garbage in (b"\xff", b"\x0a\x05ab", b"\x0a\x01\xff", b"\x08\x01"):
            code, _ = error_of(lambda: list(raw(garbage, timeout=20)))
            assert code == grpc.StatusCode.INTERNAL, (path, garbage)


def test_a_flipped_byte_is_a_miss_not_a_value(new_node):
    n = new_node()
    with n.client() as c:
        c.put("before", b"one")
        c.put("damaged", b"DAMAGED" * 100)
        c.put("behind", b"two")
    assert n.stop() == 0
    flipped = 0
    for path in glob.glob(n.directory + "/seg/*.seg"):
        with open(path, "r+b") as f:
            at = f.read().find(b"DAMAGED")
            if at >= 0:
                f.seek(at + 350)
                f.write(b"\0")
                flipped += 1
    assert flipped == 1
    n.start()
    with n.client() as c:
        assert [v for v, _ in Objects(c).multi_get(["before", "damaged", "behind"])] == [b"one", None, b"two"]
        assert n.metrics()["ocache_corrupt_records_total"] > 0


def test_values_in_memory_are_sent_from_there(new_node):
    n = new_node("-memory", "512MiB")  # with less the largest of these have no place in a shard's part
    sizes = [0, 1, 100, 12288, 12289, 65536, CHUNK, CHUNK + 1, 900000, MIB, 5, 300000]
    values = {f"k{i:02d}": pattern(size, i) for i, size in enumerate(sizes)}
    with n.client() as c:
        objects = Objects(c)
        for k, v in values.items():
            c.put(k, v)
        for _ in range(3):  # a large value enters memory when it is read again
            for k, v in values.items():
                assert c.get(k) == v
        before = n.metrics()
        for _ in range(3):
            assert [v for v, _ in objects.multi_get(list(values))] == list(values.values())
        after = n.metrics()
        assert after["ocache_memory_hits_total"] - before["ocache_memory_hits_total"] == 3 * len(values)
        # Each counts once, also one that met a buffer too full for its first piece.
        assert after["ocache_cache_hits_total"] - before["ocache_cache_hits_total"] == 3 * len(values)
        versions = {k: version for k, (_, version) in zip(values, objects.multi_get(list(values)))}
        assert versions == {k: objects.stat(k).version for k in values}
        # Overwritten, and deleted: memory must not know better.
        c.put("k05", b"new")
        c.delete("k08")
        assert [v for v, _ in objects.multi_get(["k05", "k08", "k02"])] == [b"new", None, values["k02"]]
        # A peer that goes away in the middle gives back what it held.
        peer = Peer(n.grpc_port)
        peer.call(1, MULTI_GET, stubs().ocache_pb2.MultiGetRequest(keys=["k09"] * 200).SerializeToString())
        wait_for(lambda: n.metrics()["ocache_rpc_send_used_bytes"] >= MIB - 2 * CHUNK, what="a full queue")
        peer.close()
        wait_for(lambda: n.metrics()["ocache_streams_active"] == 0, what="the end of the call")
        assert objects.delete_prefix("k") == len(values) - 1
    assert n.stop() == 0


# ---- DeletePrefix ----

def test_deletes_what_has_the_prefix_and_nothing_else(client, objects, key):
    names = ["a", "a/", "a/1", "a/2", "a/\0", "a0", "aa", "b/1", ""]
    for n in names:
        client.put(key + n, n.encode())
    client.put(key + "a/big", pattern(MIB, 1))
    assert objects.delete_prefix(key + "a/", dry_run=True) == 5
    assert len(client.list_all(key)) == len(names) + 1
    assert objects.delete_prefix(key + "a/") == 5
    assert client.list_all(key) == sorted(key + n for n in ("a", "a0", "aa", "b/1", ""))
    assert client.find(key + "a/1") is None and client.get(key + "b/1") == b"b/1"
    assert objects.delete_prefix(key + "a/") == 0
    assert objects.delete_prefix(key + "x" * 70000) == 0  # longer than any key
    client.put(key + "a/1", b"again")
    assert client.get(key + "a/1") == b"again"


def test_an_empty_prefix_needs_all(new_node):
    n = new_node()
    with n.client() as c:
        objects = Objects(c)
        keys = [f"{i:05d}" for i in range(1000)] + ["z" * 60000 + str(i) for i in range(20)]
        load(n, keys)
        code, text = error_of(lambda: objects.delete_prefix(""))
        assert code == grpc.StatusCode.INVALID_ARGUMENT and "all" in text
        assert objects.delete_prefix("", all=True, dry_run=True) == len(keys)
        assert len(c.list_all()) == len(keys)
        assert objects.delete_prefix("", all=True) == len(keys)
        assert c.list_all() == []
        assert n.metrics()["ocache_keys_total"] == 0
    n.kill()
    n.start()
    with n.client() as c:
        assert c.list_all() == []  # and after a crash


@pytest.mark.parametrize("sync", [pytest.param("none", marks=pytest.mark.long), "always"])
def test_tenants_are_apart(new_node, sync):
    """1000 prefixes of 100 keys: each is listed rightly, one is deleted, the others are untouched."""
    n = new_node("-sync", sync) if sync == "none" else new_node("-sync", sync, "-workers", "2")
    tenants, each = (1000, 100) if sync == "none" else (100, 20)
    names = {t: [f"tenant-{t}/{i:02d}" for i in range(each)] for t in range(tenants)}
    load(n, [k for t in names for k in names[t]])
    with n.client() as c:
        objects = Objects(c)
        for t in names:
            assert c.list_all(f"tenant-{t}/") == names[t]
        assert objects.delete_prefix("tenant-7/") == each
        for t in names:
            assert c.list_all(f"tenant-{t}/") == ([] if t == 7 else names[t])
        assert n.metrics()["ocache_keys_total"] == (tenants - 1) * each


def test_others_are_served_while_many_keys_go(new_node):
    n = new_node("-workers", "1")
    keys = [f"gone/{i:05d}" for i in range(30000)]
    with n.client() as c:
        objects = Objects(c)
        c.put("stays", b"here")
        for _ in range(5):  # another try when it was over before this process had its turn
            load(n, keys)
            call = objects.stub.DeletePrefix.future(objects.pb.DeletePrefixRequest(prefix="gone/"), timeout=120)
            served = 0
            while not call.done():
                assert c.get("stays") == b"here"
                served += 1
            assert call.result().deleted == len(keys)
            if served > 3:
                break
        assert served > 3
        assert c.list_all() == ["stays"]


@pytest.mark.long
def test_a_cancelled_deletion_stops_on_the_way(new_node):
    n = new_node("-workers", "1")
    keys = [f"gone/{i:05d}" for i in range(40000)]
    deletes = 'ocache_storage_operations_total{operation="delete",storage_type="segment",status="success"}'

    def ended():
        return sum(v for k, v in n.metrics().items() if k.startswith('ocache_rpc_requests_total{method="DeletePrefix"'))
    for _ in range(20):  # cancelled before it has ended; a second try when it was too quick
        load(n, keys)
        with n.client() as c:
            objects = Objects(c)
            call = objects.stub.DeletePrefix.future(objects.pb.DeletePrefixRequest(prefix="gone/"))
            wait_for(lambda: n.metrics().get(deletes, 0) > 0 or call.done(), what="the first deletions")
            call.cancel()  # that it succeeds here does not say that the node was still at it
            wait_for(ended, what="the end of the call")
        # One batch may outlive the call. A stop waits for it, and would wait for a deletion that went on.
        assert n.stop() == 0
        with n.start().client() as c:
            left = c.list_all("gone/")
        if left:
            break
    assert 0 < len(left) < len(keys)
    assert left == keys[-len(left):]  # from the front, in order
    assert n.stop() == 0


def test_keys_written_meanwhile_are_whole_or_gone(client, objects, key):
    """Writers go on under the prefix: whatever is left afterwards is readable."""
    stop = threading.Event()

    def write(worker):
        n = 0
        while not stop.is_set():
            client.put(f"{key}{worker}/{n % 50}", b"%d" % n)
            n += 1
    threads = [threading.Thread(target=write, args=(i,)) for i in range(3)]
    for t in threads:
        t.start()
    for _ in range(30):
        objects.delete_prefix(key)
    stop.set()
    for t in threads:
        t.join()
    for k in client.list_all(key):
        assert client.find(k) is not None
    objects.delete_prefix(key)
    assert client.list_all(key) == []


# ---- Stat ----

def test_stat_tells_size_version_and_expiry(client, objects, key):
    client.put(key, pattern(12345, 1))
    s = objects.stat(key)
    assert (s.value_length, s.expires_at_seconds) == (12345, 0)
    assert s.version == objects.multi_get([key])[0][1]
    before = time.time()
    client.put(key, pattern(3 * CHUNK, 1), ttl=1000)
    again = objects.stat(key)
    assert again.value_length == 3 * CHUNK and again.version > s.version
    assert before + 999 <= again.expires_at_seconds <= time.time() + 1001
    client.put(key, b"")
    assert objects.stat(key).value_length == 0
    client.delete(key)
    for k in (key, "", "x" * 70000):
        code, text = error_of(lambda: objects.stat(k))
        assert (code, text) == (grpc.StatusCode.NOT_FOUND, "key not found")
