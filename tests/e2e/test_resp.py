"""Redis commands on one node and in clusters: beside a real Valkey, and with real clients."""

import contextlib
import itertools
import json
import random
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest
import redis
from cluster import LONGEST_LEASE, Member, all_see, free_ports, stop_all
from golang import go_install
from harness import ROOT, Node, http_get, pattern, wait_for
from history import LONG
from launch import with_parent
from resp import MARK, PORT, TIMEOUT_S, Conn, Error, encode, valkey
from test_http_types import ask
from writes import Writer, is_steady

CLUSTERS = {"ring": ("-rejoin", "keep"), "replicas": ("-replication-factor", "2")}


@pytest.fixture(
    scope="module",
    params=["alone", *(pytest.param(c, marks=pytest.mark.cluster) for c in CLUSTERS)],
)
def nodes(request, tmp_path_factory):
    tmp = tmp_path_factory.mktemp("resp")
    if request.param == "alone":
        made = [Node(tmp, *PORT)]
    else:
        ports = free_ports(3)
        args = (*PORT, *LONGEST_LEASE, "-workers", "1", *CLUSTERS[request.param])
        made = [
            Member(tmp / str(p), f"n{p}", p, [o for o in ports if o != p], *args) for p in ports
        ]
    try:
        for n in made:
            n.start(wait_ready=False)
        for n in made:
            wait_for(n.ready, 90, "readiness")
        if len(made) > 1:
            all_see(made, active=len(made))
            for n in made:  # This connects it to the others, which can time out during a pause.
                with Conn(n.resp_port) as conn:
                    wait_for(lambda conn=conn: conn("DBSIZE") == 0, 90, "all nodes to answer")
        if request.param == "replicas":
            wait_for(lambda: all(is_steady(n, 3) for n in made), 90, "all nodes to join")
        yield made
        stop_all(made)
    finally:
        for n in made:
            n.close()


@pytest.fixture
def c(nodes):
    with Conn(nodes[0].resp_port) as conn:
        yield conn


@pytest.fixture
def key(request):
    return request.node.originalname + str(random.getrandbits(32)) + "/"


@pytest.fixture(scope="module")
def valkey_port(tmp_path_factory):
    (port,) = free_ports(1)
    command = [valkey("server"), "--bind", "127.0.0.1", "--port", str(port), "--save", ""]

    def listens():
        with contextlib.suppress(OSError), Conn(port):
            return True

    with subprocess.Popen(
        [*with_parent(), *command],
        cwd=tmp_path_factory.mktemp("valkey"),
        stdout=subprocess.DEVNULL,
    ) as process:
        try:
            wait_for(listens, what="Valkey")
            yield port
        finally:
            process.kill()


@pytest.fixture
def theirs(valkey_port):
    with Conn(valkey_port) as conn:
        yield conn


# ---- beside Valkey ----

# Inline commands; @ stands for the test's key prefix.
SCRIPT = r"""
PING
ping hello
PING a b
ECHO "a\x41\n\""
echo 'it\'s \n'
ECHO ""
GET @a
GET
GET @a @b
SET @a 1 XX
SET @a 1 nx
SET @a 2 NX
SET @a 3 XX
SET @a 4 NX XX
SET @a 4 EX
SET @a 4 EX 0
SET @a 4 PX -1
SET @a 4 EX x
SET @a 4 EX 1.5
SET @a 4 EX 9223372036854775807
SET @a 4 EX 1000 PX 1000
SET @a 4 what
GET @a
SETNX @a 5
SETNX @b 5
SETEX @c 0 v
PSETEX @c x v
SETEX @c 10000 v
PERSIST @c
PERSIST @c
PERSIST @none
TTL @c
PTTL @c
TTL @none
PTTL @none
EXPIRE @c 10000
SET @c plain
TTL @c
EXPIRE @none 10
EXPIRE @c x
EXPIRE @c 9223372036854775807
EXPIRE @c 9223372036854775
PEXPIRE @c 9223372036854775807
SET @c v EX 9223372036854775
PSETEX @c 9223372036854775807 v
PEXPIRE @c 0
EXPIRE @c -1
MSET @a 1 @b
MSET @a 1 @b "" @a 2
MGET @a @none @b @a
EXISTS @a @none @b @a
STRLEN @a
STRLEN @b
STRLEN @none
TYPE @a
TYPE @none
GETRANGE @none 0 -1
GETRANGE @a x 1
DEL @a @a @none
UNLINK @b @a
SELECT 0
SELECT x
SCAN x
SCAN 0 COUNT 0
SCAN 0 COUNT x
SCAN 0 MATCH
CLIENT GETNAME
CLIENT SETNAME "a b"
CLIENT SETNAME me
CLIENT GETNAME
HELLO 4
HELLO x
SELECT 16
SELECT -1
INCR @n
INCRBY @n -5
DECR @n
DECRBY @n 7
INCRBY @n 1.0
INCRBY @n " 1"
DECRBY @n -9223372036854775808
INCRBY @n -9223372036854775808
SET @n 9223372036854775806 EXAT 4000000000
INCR @n
INCR @n
EXPIRETIME @n
INCRBYFLOAT @n 1.5
PEXPIRETIME @n
INCR @n
MSET @n 010 @f 10.50 @e ""
INCR @n
INCR @e
INCRBYFLOAT @e 1
INCRBYFLOAT @f 0.1
INCRBYFLOAT @f -10.6
INCRBYFLOAT @f 5.0e3
INCRBYFLOAT @f 0x10
INCRBYFLOAT @f inf
INCRBYFLOAT @f nan
INCRBYFLOAT @f 1e99999
INCRBYFLOAT @f "1 "
INCRBYFLOAT @f " 1"
INCRBYFLOAT @f "1\x00"
INCRBYFLOAT @f 1e4000
INCRBYFLOAT @g -1e-30
GETSET @s 1
GETSET @s 2
SET @s 3 GET NX
SET @s 3 XX GET EXAT 4000000000
SET @s 4 KEEPTTL
SET @s 5 KEEPTTL XX GET
EXPIRETIME @s
SET @s 5 KEEPTTL EX 1
SET @s 5 EXAT 1 PXAT 1
SET @s 5 EXAT 0
SET @s 5 PERSIST
SET @s 5 NX EXAT 1
SET @s 5 PXAT 1 GET
SET @s 5 XX EXAT 1
SET @s 5 NX EXAT 1
SET @s 5 XX GET
EXISTS @s
EXPIRETIME @s
GETEX @s PERSIST
SET @s 6 PXAT 4000000000000
GETEX @s
GETEX @s EXAT 4000000001
EXPIRETIME @s
GETEX @s EX 0
GETEX @s EX x
GETEX @s EX 1 PERSIST
GETEX @s KEEPTTL
GETEX @s NX
GETEX @s PERSIST
EXPIRETIME @s
EXPIRE @s 10000 XX
EXPIRE @s 10000 GT
EXPIRE @s 10000 LT XX
EXPIRE @s 10000 NX
EXPIRE @s 10000 NX
EXPIRE @s 20000 LT
EXPIRE @s 20000 GT XX
EXPIRE @s 1 NX XX
EXPIRE @s 1 GT LT
EXPIRE @s x what
EXPIRE @s -1 GT
EXPIRE @s -9223372036854775807
EXPIREAT @s 9223372036854775807
PEXPIREAT @s 4000000000000
EXPIREAT @s 4000000000 GT
EXPIREAT @s 4000000000 LT
TOUCH @s @none @s
GETEX @s PXAT 1
GETDEL @s
GETDEL @f
EXPIREAT @g -1 LT
EXPIREAT @e 1
EXISTS @f @g @e
FLUSHDB what
KEYS @n
EXEC
DISCARD
MULTI
EXEC
MULTI
SET @t 1
DISCARD
MULTI
INCR @t
SET @t x what
MSET @t 2 @u
MGET @t @u
SELECT 3
SET @t "\xff"
INCR @t
KEYS @*
PING
EXEC
GET @t
SELECT 0
MULTI
INCR @t
GET
INCR @t
EXEC
GET @t
MULTI
INCR @t
"""


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_valkeys_byte_for_byte(c, theirs, key, protocol):
    lines = SCRIPT.strip().replace("@", key).encode().split(b"\n")
    replies = []
    for conn in (c, theirs):
        conn("HELLO", protocol)
        conn.send(b"\r\n".join(lines) + b"\r\nQUIT\n")
        replies.append(conn.rest().split(b"\r\n"))
    assert len(replies[0]) > len(lines)
    assert replies[0] == replies[1]


