"""mget, del --prefix and stat of ocachecli, and so libocache's functions: against nodes, and against servers that
answer what they should not."""

import json
import os
import signal
import time
from concurrent import futures

import grpc
import pytest

from cli import Cli
from harness import CHUNK, pattern, stubs, wait_for
from test_multi import load


@pytest.fixture
def cli(node):
    return Cli(f"127.0.0.1:{node.grpc_port}")


def shown(pairs):
    """What mget prints of [(key, value or None)]."""
    return b"".join(k.encode() + (b" -\n" if v is None else b" %d\n%s\n" % (len(v), v)) for k, v in pairs)


def test_mget_prints_values_and_absences_in_order(cli, client, key):
    pairs = [(key + "a", b"one"), (key + "none", None), (key + "empty", b""), (key + "bin", bytes(range(256))),
             (key + "big", pattern(3 * CHUNK + 5, 1)), (key + "a", b"one")]
    for k, v in pairs:
        if v is not None:
            client.put(k, v)
    assert cli.ok("mget", *[k for k, _ in pairs]) == shown(pairs)


def test_mget_of_more_keys_than_one_call_takes(node, cli, key):
    keys = [f"{key}{n:05d}" for n in range(2500)]
    load(node, keys[::3], b"there")

    def calls():
        return node.metrics().get('ocache_rpc_requests_total{method="MultiGet",status="success"}', 0)
    before = calls()
    assert cli.ok("mget", *keys) == shown([(k, b"there" if n % 3 == 0 else None) for n, k in enumerate(keys)])
    # By their number: 1000, 1000, 500.
    wait_for(lambda: calls() == before + 3, what="three calls")
    # By their length: more than 512 KiB of keys.
    keys = [f"{key}{n}" + "x" * 60000 for n in range(20)]
    assert cli.ok("mget", *keys) == shown([(k, None) for k in keys])
    wait_for(lambda: calls() == before + 6, what="three more")


def test_several_nodes_are_all_asked(new_node, tmp_path):
    nodes = [new_node(directory=tmp_path / f"n{i}") for i in range(3)]
    cli = Cli(",".join(f"127.0.0.1:{n.grpc_port}" for n in nodes))
    values = {f"k{i}": b"value %d" % i for i in range(60)}
    for k, v in values.items():
        cli.ok("put", k, v.decode())
    per_node = [n.metrics()["ocache_keys_total"] for n in nodes]
    assert sum(per_node) == 60 and min(per_node) > 0
    out = cli.ok("mget", *values).splitlines()
    assert dict(zip((line.split()[0].decode() for line in out[::2]), out[1::2])) == values
    assert cli.ok("del", "--prefix", "k1", "--dry-run") == b"11\n"
    assert cli.ok("del", "--prefix", "k1") == b"11\n"
    assert cli.ok("del", "--prefix", "", "--all") == b"49\n"
    assert all(n.metrics()["ocache_keys_total"] == 0 for n in nodes)
    # One node less: an error, not half an answer.
    nodes[1].kill()
    assert "Unavailable" in cli.fails("mget", *values)
    assert "Unavailable" in cli.fails("del", "--prefix", "k")


def test_del_wants_to_know_what(cli, client, key):
    client.put(key, b"v")
    assert "give a key, --prefix" in cli.fails("del")
    assert "give a key, --prefix" in cli.fails("del", "--prefix", "")
    assert "cannot be combined with a key" in cli.fails("del", key, "--prefix", key)
    assert "cannot be combined with a key" in cli.fails("del", key, "--dry-run")
    assert client.get(key) == b"v"
    assert "received 2" in cli.fails("del", key, key)
    assert client.get(key) == b"v"
    assert cli.ok("del", "--prefix", key) == b"1\n"


def test_stat(cli, client, key):
    client.put(key, b"12345", ttl=3600)
    out = json.loads(cli.ok("stat", key, "--json"))
    assert out["size"] == 5 and int(out["version"]) > 0
    left = time.mktime(time.strptime(out["expires"], "%Y-%m-%dT%H:%M:%SZ")) - time.mktime(time.gmtime())
    assert 3590 <= left <= 3601
    text = cli.ok("stat", key).decode()
    assert text == f"size     5\nversion  {out['version']}\nexpires  {out['expires']}\n"
    assert "NotFound" in cli.fails("stat", key + "none")


