"""Random sequences of Redis commands beside Valkey, and concurrent histories under Porcupine."""

import json
import random
import subprocess
import time

import pytest
from golang import go_install
from harness import ROOT
from history import LONG
from resp import PORT, Conn, Error
from test_resp import key, nodes, on_clients, theirs, valkey_port, with_lists_last  # noqa: F401

SEQUENCES = 10_000 if LONG else 200
SEQUENCES_AT_ONCE = 50
FAR_S = 4_000_000_000
UNITS_PER_S = {"TTL": 1, "EXPIRETIME": 1, "PTTL": 1000, "PEXPIRETIME": 1000}
SLACK_S = 600  # between the two servers' runs of a sequence
VALUES = [0, 1, 2, -1, "", "a", "1.5", "01", 2**63 - 1, "b" * 30, "c" * 9000]


class Sequence:
    """No reply depends on the clock: times are past or far away, and no two TTLs are close."""

    def __init__(self, seed, prefix, default_ttl):
        self.default_ttl = default_ttl
        self.seed, self.rng = seed, random.Random(seed)
        self.keys = [b"%b%d/%b" % (prefix.encode(), seed, end) for end in (b"a", b"b", b"\xff")]
        self.ttls = self.rng.sample(range(10_000, 1_000_000, 10_000), 99)
        self.commands = [("SELECT", 0)]
        for _ in range(self.rng.randint(1, 4)):
            self.commands += self.rng.choice([self.plain, self.transaction, self.watched])()

    def time(self):
        ttl, at = self.ttls.pop(), FAR_S + self.rng.randrange(2)
        at_ms = at * 1000 + self.rng.choice([0, 1, 499, 500, 999])
        valid = [("EX", ttl), ("PX", ttl * 1000), ("EXAT", at), ("PXAT", at_ms)]
        return self.rng.choice([*valid * 3, ("EXAT", 1), ("PX", 0), ("EX", -1), ("EX", "x")])

    def command(self, keys):
        pick = self.rng.choice
        k, other, value, expected = pick(keys), pick(keys), pick(VALUES), pick(VALUES[:5])
        unit, when = self.time()
        expire = {"EX": "EXPIRE", "PX": "PEXPIRE", "EXAT": "EXPIREAT", "PXAT": "PEXPIREAT"}[unit]
        conditions = [(), (), ("NX",), ("XX",), ("IFEQ", expected), ("IFEQ", value)]
        options = [pick(conditions), pick([(), ("GET",)]), pick([(), ("KEEPTTL",), (unit, when)])]
        options += [pick(conditions)] * (self.rng.random() < 0.1)
        self.rng.shuffle(options)
        return pick(
            [
                *[("SET", k, value, *(word for option in options for word in option))] * 4,
                (pick(["SET", "SETNX", "GETSET", "DELIFEQ"]), k, value),
                {"EX": ("SETEX", k, when, value), "PX": ("PSETEX", k, when, 1)}.get(unit, ["PING"]),
                ("DELIFEQ", k, expected),
                ("MSET", k, value, other, expected),
                (pick(["MGET", "DEL", "UNLINK", "EXISTS", "TOUCH"]), k, other),
                *[(pick(["INCR", "DECR"]), k)] * 2,
                (pick(["INCRBY", "DECRBY", "INCRBYFLOAT"]), k, value),
                *[(expire, k, when, *pick(["", "", "NX", "XX", "GT", "LT", "XX LT"]).split())] * 3,
                ("GETEX", k, *pick([(), ("PERSIST",), (unit, when)])),
                *[(pick(["GET", "GETDEL", "STRLEN", "TYPE", "PERSIST"]), k)] * 3,
                ("GETRANGE", k, pick([0, 1, -2]), pick([0, 5, -1])),
                *[(pick(list(UNITS_PER_S)), k)] * 2,
            ]
        )

    def some(self, keys, most):
        return [self.command(keys) for _ in range(self.rng.randint(0, most))]

    def plain(self):
        keys = self.keys[: self.rng.randint(1, 3)]
        rare = [("SELECT", 0), ("SELECT", 1), ("SELECT", 16), ("KEYS", keys[0]), ("UNWATCH",)]
        rare += [("MSET", keys[0], 1, keys[0]), ("GET",), ("CLIENT", "SETNAME")]
        between = self.rng.sample(rare, self.rng.random() < 0.3)
        return [*self.some(keys, 5), *between, *self.some(keys, 5)]

    def end(self):
        return ("DISCARD",) if self.rng.random() < 0.1 else ("EXEC",)

    def transaction(self):
        return [("MULTI",), *with_lists_last(self.plain()), self.end()]

    def watched(self):
        keys = [self.rng.choice(self.keys[:2])]
        before = self.some(self.keys[:2], 2) + self.rng.choice(
            [[]] * 8 + [[("UNWATCH",)], [("WATCH", *keys)]]
        )
        if self.default_ttl:  # removing it is a write, which Valkey has no reason to make
            before = [command for command in before if "PERSIST" not in command]
        return [("WATCH", *keys), *before, ("MULTI",), *self.some(keys, 4), self.end()]

    def final_reads(self):
        reads = [("MGET", *self.keys), *(("PEXPIRETIME", k) for k in self.keys)]
        return [("SELECT", 0), *reads, ("SELECT", 1), *reads]


