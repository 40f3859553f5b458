"""Conditional writes, TTL changes and batches, on one node and through every kind of cluster."""

import time

import h2raw
import pytest
from cluster import LONGEST_LEASE, Member, all_see, free_ports
from harness import Node, error_of, pattern, wait_for
from writes import Code, Counters, Writer, at_once, code_of, is_steady

ABSENT, PRESENT, NEVER = {"absent": True}, {"present": True}, {"never": True}
UNMET = Code.FAILED_PRECONDITION
# Empty, inline in a replica's batch, pushed to it, in a file.
SIZES = [0, 100, 100_000, 1_500_000]
DEFAULT_TTL_S = 100_000
CLUSTERS = {
    "ring": ("-rejoin", "keep"),
    "factor1": ("-replication-factor", "1", *LONGEST_LEASE),
    "factor3": ("-replication-factor", "3", *LONGEST_LEASE),
}
COMMON = ("-workers", "2", "-ttl", str(DEFAULT_TTL_S))


@pytest.fixture(
    scope="module",
    params=["single", "synced", *(pytest.param(k, marks=pytest.mark.cluster) for k in CLUSTERS)],
)
def nodes(request, tmp_path_factory):
    base, kind = tmp_path_factory.mktemp("data"), request.param
    if kind in CLUSTERS:
        ports = free_ports(3)
        made = [
            Member(base / f"n{i}", f"node{i}", ports[i], ports[:i], *COMMON, *CLUSTERS[kind])
            for i in range(3)
        ]
    else:
        made = [Node(base, *COMMON, *(("-sync", "always") if kind == "synced" else ()))]
    try:
        for n in made:
            n.start()
        if kind in CLUSTERS:
            all_see(made, active=3)
        if kind.startswith("factor"):
            for n in made:
                wait_for(lambda n=n: is_steady(n, 3), 120, "the end of the joins")
        yield made
        for n in made:
            assert n.process.poll() is None, n.log()
        assert made[0].stop() == 0
    finally:
        for n in made:
            n.close()


def each_writer(nodes):
    """One of them owns the key, and the others forward."""
    for n in nodes:
        with Writer(n) as w:
            yield w


@pytest.mark.parametrize("size", SIZES)
def test_conditions_of_a_put_and_a_delete(nodes, key, size):
    a, b = pattern(size, 1), pattern(size + 1, 2)
    for w in each_writer(nodes):
        assert error_of(lambda w=w: w.put(key, a, PRESENT)) == (UNMET, "the key does not exist")
        for version in (0, 1):
            assert code_of(w.put, key, a, {"version": version}) == UNMET
            assert code_of(w.delete, key, {"version": version}) == UNMET
        assert code_of(w.delete, key, PRESENT) == UNMET
        assert w.get(key) is None

        first = w.put(key, a, ABSENT)
        assert error_of(lambda w=w: w.put(key, b, ABSENT)) == (UNMET, "the key exists")
        assert code_of(w.put, key, b, {"version": first + 1}) == UNMET
        assert code_of(w.delete, key, ABSENT) == UNMET
        assert w.get(key) == (a, first)

        second = w.put(key, b, {"version": first}, piece=70_000)
        assert code_of(w.delete, key, {"version": first}) == UNMET
        assert w.get(key) == (b, second)
        third = w.put(key, a, PRESENT)
        assert first < second < third
        w.delete(key, {"version": third})
        assert w.get(key) is None
        assert w.put(key, a) == w.stat(key).version > third
        w.delete(key, PRESENT)
        w.delete(key)