def test_ranges_are_valkeys(c, theirs, key):
    commands = []
    for n, size in enumerate((0, 1, 5, 5, 5, 300_000)):
        ends = sorted({0, 1, -1, -2, 3, size - 1, size, -size, -size - 1, 2**63 - 1, -(2**63)})
        commands += [("SET", f"{key}{n}", pattern(size + 8)[8:])]
        commands += [("GETRANGE", f"{key}{n}", start, end) for start in ends for end in ends]
    for command, ours, expected in zip(
        commands, c.pipeline(commands), theirs.pipeline(commands), strict=True
    ):
        assert ours == expected, command[2:]


def test_patterns_match_as_in_valkey(c, theirs, key):
    names = ["a", "b", "ab", "abc", "abab", "a*", "a?", "a]", "a-", "a\\", "é", "ê", "a/b", "[a]"]
    names = [*(n.encode() for n in names), b"\xc3", b"\xff", b"\xffabcd", b"a\xe9", MARK + b"a"]
    for conn in (c, theirs):
        assert conn("MSET", *(x for name in names for x in (key.encode() + name, 1))) == "OK"
    globs = r"* a a* *b *ab ? ?? a?c [ab] [^a] [b-a]* a\* a[*?] a[\]] \[a\] a[ [a [] a\ **a**b"
    globs += " é* a*/* *[^b] z*"
    for glob in [
        *(g.encode() for g in globs.split()),
        b"\xc3*",
        b"\xff*",
        b"\xffabc*",
        MARK + b"*",
    ]:
        match = ("MATCH", key.encode() + glob, "COUNT", 5)
        assert sorted(c.scan(*match)) == sorted(theirs.scan(*match[:2])), glob
        assert sorted(c("KEYS", match[1])) == sorted(theirs("KEYS", match[1])), glob


SEEDS = range(16, 46 if LONG else 17)


def with_lists_last(commands):
    """Unlike Valkey, we refuse a list between a transaction's commands on a written key."""
    return sorted(commands, key=lambda command: command[0] == "KEYS")


def compare(c, theirs, commands):
    for n, (ours, expected) in enumerate(
        zip(c.pipeline(commands), theirs.pipeline(commands), strict=True)
    ):
        if isinstance(ours, Error) and ours.startswith("ERR Unsupported option"):
            ours, expected = ours[:24], expected[:24]  # we quote less of it
        assert ours == expected, (n, str(commands[n])[:300])