def test_interrupted_mget_ends_the_call_at_the_server(new_node):
    """A peer that reads nothing: the pipe is full, the server waits, Ctrl-C ends all of it."""
    n = new_node()
    with n.client() as c:
        c.put_stream("big", [pattern(64 << 20, 1)])
    read, write = os.pipe()
    p = Cli(f"127.0.0.1:{n.grpc_port}").start("mget", *["big"] * 50, stdout=write)
    os.close(write)
    try:
        wait_for(lambda: n.metrics()["ocache_streams_active"] == 1, what="the call")
        wait_for(lambda: n.metrics()["ocache_rpc_send_used_bytes"] > 0, what="a full pipe")
        p.send_signal(signal.SIGINT)
        assert p.wait(20) == 1
        assert p.stderr.read().decode().strip() in ("Get cancelled", "Error: cannot write to standard output: "
                                                    "Interrupted system call")
        wait_for(lambda: n.metrics()["ocache_streams_active"] == 0, what="the end of the call")
    finally:
        p.stderr.close()
        os.close(read)


# ---- servers that answer what they should not ----

@pytest.fixture
def liar():
    """liar(list of encoded messages) -> a Cli for a server that answers every MultiGet with them."""
    server = grpc.server(futures.ThreadPoolExecutor(4))
    answers = []
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("ocache.v1.Objects", {
        "MultiGet": grpc.unary_stream_rpc_method_handler(lambda request, context: iter(answers)),
        "Stat": grpc.unary_unary_rpc_method_handler(lambda request, context: answers[0]),
        "DeletePrefix": grpc.unary_unary_rpc_method_handler(lambda request, context: answers[0]),
    }),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()

    def make(messages):
        answers[:] = messages
        return Cli(f"127.0.0.1:{port}")
    yield make
    server.stop(None)


def message(**kwargs):
    return stubs().ocache_pb2.MultiGetResponse(**kwargs).SerializeToString()


GOOD = dict(index=0, found=True, version=7, value_length=4, chunk=b"abcd")


@pytest.mark.parametrize("answers, text", [
    ([message(**GOOD)], "left keys unanswered"),
    ([message(**dict(GOOD, index=1)), message(**GOOD)], "does not match"),
    ([message(**GOOD), message(**GOOD)], "does not match"),
    ([message(**GOOD), message(index=1), message(index=2)], "does not match"),
    ([message(**dict(GOOD, chunk=b"abcde"))], "does not match"),
    ([message(**dict(GOOD, chunk=b"ab")), message(index=1)], "does not match"),
    ([message(**dict(GOOD, chunk=b"ab")), message(**dict(GOOD, chunk=b"abc"))], "does not match"),
    ([message(**dict(GOOD, chunk=b"ab")), message(**dict(GOOD, chunk=b"cd", version=8))], "does not match"),
    ([message(**dict(GOOD, chunk=b""))], "does not match"),
    ([message(index=0, found=False, chunk=b"x")], "does not match"),
    ([message(**dict(GOOD, index=4294967295))], "does not match"),
    ([b"\xff"], "malformed"),
    ([b"\x0a\x01a"], "malformed"),
    ([message(**dict(GOOD, value_length=5 << 20, chunk=b"x" * (5 << 20)))], "too long"),
])
def test_answers_that_do_not_fit_are_refused(liar, answers, text):
    err = liar(answers).fails("--mode", "simple", "mget", "one", "two")
    assert "Internal" in err and text in err


def test_right_answers_in_any_cut_are_taken(liar):
    pieces = [message(**dict(GOOD, chunk=bytes([b]))) for b in b"abcd"] + [message(index=1)]
    assert liar(pieces).ok("--mode", "simple", "mget", "one", "two") == b"one 4\nabcd\ntwo -\n"
    whole = b"z" * (3 << 20)  # longer than a frame, so put together from pieces
    big = [message(index=0, found=True, version=1, value_length=len(whole), chunk=whole), message(index=1)]
    assert liar(big).ok("--mode", "simple", "mget", "one", "two") == shown([("one", whole), ("two", None)])


def test_numbers_that_are_none_are_refused(liar):
    for garbage in (b"\xff", b"\x0a\x01a"):
        assert "malformed" in liar([garbage]).fails("--mode", "simple", "stat", "k")
        assert "malformed" in liar([garbage]).fails("--mode", "simple", "del", "--prefix", "k")