def agree(command, ours, expected):
    unit = UNITS_PER_S.get(command[0])
    if unit and isinstance(ours, int) and ours > 0 and 0 < expected < FAR_S * unit:
        return abs(ours - expected) < SLACK_S * unit
    return (type(ours), ours) == (type(expected), expected)


def compare(conn, control, scripts):
    """`scripts` has the commands of each seed."""
    commands = [command for script in scripts.values() for command in script]
    replies = zip(conn.pipeline(commands), control.pipeline(commands), strict=True)
    for seed, script in scripts.items():
        began = 0
        for n, command in enumerate(script):
            ours, expected = next(replies)
            pairs = [(command, ours, expected)]
            if command == ("MULTI",):
                began = n + 1
            elif command == ("EXEC",) and isinstance(ours, list) and isinstance(expected, list):
                pairs = zip(script[began:n], ours, expected, strict=True)
            for pair in pairs:
                assert agree(*pair), f"seed {seed}: {pair} in {script[: n + 1]}".replace(
                    "c" * 100, ""
                )


def run_sequences(servers, control, prefix, default_ttl=False):
    if isinstance(control("DELIFEQ", prefix, 1), Error):
        pytest.fail("needs Valkey 9, which tools/deps valkey installs with micromamba")
    for turn, first in enumerate(range(0, SEQUENCES, SEQUENCES_AT_ONCE)):
        sequences = [Sequence(first + i, prefix, default_ttl) for i in range(SEQUENCES_AT_ONCE)]
        with Conn(servers[turn % len(servers)].resp_port) as conn:
            compare(conn, control, {s.seed: s.commands for s in sequences})
        with Conn(servers[(turn + 1) % len(servers)].resp_port) as conn:
            compare(conn, control, {s.seed: s.final_reads() for s in sequences})
        assert control("FLUSHALL") == "OK"  # its KEYS visits every key


@pytest.mark.timeout(900)
def test_sequences_have_valkeys_replies_and_final_state(nodes, theirs, key):  # noqa: F811
    run_sequences(nodes, theirs, key)


@pytest.mark.timeout(900)
def test_a_default_ttl_changes_no_reply(new_node, theirs, key):  # noqa: F811
    run_sequences([new_node(*PORT, "-ttl", "5000")], theirs, key, default_ttl=True)


# ---- concurrent histories ----


@pytest.fixture(scope="module")
def is_linearizable(tmp_path_factory):
    folder = tmp_path_factory.mktemp("porcupine")
    go_install("./redis", folder, f"{ROOT}/tests/interop/linearizable")

    def check(history):
        done = subprocess.run([folder / "redis"], input=json.dumps(history), text=True, timeout=600)
        assert done.returncode in (0, 1)
        return done.returncode == 0

    return check


def record(conn, name, seed, count):
    rng, history, seen = random.Random(seed), [], "0"

    def text(reply):
        assert not isinstance(reply, Error), reply
        return reply.decode() if isinstance(reply, bytes) else str(reply)

    def command():
        value, at_ms = rng.randrange(10**9), FAR_S * 1000 + rng.randrange(10**6)
        forms = ["GET", "INCR", "INCR", "INCR", "PEXPIRETIME", "PERSIST", "GETDEL", "DEL"]
        forms += [f"SET {value} {option}" for option in ("", "NX", "KEEPTTL", f"IFEQ {seen}")]
        forms += [
            f"GETSET {value}",
            f"DELIFEQ {seen}",
            f"PEXPIREAT {at_ms}",
            f"PEXPIREAT {at_ms} NX",
        ]
        verb, *rest = rng.choice(forms).split()
        return [verb, name, *rest]

    while len(history) < count:
        commands = [command() for _ in range(rng.choice([1, 1, 2, 4]))]
        watches = rng.random() < 0.2
        if watches:
            seen = text(conn.pipeline([("WATCH", name), ("GET", name)])[1])
        start = time.monotonic_ns()
        if watches or len(commands) > 1:
            replies = conn.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]
        else:
            replies = conn.pipeline(commands)
        end = time.monotonic_ns()
        if watches and replies is None:
            continue
        if watches:  # what the client read must still hold when the transaction takes effect
            commands, replies = [["GET", name], *commands], [seen, *replies]
        seen = next((text(r) for r in replies if isinstance(r, bytes)), seen)
        history.append(
            {"Start": start, "End": end, "Commands": commands, "Replies": [*map(text, replies)]}
        )
    return history


@pytest.mark.timeout(1100)  # It may wait for the Go compiler.
def test_the_history_of_one_key_is_linearizable(nodes, key, is_linearizable):  # noqa: F811
    history = on_clients(nodes, 9, lambda conn, i: record(conn, key, i, 2000 if LONG else 80))
    assert is_linearizable(history)

    # The checker notices an increment that ran twice.
    twice = [{"Start": 0, "End": 1, "Commands": [["INCR", key]], "Replies": ["2"]}]
    assert not is_linearizable(twice + history)