@pytest.mark.parametrize("seed", SEEDS)
def test_random_arguments_get_valkeys_replies(c, theirs, key, seed):
    """Most are invalid. Times are past or centuries away, so no reply depends on the clock."""
    rng = random.Random(seed)
    names = "SET SET SET SETNX GETSET GETDEL GETEX GETEX INCR INCRBY DECRBY INCRBYFLOAT PERSIST"
    names += " SETEX PSETEX EXPIRE PEXPIRE EXPIREAT PEXPIREAT"
    options = ["nx", "XX", "gt", "LT", "get", "KEEPTTL", "persist", "ex", "PX", "exat", "PXAT"]
    numbers = [0, -1, -(2**63), 2**63 - 1, 2**63, 2**62, 10**14, "-0", "+1", "01", "1.5", "1e3"]
    numbers += ["", " 1", "1 ", "1\0", "-inf", "nan", "0x1p3", ".5", "1e-5000", "9" * 6000]
    commands = []
    for _ in range(1500):
        name, k = rng.choice(names.split()), f"{key}{rng.randrange(3)}"
        words = [rng.choice(rng.choice([options, numbers])) for _ in range(rng.randrange(3))]
        if "EXPIRE" in name:  # two times beyond 2106 compare as equal here
            commands += [("PERSIST", k)]
        commands += [(name, k, *rng.sample(numbers, rng.random() < 0.7), *words), ("GET", k)]
    compare(c, theirs, commands)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_pipeline_has_the_effect_of_its_order(c, theirs, key, seed):
    rng = random.Random(seed)

    names = [b"%d" % i for i in range(6)] + [b"\xff", MARK + b"=\xc3\xbf"]

    def command(n):
        k, other = (key.encode() + rng.choice(names) for _ in range(2))
        value = pattern(rng.choices([10, 3000, 20_000, 300_000], [60, 5, 3, 1])[0], n) + b"%d" % n
        at = rng.choice([1, *range(4_000_000_000, 4_000_000_005)])
        expiry = rng.choice([("EXAT", at), ("PXAT", at * 1000)])
        only = rng.choice([(), ("NX",), ("XX",)])
        return rng.choice(
            [
                *[("SET", k, value), ("GET", k), ("SET", k, n)] * 3,
                ("SET", k, value, rng.choice(["NX", "XX"])),
                ("SET", k, value, *only, *rng.choice([expiry, ["KEEPTTL"]])),
                ("SET", k, value, *only, "GET", *rng.choice([expiry, ["KEEPTTL"], []])),
                ("GETSET", k, value),
                ("GETDEL", k),
                ("GETEX", k, *rng.choice([expiry, ["PERSIST"], []])),
                (rng.choice(["INCR", "DECR"]), k),
                (rng.choice(["INCRBY", "DECRBY"]), k, rng.choice([n, 2**62])),
                ("INCRBYFLOAT", k, rng.choice([2, 0.1])),
                ("MSET", k, value, other, n),
                ("MGET", k, other, k),
                ("DEL", k, other),
                (rng.choice(["EXISTS", "TOUCH"]), k, other),
                ("STRLEN", k),
                ("EXPIREAT", k, at, *rng.choice([only, ["GT"], ["LT"], ["LT", "XX"]])),
                *[("EXPIRETIME", k)] * 3,
                ("PERSIST", k),
                ("SELECT", rng.choice([0, 0, 15])),
                ("PING",),
                ("KEYS", key.encode() + rng.choice([b"0", b"[1]", b"\xff*"])),
                rng.choice([("FLUSHALL",), *[("FLUSHDB",)] * 2, *[("TYPE", k)] * 12]),
            ]
        )

    commands = []
    while len(commands) < 2000:
        group = [command(len(commands) + i) for i in range(rng.randrange(8))]
        ending = rng.choice([["EXEC"]] * 6 + [["DISCARD"], ["GET", "EXEC"]])
        if rng.random() < 0.2:
            group = [("MULTI",), *with_lists_last(group), *zip(ending)]
        commands += group
    compare(c, theirs, commands)


# ---- what differs from Valkey, or only we have ----


def test_any_node_and_any_protocol_sees_a_key(nodes, c, key):
    keys = [f"{key}{i}" for i in range(700)]  # more than a connection runs at once
    before = c("DBSIZE")
    assert c("MSET", *(x for k in keys for x in (k, k))) == "OK"
    assert c("DBSIZE") == before + len(keys)
    with Conn(nodes[-1].resp_port) as other, nodes[-1].client() as grpc:
        assert other("MGET", *keys) == [k.encode() for k in keys]
        assert other.scan("MATCH", key + "*", "COUNT", 64) == sorted(k.encode() for k in keys)
        assert other.scan("MATCH", key + "*", "TYPE", "hash") == []
        assert grpc.get(keys[0]) == keys[0].encode()
        assert other("DEL", *keys) == len(keys)
    assert c("EXISTS", *keys) == 0


def test_a_cursor_can_be_repeated_and_moved_to_another_connection(nodes, c, key):
    assert c("MSET", *(x for i in range(8) for x in (f"{key}{i}", i))) == "OK"
    options = ("MATCH", key + "*", "COUNT", 2)
    first, _ = c("SCAN", 0, *options)
    assert 0 < int(first) < 2**53  # JavaScript's integers
    with Conn(nodes[0].resp_port) as other:
        for conn in (c, other):
            cursor, page = conn("SCAN", first, *options)
            assert page == [f"{key}{i}".encode() for i in (2, 3)]
    c("SCAN", cursor, *options)
    assert c("SCAN", first, *options).startswith("ERR invalid cursor")
    assert c("SCAN", 0, "MATCH", "?" * 257).startswith("ERR the pattern is too long")


def test_long_and_odd_keys(nodes, c, key):
    good, large = key + "good", pattern(600_000)
    for bad in (b"\xff" * 33000, b"k" * 65536):
        for command in (
            ("SET", bad, 1),
            ("SET", bad, large),
            ("MSET", good, 1, bad, 1),
            ("MGET", good, bad),
            ("INCR", bad),
        ):
            assert c(*command).startswith("ERR the key is too long")
    assert c("EXISTS", good) == 0
    odd = [key + "\0\r\n é", key.ljust(65535, "k")]
    for k in odd:
        assert c.pipeline([("SET", k, 1), ("SET", k, 2), ("GET", k), ("PERSIST", k)]) == [
            "OK",
            "OK",
            b"2",
            0,
        ]
    with nodes[0].client() as grpc:
        assert grpc.list_all(key) == odd
    assert json.loads(http_get(nodes[0].url(f"/v1/cache?prefix={key}"))[2])["keys"] == odd
    assert c("DEL", *odd) == 2


def test_large_values_with_options_after_them(c, key):
    value = pattern(700_000)
    for k in (f"{key}{i}" for i in range(6)):  # some are another node's
        assert c("SET", k, value, "XX") is None
        assert c("SET", k, value, "NX", "EX", 10000) == "OK"
        assert c("SET", k, value[1:], "EX", 0).startswith("ERR invalid expire time")
        assert c("SETNX", k, value[1:]) == 0
        assert 9000 < c("TTL", k) <= 10000
        assert c("GET", k) == value
        assert c("SETEX", k, 20000, value[2:]) == "OK"
        assert 19000 < c("TTL", k) <= 20000
        assert c("GET", k) == value[2:]


