"""The writes of ocache.v1.Objects in their plainest form, and races between them."""

import collections
import concurrent.futures
import threading

import grpc
from harness import stubs

Code = grpc.StatusCode
Value = collections.namedtuple("Value", "data version")
TIMEOUT_S = 120


class Writer:
    """One connection. `when` and `expiry` are the fields of Condition and Expiry."""

    def __init__(self, node):
        self.client = node.client()
        self.pb = stubs().ocache_pb2
        self.stub = stubs().ocache_pb2_grpc.ObjectsStub(self.client.channel)

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.client.close()

    def put(self, key, data, when=None, expiry=None, piece=1 << 20, **fields):
        header = self.pb.PutHeader(key=key, condition=when, expiry=expiry, **fields)
        messages = [self.pb.PutRequest(header=header, chunk=data[:piece])]
        messages += [
            self.pb.PutRequest(chunk=data[i : i + piece]) for i in range(piece, len(data), piece)
        ]
        return self.stub.Put(iter(messages), timeout=TIMEOUT_S).version

    def delete(self, key, when=None):
        self.stub.Delete(self.pb.DeleteRequest(key=key, condition=when), timeout=TIMEOUT_S)

    def set_ttl(self, key, expiry, when=None):
        request = self.pb.SetTtlRequest(key=key, condition=when, expiry=expiry)
        return self.stub.SetTtl(request, timeout=TIMEOUT_S).version

    def stat(self, key):
        return self.stub.Stat(self.pb.StatRequest(key=key), timeout=TIMEOUT_S)

    def get(self, key):
        """A Value, or None."""
        parts = list(self.stub.MultiGet(self.pb.MultiGetRequest(keys=[key]), timeout=TIMEOUT_S))
        data = b"".join(p.chunk for p in parts)
        return Value(data, parts[0].version) if parts[0].found else None


def code_of(call, *args, **kwargs):
    try:
        call(*args, **kwargs)
    except grpc.RpcError as e:
        return e.code()
    return Code.OK


def is_steady(node, count):
    """Whether it sees `count` members that are up and have finished joining or catching up."""
    m = node.metrics()
    series = [
        'members{health="up"}',
        'member_roles{role="full"}',
        'member_presences{presence="ready"}',
    ]
    return all(m.get("ocache_replication_" + name) == count for name in series)


def at_once(nodes, count, work):
    """Runs work(writer, i, barrier) in `count` threads, each with a connection of its own."""
    barrier = threading.Barrier(count, timeout=2 * TIMEOUT_S)

    def run(i):
        try:
            with Writer(nodes[i % len(nodes)]) as w:
                return work(w, i, barrier)
        except threading.BrokenBarrierError:
            return None  # another thread has the cause
        except BaseException:
            barrier.abort()
            raise

    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        results = list(pool.map(run, range(count)))
    assert not barrier.broken
    return results


class Counters:
    """Compare-and-swap counters. The value is a number, padded to `size` bytes."""

    def __init__(self, node, keys, size=0):
        self.keys, self.size = keys, size
        self.won = {k: [] for k in keys}  # the numbers that were written with success
        self.unknown = {k: [] for k in keys}
        with Writer(node) as w:
            for k in keys:
                w.put(k, b"0".ljust(size), {"absent": True})

    def total(self):
        return sum(map(len, self.won.values()))

    def step(self, w, key):
        """One attempt. Returns its status."""
        try:
            value = w.get(key)
        except grpc.RpcError as e:
            return e.code()
        if value is None:
            return Code.NOT_FOUND
        number = int(value.data) + 1
        code = code_of(w.put, key, (b"%d" % number).ljust(self.size), {"version": value.version})
        if code == Code.OK:
            self.won[key].append(number)
        elif code != Code.FAILED_PRECONDITION:
            self.unknown[key].append(number)
        return code

    def check(self, node, may_miss=False):
        with Writer(node) as w:
            for key, won in self.won.items():
                assert len(won) == len(set(won)), f"{key}: two increments of one value"
                value = w.get(key)
                if value is None and may_miss:
                    continue
                final = int(value.data)
                assert max(won, default=0) <= final, f"{key}: an increment was lost"
                unexplained = set(range(1, final + 1)) - set(won) - set(self.unknown[key])
                assert not unexplained, f"{key}: refused writes have taken effect"