@pytest.mark.parametrize("size", SIZES)
def test_expiry_is_set_and_changed(nodes, key, size):
    data, at = pattern(size, 3), int(time.time()) + 7777

    def expires_in(w, seconds, write, *args, **kwargs):
        before = int(time.time())
        write(key, *args, **kwargs)
        return before + seconds <= w.stat(key).expires_at_seconds <= time.time() + seconds

    for w in each_writer(nodes):
        assert code_of(w.set_ttl, key, NEVER) == Code.NOT_FOUND
        assert expires_in(w, DEFAULT_TTL_S, w.put, data)
        assert expires_in(w, 5000, w.put, data, expiry={"ttl_seconds": 5000})
        w.put(key, data, expiry=NEVER)
        assert w.stat(key).expires_at_seconds == 0
        first = w.put(key, data, expiry={"at_seconds": at}, content_type="text/plain")
        assert w.stat(key).expires_at_seconds == at

        assert w.set_ttl(key, {"at_seconds": at}) == first
        second = w.set_ttl(key, {"at_seconds": at + 1}, {"version": first})
        assert code_of(w.set_ttl, key, NEVER, {"version": first}) == UNMET
        assert w.stat(key).expires_at_seconds == at + 1
        assert w.get(key) == (data, second) and second > first
        assert expires_in(w, 6000, w.set_ttl, {"ttl_seconds": 6000})
        assert expires_in(w, DEFAULT_TTL_S, w.set_ttl, None)
        w.set_ttl(key, NEVER)
        assert w.stat(key).expires_at_seconds == 0
        assert w.get(key).data == data and w.stat(key).content_type == "text/plain"

        expired = w.set_ttl(key, {"at_seconds": 1})
        assert w.get(key) is None
        assert code_of(w.put, key, data, {"version": expired}) == UNMET
        w.put(key, data, ABSENT)
        w.delete(key)


def test_a_batch_has_a_result_for_each_write_and_keeps_the_order_of_a_key(nodes, key):
    with Writer(nodes[-1]) as w:

        def put(name, data, when=None):
            return {"header": {"key": name and key + name, "condition": when}, "chunk": data}

        values = {f"{i}": pattern(SIZES[i] if i < 4 else i, i) for i in range(900)}
        puts = [put(name, data) for name, data in values.items()]
        puts += [put("same", b"%d" % i, ABSENT if i < 2 else None) for i in range(99)]
        puts += [put("", b"no key")]
        results = w.stub.MultiPut(w.pb.MultiPutRequest(puts=puts), timeout=120).results
        failed = {i: (r.code, r.message) for i, r in enumerate(results) if r.code != 0}
        assert len(results) == 1000
        assert failed == {901: (9, "the key exists"), 999: (3, "missing key")}
        assert w.get(key + "same") == (b"98", results[998].version)
        for i in (0, 1, 2, 3, 64, 899):
            assert w.get(f"{key}{i}") == (values[f"{i}"], results[i].version)

        deletes = [{"key": key + name, "condition": PRESENT} for name in [*values, "7", "never"]]
        results = w.stub.MultiDelete(w.pb.MultiDeleteRequest(deletes=deletes), timeout=120).results
        assert [r.code for r in results] == [0] * 900 + [9, 9]
        assert w.client.list_all(key) == [key + "same"]
        assert not w.stub.MultiPut(w.pb.MultiPutRequest(), timeout=120).results


@pytest.mark.parametrize(("size", "each"), [(0, 25), (300_000, 3)])
def test_counters_lose_no_increment(nodes, key, size, each):
    counters = Counters(nodes[0], [key], size)

    def work(w, i, barrier):
        done = 0
        while done < each:
            code = counters.step(w, key)
            assert code in (Code.OK, UNMET)
            done += code == Code.OK

    at_once(nodes, 6, work)
    counters.check(nodes[0])
    assert sorted(counters.won[key]) == list(range(1, 6 * each + 1))


def test_one_of_many_creates_a_key_and_one_deletes_it(nodes, key):
    """Batches of the same keys meet in the store far more often than single calls do."""
    keys = [f"{key}{i}" for i in range(1000)]

    def work(w, i, barrier):
        puts = [{"header": {"key": k, "condition": ABSENT}, "chunk": b"%d" % i} for k in keys]
        put = w.pb.MultiPutRequest(puts=puts)
        delete = w.pb.MultiDeleteRequest(deletes=[{"key": k, "condition": PRESENT} for k in keys])
        barrier.wait()
        created = w.stub.MultiPut(put, timeout=120).results
        barrier.wait()
        for m in w.stub.MultiGet(w.pb.MultiGetRequest(keys=keys), timeout=120):
            assert (m.chunk == b"%d" % i) == (created[m.index].code == 0)
        barrier.wait()
        return [r.code for r in [*created, *w.stub.MultiDelete(delete, timeout=120).results]]

    for codes in zip(*at_once(nodes, 6, work), strict=True):
        assert sorted(codes) == [0, 9, 9, 9, 9, 9]