def test_options_after_a_huge_value(nodes, key):
    """A cluster does not collect it, and the key is another node's for all but one of them."""
    value = bytes(33 << 20)
    for n in nodes[:2]:
        with Conn(n.resp_port) as c:
            assert c("SET", key, value, "XX") is None
            assert c("SET", key, "old", "EXAT", 4 * 10**9) == "OK"
            assert c("SET", key, value, "KEEPTTL", "GET") == b"old"
            assert "at most 16 MiB" in c("GETDEL", key)
            replies = c.pipeline([("STRLEN", key), ("EXPIRETIME", key), ("DEL", key)])
            assert replies == [len(value), 4 * 10**9, 1]


def test_a_value_expires_neither_early_nor_late(c, key):
    began = time.time()
    assert c.pipeline(
        [("SET", key, 1, "PX", 700), ("SET", key + "b", 1), ("PEXPIRE", key + "b", 700)]
    ) == ["OK", "OK", 1]
    stored = time.time()

    def gone():
        asked = time.time()
        left = [c("PTTL", k) for k in (key, key + "b")]
        assert -2 not in left or time.time() >= began + 0.699
        assert left == [-2, -2] or asked < stored + 0.75
        assert max(left) <= 700 and -1 not in left
        return left == [-2, -2]

    wait_for(gone, what="the expiry")
    assert c("MSET", key, 1, key + "b", 1) == "OK"  # or their sweep changes another test's DBSIZE


def test_what_is_not_supported_changes_nothing(c, key):
    commands = [("SET", key, pattern(600_000)), ("EVAL", "return 1", 0), ("SET", key, 1)]
    replies = c.pipeline([("MULTI",), *commands, ("EXEC",)])
    assert [r.split()[0] for r in replies] == ["OK", "QUEUED", "UNSUPPORTED", "QUEUED", "EXECABORT"]
    for command in (("FCALL", "f", 0), ("MSETNX", key, 1), ("HSET", key, 1, 1)):
        assert c(*command).startswith(f"UNSUPPORTED unknown command '{command[0]}'")
    assert c("EVAL", "return redis.call('INCR', KEYS[1])", 1, key).startswith("UNSUPPORTED ")
    for refused in (("MULTI",), ("SET", "k" * 65536, 1)):
        replies = c.pipeline([("MULTI",), ("SET", key, 1), refused, ("EXEC",)])
        assert [r.split()[0] for r in replies] == ["OK", "QUEUED", "ERR", "EXECABORT"]
    assert c("a\r\n+OK\x1b").startswith("ERR unknown command 'a  +OK '")
    assert c("EXISTS", key) == 0


def test_a_request_may_arrive_in_pieces(c, key):
    for byte in encode("SET", key, "v", "NX") + b"\r\n*0\r\n" + f"GET {key}\r\n".encode():
        c.send(bytes([byte]))
    assert [c.read(), c.read()] == ["OK", b"v"]


# ---- databases ----


def stored_names(node):
    with node.client() as grpc:
        return [name.encode() for name in grpc.list_all("")]


def test_no_two_keys_collide(nodes, c):
    """The keys of the second round are the stored names of the first."""
    keys = [b"", b"k", b"k\xff", "kÿ".encode(), b"\xac\xed\0\5", MARK, MARK[:4], b"\xff" * 8000]
    databases = (0, 1, 10, 15)
    assert c("FLUSHALL") == "OK"
    for _ in range(2):
        for db in databases:
            pairs = [x for i, k in enumerate(keys) for x in (k, f"{db}/{i}")]
            assert c.pipeline([("SELECT", db), ("MSET", *pairs)]) == ["OK", "OK"]
        with Conn(nodes[-1].resp_port) as other:
            for db in databases:
                assert other("SELECT", db) == "OK"
                assert other("MGET", *keys) == [b"%d/%d" % (db, i) for i in range(len(keys))]
                assert other("DBSIZE") == len(keys)
                assert sorted(other("KEYS", "*")) == sorted(other.scan("COUNT", 7)) == sorted(keys)
        names = stored_names(nodes[0])
        assert len(names) == len(keys) * len(databases)
        keys = list({*keys, *names})
    # What is on disk must stay readable.
    assert {b"k", b"k" + MARK + "=ÿ".encode(), MARK + b"=", MARK + b"#10k"} <= set(names)
    assert c("FLUSHALL", "ASYNC") == "OK" and stored_names(nodes[0]) == []


@pytest.mark.parametrize("db", [0, 1])
def test_a_flush_deletes_one_database(nodes, c, db):
    last = MARK[:4]
    keys = [b"", b"\0", b"a", b"ab", "é".encode(), b"\xff", last, last * 3, MARK[:9], MARK + b"#"]
    assert c("FLUSHALL") == "OK"  # the nodes have the keys of earlier tests
    for each in (0, 1, 11, db):
        assert c("SELECT", each) == c("MSET", *(x for k in keys for x in (k, 1))) == "OK"
    assert c("FLUSHDB") == "OK"
    for each in (0, 1, 11):
        assert c("SELECT", each) == "OK"
        assert c("DBSIZE") == c("EXISTS", *keys) == (0 if each == db else len(keys))
    for each in (1, 11, 0):  # the last one finds the others empty
        assert c("SELECT", each) == c("SET", "k", 1) == "OK"
        assert c("FLUSHDB", "SYNC") == "OK" and c("EXISTS", "k", *keys) == 0


@pytest.mark.parametrize("db", [0, 1])
def test_a_flush_ends_and_spares_the_others_while_all_are_written(nodes, c, db):
    old = [chr(first) + "old" for first in (*range(0, 0x120, 3), 0xFFFF, 0x10FFFF)]
    assert c("SELECT", 2) == c("FLUSHALL") == c("SELECT", db) == "OK"
    assert c("MSET", *(x for k in old for x in (k, 1))) == "OK"
    with ThreadPoolExecutor(1) as pool, Conn(nodes[-1].resp_port) as writer:
        flush, written = pool.submit(c, "FLUSHDB"), []
        while not (written and flush.done()):
            k = chr(len(written) % 200) + str(len(written))
            commands = [("SELECT", db), ("SET", k, 1), ("SELECT", 2), ("SET", k, 1)]
            assert writer.pipeline(commands) == ["OK"] * 4
            written.append(k)
        assert flush.result() == "OK" and c("EXISTS", *old) == 0
        assert writer("SELECT", 2) == "OK" and writer("EXISTS", *written) == len(written)


def test_a_transaction_is_completed_after_its_client_has_gone(nodes, c, key):
    """Django's set_many would otherwise leave keys that never expire."""
    keys, expiry = [f"{key}{i}" for i in range(300)], 4 * 10**9
    queued = [("MSET", *(x for k in keys for x in (k, 1))), ("GET", key)]
    queued += [("EXPIREAT", k, expiry) for k in keys]
    assert c("SET", key, bytes(4 << 20)) == "OK"
    with Conn(nodes[-1].resp_port) as gone:
        assert gone.pipeline([("MULTI",), *queued]) == ["OK"] + ["QUEUED"] * len(queued)
        gone.send(encode("EXEC"))
    wait_for(lambda: c("EXPIRETIME", keys[-1]) == expiry, TIMEOUT_S, "the last command")
    assert c.pipeline([("EXPIRETIME", k) for k in keys]) == [expiry] * len(keys)


@pytest.mark.parametrize("command", ["CONFIG SET a b", "CLIENT KILL x", "COMMAND DOCS"])
def test_an_unknown_subcommand_fails_a_transaction(c, key, command):
    *_, refused, end = c.pipeline([("MULTI",), ("SET", key, 1), command.split(), ("EXEC",)])
    assert "unknown subcommand" in refused and end.startswith("EXECABORT")
    assert c("GET", key) is None


def test_a_large_value_of_an_update_arrives_whole(c, key):
    value = random.Random(0).randbytes(40 << 20)
    commands = [("SET", key, "old"), ("GETSET", key, value), ("GET", key), ("DEL", key)]
    assert c.pipeline(commands) == ["OK", b"old", value, 1]


def test_an_earlier_key_keeps_its_name(nodes, c, key):
    """Also with the character that begins the mark, and with all but the end of the mark."""
    names = [n + key.encode() for n in (b"", "é".encode(), MARK[:4], MARK[:-1] + b"#01")]
    names += [key.encode() + n for n in (MARK[:4], MARK[:-1], MARK[:4] + b"=")]
    with nodes[-1].client() as grpc:
        for name in names:
            grpc.put(name.decode(), name)
        assert c("MGET", *names) == names and sorted(c("KEYS", f"*{key}*")) == sorted(names)
        for name in names:
            assert c("GETSET", name, "new") == name and grpc.get(name.decode()) == b"new"
            assert ask(nodes[0], "GET", "/v1/objects/" + quote(name))[2] == b"new"


def test_a_delete_by_prefix_takes_keys_that_are_not_text(nodes, c, key):
    assert c("MSET", key.encode() + b"\xff", 1, key.encode() + MARK, 1) == "OK"
    assert ask(nodes[0], "DELETE", f"/v1/objects?prefix={key}")[0] == 200
    assert c("KEYS", key + "*") == []


def test_the_limit_of_keys(c, key):
    keys = [f"{key}{i}".ljust(60_000, "k") for i in range(290)]
    # Each write has seconds to reach its replica, however many bytes are queued before it.
    batches = [keys[at : at + 10] for at in range(0, len(keys), 10)]
    for batch in batches:
        assert c("MSET", *(x for k in batch for x in (k, 1))) == "OK"
    assert len(c("KEYS", key + "1*")) == 111  # many pages
    assert "KEYS returns at most" in c("KEYS", key + "*")
    assert [c("DEL", *batch) for batch in batches] == [10] * 29


# ---- concurrent clients ----


def on_clients(nodes, count, work):
    def client(i):
        with Conn(nodes[i % len(nodes)].resp_port) as conn:
            return work(conn, i)

    with ThreadPoolExecutor(count) as pool:
        return [reply for replies in pool.map(client, range(count)) for reply in replies]


def test_no_increment_and_no_expiry_is_lost(nodes, c, key):
    def work(conn, i):
        commands = [("INCR", key)] * 8
        if i == 63:
            commands.insert(4, ("EXPIREAT", key, 4 * 10**9))
        replies = conn.pipeline(commands)
        assert i != 63 or replies.pop(4) == 1
        return replies

    assert sorted(on_clients(nodes, 64, work)) == list(range(1, 64 * 8 + 1))
    assert c("EXPIRETIME", key) == 4 * 10**9


@pytest.mark.parametrize("size", [10, 400_000], ids=["collected", "streamed"])
def test_each_value_is_replaced_once(nodes, c, key, size):
    values = [(b"%d" % i).ljust(size) for i in range(24)]

    def work(conn, i):
        return [conn("SET", key, value, "GET") for value in values[i::6]]

    replaced = [*on_clients(nodes, 6, work), c("GETDEL", key)]
    assert len(replaced) == len(set(replaced)) and set(replaced) == {None, *values}


def test_a_transaction_takes_effect_in_order(nodes, c, key):
    """A large write takes longer than the small one after it."""
    value = pattern(3 << 20)
    c.send(b"".join(encode(*x) for x in [["MULTI"], ["SET", key, value], ["SET", key + "b", 1]]))
    assert [c.read() for _ in range(3)] == ["OK", "QUEUED", "QUEUED"]
    with Conn(nodes[-1].resp_port) as other:
        assert other("EXISTS", key, key + "b") == 0
        c.send(encode("EXEC"))
        deadline = time.monotonic() + TIMEOUT_S
        while not other("EXISTS", key + "b"):
            assert time.monotonic() < deadline
        assert other("STRLEN", key) == len(value)
    assert c.read() == ["OK", "OK"]


def transact(conn, *commands):
    return conn.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


def test_a_key_does_not_expire_within_a_transaction(nodes, c, key):
    def work(conn, i):
        k = f"{key}{i // 2}"
        limiter = [("SET", k, 0, "NX", "PX", 2), ("INCR", key), ("INCR", k), ("PTTL", k)]
        return [transact(conn, *limiter)[-1] for _ in range(60)]

    assert set(on_clients(nodes, 6, work)) <= {0, 1, 2}
    assert c("MSET", *(x for i in range(3) for x in (f"{key}{i}", 1))) == "OK"  # no sweep is due