def test_a_conditional_write_never_undoes_a_plain_one(nodes, key):
    """In any order, a put if present and a delete leave nothing."""
    keys = [f"{key}{i}" for i in range(1000)]

    def work(w, i, barrier):
        def puts(when):
            return w.pb.MultiPutRequest(
                puts=[{"header": {"key": k, "condition": when}} for k in keys]
            )

        deletes = w.pb.MultiDeleteRequest(deletes=[{"key": k} for k in keys])
        if i == 0:
            w.stub.MultiPut(puts(None), timeout=120)
        call, request = (w.stub.MultiPut, puts(PRESENT)) if i else (w.stub.MultiDelete, deletes)
        barrier.wait()
        assert {r.code for r in call(request, timeout=120).results} <= ({0, 9} if i else {0})
        barrier.wait()
        assert w.client.list_all(key) == []

    at_once(nodes, 4, work)


@pytest.mark.parametrize(("size", "rounds"), [(10, 40), (600_000, 6)])
def test_a_ttl_change_never_brings_an_older_value_back(nodes, key, size, rounds):
    def work(w, i, barrier):
        for n in range(rounds):
            newer = pattern(size, n) if n % 2 else None
            if i == 0:
                w.put(key, b"o" * size)
            barrier.wait()
            if i > 0:
                code = code_of(w.set_ttl, key, {"ttl_seconds": 1000 * i})
                assert code == Code.OK or (code == Code.NOT_FOUND and newer is None)
            elif newer is None:
                w.delete(key)
            else:
                w.put(key, newer)
            barrier.wait()
            assert i > 0 or w.client.find(key) == newer

    at_once(nodes, 4, work)


@pytest.mark.parametrize(("key_bytes", "size", "count"), [(60_000, 0, 90), (10, 5000, 1000)])
def test_a_default_list_page_fits_the_default_message_limit(nodes, key, key_bytes, size, count):
    keys = [f"{key}{i:04}".ljust(key_bytes, "k") for i in range(count)]
    with Writer(nodes[0]) as w:
        puts = [{"header": {"key": k}, "chunk": bytes(size)} for k in keys]
        w.stub.MultiPut(w.pb.MultiPutRequest(puts=puts), timeout=120)
        c = w.client
        for call in (c.stub.List, c.stub.ListWithValues):
            listed, page = [], None
            while page is None or page.has_more:
                token = page.continuation_token if page else ""
                page = call(c.pb.ListRequest(prefix=key, continuation_token=token), timeout=120)
                assert page.ByteSize() <= 4 << 20
                listed += page.keys if call is c.stub.List else [e.key for e in page.entries]
            assert listed == keys
        if len(nodes) == 1:
            page = c.stub.ListWithValues(c.pb.ListRequest(prefix=key, limit=count), timeout=120)
            assert len(page.entries) == count