@pytest.mark.parametrize("options", [("KEEPTTL",), ()], ids=["updates", "puts"])
def test_a_ttl_change_of_a_busy_key_is_made(nodes, c, key, options):
    done, write = threading.Event(), ("SET", key, bytes(1000), *options)

    def work(conn, _):
        while not done.is_set():
            assert conn.pipeline([write] * 20) == ["OK"] * 20
        return []

    assert c(*write) == "OK"
    with ThreadPoolExecutor(1) as pool, Writer(nodes[-1]) as w:
        load = pool.submit(on_clients, nodes, 6, work)
        try:
            for at in range(4 * 10**9, 4 * 10**9 + (50 if LONG else 5)):
                assert w.set_ttl(key, {"at_seconds": at}) > 0
                if options:
                    assert c("EXPIRETIME", key) == at
        finally:
            done.set()
        load.result()


@pytest.mark.parametrize(
    "script", ["DEL flag;SET data;SET flag", "GET flag;SET data;SET flag;PERSIST data"]
)
def test_a_key_takes_effect_at_its_last_write(nodes, c, key, script):
    values = {"flag": 1, "data": pattern(3 << 20)}
    commands = [
        (name, key + k, *([values[k]] if name == "SET" else []))
        for name, k in map(str.split, script.split(";"))
    ]
    c.pipeline([("MULTI",), *commands])
    with Conn(nodes[-1].resp_port) as other:
        c.send(encode("EXEC"))
        deadline = time.monotonic() + TIMEOUT_S
        while not other("EXISTS", key + "flag"):
            assert time.monotonic() < deadline
        assert other("STRLEN", key + "data") == len(values["data"])
    assert c.read()[1:3] == ["OK", "OK"]


def test_a_list_cannot_split_the_commands_on_a_written_key(c, key):
    read, write = ("GET", key), ("DEL", key)
    many = ("MGET", *(f"{key}{i}" for i in range(40)))  # the table of keys grows
    assert c("SET", key, 1) == "OK"
    for listing in (("DBSIZE",), ("KEYS", key), ("SCAN", 0)):
        for commands in (
            [read, listing, write],
            [write, listing, read],
            [read, listing, read, many, ("EXPIRE", key, 9000)],
            [write, read, many, listing, ("FLUSHDB",), ("MGET", "other", key)],
        ):
            replies = c.pipeline([("MULTI",), *commands, ("EXEC",)])
            assert [r.split()[0] for r in replies[-3:]] == ["QUEUED", "UNSUPPORTED", "EXECABORT"]
    listing, found = ("KEYS", key), [key.encode()]
    assert transact(c, read, listing, read, ("TTL", key)) == [b"1", found, b"1", -1]
    assert transact(c, listing, read, write, listing) == [found, b"1", 1, []]
    assert transact(c, write, listing, ("SELECT", 1), write) == [0, [], "OK", 0]


def test_a_transaction_on_a_large_value(c, key):
    value, other = pattern(17 << 20), pattern(400_000)
    assert c("SET", key, value) == "OK"
    commands = [("GET", key), ("EXPIREAT", key, 4 * 10**9), ("GETRANGE", key, -2, -1)]
    assert transact(c, *commands, ("STRLEN", key)) == [value, 1, value[-2:], len(value)]
    assert transact(c, ("SET", key, other, "KEEPTTL"), ("EXPIRETIME", key)) == ["OK", 4 * 10**9]
    assert c("SET", key, other[1:], "IFEQ", other[::-1]) is None
    assert c("SET", key, other[1:], "IFEQ", other) == "OK"
    assert c("DELIFEQ", key, other[1:]) == 1


def test_a_long_transaction_with_many_keys(c, theirs, key):
    commands = [("INCRBYFLOAT", f"{key}{max(i % 200, 150)}", 0.5) for i in range(10_000)]
    assert transact(c, *commands) == transact(theirs, *commands)


def test_a_watch_sees_other_clients_and_expiry(nodes, c, key):
    with Conn(nodes[-1].resp_port) as other:
        for change in ("SET 1", "SET 1", "INCR", "EXPIRE 9000", "PERSIST", "DEL"):
            name, *args = change.split()
            assert c("WATCH", key) == "OK" and other(name, key, *args)
            assert transact(c, ("SET", key, "lost")) is None
        # The key is absent again, but the client has read it meanwhile.
        assert c("WATCH", key) == other("SET", key, 1) == "OK"
        assert c("GET", key) == other("GETDEL", key) == b"1"
        assert transact(c, ("SET", key, "lost")) is None

        watch = [("UNWATCH",), ("SET", key, 1, "PX", 100), ("WATCH", key), ("EXISTS", key)]
        wait_for(lambda: c.pipeline(watch)[-1] == 1, what="a watch of the live key")
        wait_for(lambda: other("EXISTS", key) == 0, what="the expiry")
        assert transact(c) is None
    assert transact(c, ("INCR", key)) == [1]


def test_a_watch_of_an_absent_key_sees_a_put_and_a_delete(nodes, c, key):
    with Conn(nodes[-1].resp_port) as other:
        for name in (f"{key}/{i}" for i in range(12)):
            for queued in (("SET", name, "outdated"), ("GET", name)):
                assert c("WATCH", name) == other("SET", name, "filled") == "OK"
                assert other("DEL", name) == 1
                assert c.pipeline([("MULTI",), queued, ("EXEC",)])[-1] is None
            assert c("WATCH", name) == other("WATCH", name) == "OK"
            assert c.pipeline([("MULTI",), ("INCR", name), ("EXEC",)])[-1] == [1]
            assert other.pipeline([("MULTI",), ("INCR", name), ("EXEC",)])[-1] is None


def test_a_watch_of_an_absent_key_ignores_deletes(c, key):
    for name in (f"{key}/{i}" for i in range(12)):
        assert c.pipeline([("WATCH", name), ("DEL", name), ("DEL", name)]) == ["OK", 0, 0]
        assert c.pipeline([("MULTI",), ("INCR", name), ("EXEC",)])[-1] == [1]