def test_bad_requests_are_refused_and_write_nothing(node, key):
    with Writer(node) as w:
        pb, header = w.pb, {"key": key}

        def put(*messages):
            return lambda: w.stub.Put(iter(pb.PutRequest(**m) for m in messages), timeout=120)

        future = pb.Condition.FromString(b"\x20\x01")
        many = pb.MultiDeleteRequest(deletes=[header] * 1001)
        for call, text in [
            (put(), "needs a header"),
            (put({"chunk": b"x"}, {"header": header}), "header must come before"),
            (put({"header": header}, {"header": header}), "only one header"),
            (lambda: w.put("", b"x"), "missing key"),
            (lambda: w.put("k" * 65536, b"x"), "key is longer"),
            (lambda: w.put("k" * 200_000, b"x"), "key is longer"),
            (lambda: w.put(key, b"x", {"absent": False}), "must be true"),
            (lambda: w.put(key, b"x", future), "unknown kind of condition"),
            (lambda: w.put(key, b"x", expiry={"ttl_seconds": 0}), "must be positive"),
            (lambda: w.set_ttl(key, {"at_seconds": -1}), "must be positive"),
            (lambda: w.set_ttl("", NEVER), "missing key"),
            (lambda: w.stub.MultiDelete(many, timeout=120), "more than 1000"),
        ]:
            code, message = error_of(call)
            assert code == Code.INVALID_ARGUMENT and text in message
        large = pb.MultiPutRequest(puts=[{"header": header, "chunk": bytes(16 << 20)}])
        assert code_of(w.stub.MultiPut, large, timeout=120) == Code.RESOURCE_EXHAUSTED
        assert w.get(key) is None


@pytest.mark.parametrize("service", ["cache.CacheService", "ocache.v1.Objects"])
def test_a_pause_between_two_messages_of_the_last_frame_does_not_end_a_put(new_node, service):
    node, data = new_node("-workers", "1"), pattern(40_000)
    key, chunk = h2raw.field(1, b"k"), 3
    if service == "ocache.v1.Objects":
        key, chunk = h2raw.field(1, key), 2
    first = h2raw.grpc_message(key + h2raw.field(chunk, data))
    second = h2raw.grpc_message(h2raw.field(chunk, b"end"))
    with h2raw.Peer(node.grpc_port) as peer, node.client() as c:
        peer.read(lambda: peer.acks, 120, "the settings")
        peer.call(1, f"/{service}/Put", end=False)
        peer.send(h2raw.frame(h2raw.DATA, h2raw.END_STREAM, 1, first, len(first + second)))
        for _ in range(3):  # the only worker reads the first message meanwhile
            assert c.find("k") is None
        peer.send(second)
        assert peer.answer(1, 120).status == 0
        assert c.get("k") == data + b"end"


def test_a_large_value_keeps_its_file_until_it_is_gone(new_node):
    node, data = new_node("-sync", "interval"), pattern(3 << 20)
    with Writer(node) as w:
        w.put("k", data, content_type="a/b")
        files = node.disk_files()[1]
        for seconds in (1000, 2000):
            w.set_ttl("k", {"ttl_seconds": seconds})
        w.put("other", data)
        w.delete("other")  # files are removed in order
        wait_for(lambda: node.disk_files()[1] == files, 120, "the other file to go")
        assert w.get("k").data == data and w.stat("k").content_type == "a/b"
        w.set_ttl("k", {"at_seconds": 1})
        wait_for(lambda: node.disk_files()[1] == [], 120, "the expired file to go")


def test_a_failed_condition_is_not_counted_as_an_error(new_node):
    node = new_node()
    with Writer(node) as w:
        assert code_of(w.put, "k", b"x", PRESENT) == UNMET
    name = 'ocache_rpc_requests_total{method="Objects.Put",status="%s"}'
    wait_for(lambda: node.metrics()[name % "success"] == 1)
    assert node.metrics()[name % "error"] == 0
    assert node.metrics()["ocache_conditions_failed_total"] == 1


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_changed_ttl_and_its_version_survive_a_restart(new_node, end):
    node, at = new_node(), int(time.time()) + 9999
    with Writer(node) as w:
        for size in SIZES:
            for name in ("kept", "expired"):
                w.put(f"{name}{size}", pattern(size), expiry={"ttl_seconds": 5000})
            w.set_ttl(f"expired{size}", {"at_seconds": 1})
        versions = {size: w.set_ttl(f"kept{size}", {"at_seconds": at}) for size in SIZES}
    getattr(node, end)()
    with Writer(node.start()) as w:
        for size, version in versions.items():
            assert w.get(f"expired{size}") is None
            assert w.get(f"kept{size}") == (pattern(size), version)
            assert w.stat(f"kept{size}").expires_at_seconds == at
            w.put(f"kept{size}", b"", {"version": version})