def test_a_watch_that_cannot_hold_fails_its_transaction(c, key):
    other, write = key + "b", ("SET", key, 1)
    for watches, error in (
        ([("WATCH", key, other)], "UNSUPPORTED "),
        ([("WATCH", key), ("WATCH", other)], "UNSUPPORTED "),
        ([("WATCH", "k" * 65536)], "NOWATCH "),
        ([("WATCH",)], "ERR "),
    ):
        assert c.pipeline(watches)[-1].startswith(error)
        assert transact(c, write).startswith("EXECABORT")
    for rest in ([("GET", other)], [("DEL", key, other)], [("FLUSHDB",)], [("SELECT", 1), write]):
        *_, refused, end = c.pipeline([("WATCH", key), ("MULTI",), write, *rest, ("EXEC",)])
        assert refused.startswith("UNSUPPORTED ") and end.startswith("EXECABORT")
    assert c("WATCH", key, other).startswith("UNSUPPORTED ") and c("UNWATCH") == "OK"
    assert transact(c, ("INCR", key)) == [1]


def test_a_cluster_is_reported_but_not_as_a_redis_cluster(nodes, c, theirs):
    ours = b"ocache_cluster_enabled:%d" % (len(nodes) > 1)
    assert c("INFO", "cluster").split()[2:] == [b"cluster_enabled:0", ours]
    compare(c, theirs, [("CLUSTER", what) for what in ("INFO", "SLOTS", "NODES", "SHARDS")])
    assert c("CLIENT", "SETNAME", "redis_exporter") == "OK"
    assert c("CLUSTER", "INFO") == b""


def test_a_lock_is_renewed_as_in_valkey(c, theirs, key):
    extend, reacquire = redis.lock.Lock.LUA_EXTEND_SCRIPT, redis.lock.Lock.LUA_REACQUIRE_SCRIPT
    hour_ms = 3_600_000

    def outcome(conn, start, script, *args):
        _, reply, ttl_ms = conn.pipeline([start, ("EVAL", script, 1, key, *args), ("PTTL", key)])
        return reply, ttl_ms if ttl_ms < 0 else round(ttl_ms / hour_ms)

    # Before 8.2, redis-py's scripts passed on any time.
    earlier_extend = re.sub(r" *if tonumber.*\n.*\n.*\n", "", extend)
    earlier_reacquire = re.sub(r" *if tonumber.*\n    (.*\n).*\n", r"\1", reacquire)
    calls = [(script, mode) for script in (extend, earlier_extend) for mode in "01"]
    starts = [("DEL", key), ("SET", key, "mine"), ("SET", key, "mine", "PX", 2 * hour_ms)]
    for start, (script, *mode), token, hours in itertools.product(
        starts, [*calls, (reacquire,), (earlier_reacquire,)], ["mine", "min"], [5, 0, -1, -3]
    ):
        case = (start, script, token, hours * hour_ms, *mode)
        assert outcome(c, *case) == outcome(theirs, *case), case


def test_the_lock_of_a_php_session_is_released(c, theirs, key):
    release = (  # as phpredis 5.3 sends it
        'if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) '
        "else return 0 end"
    )
    commands = [("SET", key, "a"), *(("EVAL", release, 1, key, who) for who in "ba"), ("GET", key)]
    assert c.pipeline(commands) == theirs.pipeline(commands) == ["OK", 0, 1, None]


def test_scripts(c, key):
    """test_frameworks.py has the others, with their texts."""
    release, add = redis.lock.Lock.LUA_RELEASE_SCRIPT, "a08c9c69b7c07ae2485190873b90d128a23e502d"
    digest = c("SCRIPT", "LOAD", release)
    assert c("SCRIPT", "EXISTS", digest, add.upper(), "0" * 40) == [1, 1, 0]
    commands = [("EVALSHA", add, 1, key, owner, 9000) for owner in "ab"]
    commands += [("EVALSHA", digest, 1, key, "b"), ("EVAL", release, 1, key, "a"), ("GET", key)]
    assert c.pipeline(commands) == transact(c, *commands) == ["OK", None, 0, 1, None]
    for command in (
        ("EVAL", release + " ", 1, key, "a"),
        ("EVAL", release, 2, key, key),
        ("EVALSHA", digest, 1),
        ("EVALSHA", "0" * 40, 0),
        ("EVAL_RO", "return 1", 0),
        ("SCRIPT", "LOAD", "return 1"),
    ):
        assert c(*command).startswith("UNSUPPORTED ")
        assert transact(c, command).startswith("EXECABORT")


@pytest.mark.parametrize("count", [2, 300])
def test_commands_that_have_arrived_run_after_the_client_has_closed(nodes, c, key, count):
    commands = [("PING",), *[("INCR", key), ("GET", key)] * count]
    commands += [("WATCH", key), ("MULTI",), ("INCR", key), ("EXEC",)]
    with Conn(nodes[-1].resp_port) as gone:
        gone.send_and_wait(b"".join(encode(*x) for x in commands) + encode("DEL", key)[:-1])
    wait_for(lambda: c("GET", key) == b"%d" % (count + 1), TIMEOUT_S, "the last whole command")


def test_a_value_that_is_cut_off_cancels_no_earlier_command(nodes, c, key):
    keys = [f"{key}{i}" for i in range(30)]
    for k in keys:
        with Conn(nodes[-1].resp_port) as gone:
            whole = encode("PING") + encode("INCR", k) * 3
            gone.send_and_wait(whole + encode("SET", key, bytes(20_000))[:1000])
    wait_for(lambda: c("MGET", *keys) == [b"3"] * len(keys), TIMEOUT_S, "the increments")
    assert c("EXISTS", key) == 0


# ---- real clients ----


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(nodes, key, protocol):
    options = {"protocol": protocol, "client_name": "test", "socket_timeout": TIMEOUT_S}
    with redis.Redis(
        "127.0.0.1", nodes[0].resp_port, socket_connect_timeout=TIMEOUT_S, **options
    ) as r:
        assert r.ping() and r.get(key) is None
        assert r.set(key, b"\0\xff", nx=True, ex=10000) is True
        assert r.set(key, "other", nx=True) is None
        assert r.get(key) == b"\0\xff" and 9000 < r.ttl(key) <= 10000
        with r.pipeline(transaction=False) as p:
            assert p.mset({key + "a": 1, key + "b": 2}).mget(key + "a", key + "x").execute() == [
                True,
                [b"1", None],
            ]
        for _ in range(2):
            with r.lock(key + "lock", blocking=False):
                assert r.exists(key + "lock")
        with r.pipeline() as p:
            assert p.set(key + "tx", 1).incr(key + "tx").execute() == [True, 2]
        assert list(r.scan_iter(key + "?", count=1)) == [key.encode() + b"a", key.encode() + b"b"]
        assert (
            r.info()["server_name"] == "ocache" and r.info("stats")["total_commands_processed"] > 0
        )
        assert r.delete(key, key + "x") == 1


def run(program, node, *args, stdin=b""):
    command = [valkey(program), "-h", "127.0.0.1", "-p", str(node.resp_port), *map(str, args)]
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=300)
    assert (done.returncode, done.stderr) == (0, b"")
    return done.stdout


@pytest.mark.other_registry
def test_valkey_cli(nodes, key):
    value = pattern(400_000)
    assert run("cli", nodes[0], "-x", "SET", key, stdin=value) == b"OK\n"
    assert run("cli", nodes[-1], "-3", "GET", key) == value + b"\n"
    many = b"".join(encode("SET", f"{key}{i}", i) for i in range(500))
    assert b"errors: 0, replies: 500" in run(
        "cli", nodes[0], "--pipe", "--pipe-timeout", 0, stdin=many
    )
    assert len(run("cli", nodes[0], "--scan", "--pattern", key + "?*").split()) == 500
    assert b"ocache_version:" in run("cli", nodes[0], "-3", "INFO", "server")


@pytest.mark.parametrize("keys", [(), ("-r", 1000)], ids=["one key", "many"])
@pytest.mark.other_registry
def test_valkey_benchmark(nodes, c, keys):
    errors = nodes[0].metrics().get("ocache_resp_errors_total")
    out = run(
        "benchmark",
        nodes[0],
        "-t",
        "ping,set,get,mset",
        "-n",
        320,
        "-c",
        4,
        "-P",
        16,
        "--csv",
        *keys,
    )
    assert len(out.splitlines()) == 1 + 5  # PING runs inline, too
    assert nodes[0].metrics().get("ocache_resp_errors_total") == errors
    assert c.scan("MATCH", "key:*")


@pytest.fixture(scope="module")
def goredis(tmp_path_factory):
    folder = tmp_path_factory.mktemp("goredis")
    go_install(".", folder, f"{ROOT}/tests/interop/goredis")
    return folder / "goredis"


@pytest.mark.timeout(1100)  # It may wait for the Go compiler.
def test_go_redis(nodes, goredis):
    done = subprocess.run(
        [goredis, f"127.0.0.1:{nodes[0].resp_port}"], capture_output=True, text=True, timeout=300
    )
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


def test_unsupported_commands_are_counted_by_name_and_logged_once(new_node):
    n = new_node("-listen-resp", "127.0.0.1:0")
    commands = [
        ("HSET", "k", "f", "v"),
        ("EVAL", "return 1", 0),
        ("CLIENT", "TRACKING", "on"),
        ("SET", "k", "v", "ODD"),
    ]
    strange = [("x" + "".join(word),) for word in itertools.product("abcdefgh", repeat=2)]
    with Conn(n.resp_port) as c:
        c.pipeline([*commands * 3, ('pass"word1',), *strange, ("GET", "k"), ("sadd", "k", "v")])
    counts = {
        name.split('"')[1]: count
        for name, count in n.metrics().items()
        if name.startswith("ocache_resp_unsupported")
    }
    known = {"hset": 3, "eval": 3, "client|tracking": 3, "set": 3, "sadd": 1}
    assert counts == {**known, **{name: 1 for (name,) in strange[:31]}, "other": 34}
    wait_for(lambda: "unsupported: sadd" in n.log(), 30, "the last line")
    assert sorted(re.findall(r"refused as unsupported: ([a-z|]+)", n.log())) == sorted(counts)


@pytest.mark.parametrize(("flush", "database"), [("FLUSHALL", 0), ("FLUSHDB", 0), ("FLUSHDB", 1)])
def test_a_flush_of_many_keys_writes_no_record_for_each(new_node, flush, database):
    n = new_node("-listen-resp", "127.0.0.1:0")
    with Conn(n.resp_port) as c:
        assert c("SELECT", database) == "OK"
        c.pipeline(
            [("SET", "large", bytes(300_000)), *(("SET", f"k{i}", "v") for i in range(5000))]
        )
        before = n.metrics()["ocache_log_appended_records_total"]
        assert c(flush) == "OK"
        assert n.metrics()["ocache_log_appended_records_total"] < before + 10
        assert (c("DBSIZE"), c("GET", "k1"), c("GET", "large")) == (0, None, None)
        c("SET", "k2", "new")
    n.kill()
    with Conn(n.start().resp_port) as c:
        assert c("SELECT", database) == "OK"
        assert c("KEYS", "*") == [b"k2"]


@pytest.mark.parametrize(("flushed", "other"), [(0, 1), (1, 0), (1, 2), (2, 1)])
def test_a_flush_of_many_keys_spares_one_key_of_another_database(new_node, flushed, other):
    n = new_node("-listen-resp", "127.0.0.1:0")
    keys = [b"\xff binary", "\U0010ffff\U0010ffff", *(f"k{i}" for i in range(5000))]
    with Conn(n.resp_port) as c:
        c.pipeline([("SELECT", other), ("SET", "kept", "v"), ("SELECT", flushed)])
        c.pipeline([("SET", key, "v") for key in keys])
        assert (c("FLUSHDB"), c("KEYS", "*")) == ("OK", [])
    n.kill()
    with Conn(n.start().resp_port) as c:
        assert c.pipeline([("SELECT", other), ("KEYS", "*")]) == ["OK", [b"kept"]]
