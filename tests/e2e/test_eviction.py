"""Eviction and the physical cap with real processes: tests E1, E2, E3 and E10."""
import os
import socket

import grpc
import pytest

from harness import CHUNK, error_of, pattern, run, tmpfs, wait_for
from libocache import SIMPLE, library

Code = grpc.StatusCode
KIB, MIB = 1 << 10, 1 << 20


@pytest.fixture
def in_memory(tmp_path):
    """A data directory. While syncs take seconds, as on a busy disk, a cap of a few dozen values may cost one that is new."""
    with tmpfs(tmp_path, "size=8g") as volume:
        yield volume / "data"


def used_bytes(node):
    total = 0
    for base, _, names in os.walk(node.directory):
        for name in names:
            try:
                total += os.stat(os.path.join(base, name)).st_blocks * 512
            except FileNotFoundError:
                pass  # reclaimed meanwhile
    return total


def put_many(c, prefix, count, size):
    """`count` values under ascending keys, a hundred at a time."""
    for at in range(0, count, 100):
        calls = [c.stub.PutObject.future(c.pb.PutRequest(key=f"{prefix}{i:06}", data=pattern(size, i)), timeout=60)
                 for i in range(at, min(at + 100, count))]
        assert all(call.result().success for call in calls)


@pytest.mark.parametrize("policy", ["lru", pytest.param("fifo", marks=pytest.mark.long), "s3fifo"])
@pytest.mark.parametrize("size", [30 * KIB, 700 * KIB])
def test_E1_no_put_is_refused_and_the_cap_holds(new_node, in_memory, policy, size):
    """Twice the cap is written: every put succeeds, new values are there, bytes stay below the cap, and not far below."""
    cap = 24 * MIB
    n = new_node("-max-disk-usage", str(cap), "-eviction-policy", policy, "-memory", "0", directory=in_memory)
    count = 2 * cap // size
    with n.client() as c:
        for i in range(count):
            value = pattern(size, i)
            c.put_stream(f"e1/{i:07}", [value[at:at + CHUNK] for at in range(0, size, CHUNK)])
            if i % max(1, count // 40) == 0:
                used = used_bytes(n)
                assert used <= cap + MIB  # CLOCK, FORMAT, directories
                assert used >= 0.7 * cap or i * size < cap  # it evicts no earlier than it must
                assert c.get(f"e1/{i:07}") == value
        kept = c.list_all("e1/")
        assert len(kept) * size >= 0.6 * cap
        assert kept[-1] == f"e1/{count - 1:07}"
        for key in kept[:5] + kept[-5:]:  # one may go between the list and the read
            assert c.find(key) in (None, pattern(size, int(key[3:])))
    assert n.stop() == 0


@pytest.mark.parametrize("policy", ["lru", pytest.param("fifo", marks=pytest.mark.long), "s3fifo"])
def test_E1_it_evicts_down_to_nine_tenths(new_node, in_memory, policy):
    """Once the cap was reached, nine tenths of it are in use at every moment, nearly all by values that are there."""
    cap = 96 * MIB
    n = new_node("-max-disk-usage", str(cap), "-eviction-policy", policy, "-memory", "0", directory=in_memory)
    sizes = [(700 if i % 8 == 0 else 100) * KIB for i in range(800)]  # 137 MiB
    written = 0
    with n.client() as c:
        for at in range(0, len(sizes), 10):
            calls = [c.stub.PutObject.future(c.pb.PutRequest(key=f"{i:03}", data=pattern(sizes[i], i)), timeout=60)
                     for i in range(at, at + 10)]
            assert all(call.result().success for call in calls)
            written += sum(sizes[at:at + 10])
            if written > 1.05 * cap:
                assert 0.9 * cap <= used_bytes(n) <= cap + MIB
                kept = c.list_all()
                assert sum(sizes[int(key)] for key in kept) >= 0.85 * cap
                assert kept[-1] == f"{at + 9:03}"
        assert n.metrics()["ocache_cleaner_bytes_freed_total"] > 0
        # More than 64 MiB went to the log.
        wait_for(lambda: n.metrics()["ocache_checkpoints_total"] > 0, 60, "a checkpoint")


def test_E2_E3_reads_protect_with_lru_also_over_a_restart(new_node):
    """What is read stays, what is not goes, and a restart in between changes nothing of that."""
    cap, size = 32 * MIB, 20 * KIB
    n = new_node("-max-disk-usage", str(cap), "-memory", "0")
    with n.client() as c:
        for i in range(200):
            c.put(f"old/{i:04}", pattern(size, i))
        for i in range(0, 200, 10):
            assert c.get(f"old/{i:04}") == pattern(size, i)
    assert n.stop() == 0
    n.start()
    with n.client() as c:
        for i in range(int(1.2 * cap / size)):
            c.put(f"new/{i:05}", pattern(size, i))
        left = c.list_all("old/")
        read = [f"old/{i:04}" for i in range(0, 200, 10)]
        assert set(read) <= set(left)
        assert len(left) < 100


@pytest.mark.long
def test_E2_reads_protect_wherever_they_were_answered(new_node):
    """Values read once from memory, and pushed out of it by others, stay on the disk as those read from the disk do."""
    size = 12_000  # the greatest that enter memory as they are put
    read = range(0, 400, 2)  # half of what lies together
    for memory in ("0", "32MiB"):
        n = new_node("-max-disk-usage", "48MiB", "-memory", memory)
        with n.client() as c:
            put_many(c, "old/", 400, size)
            for i in read:
                assert c.get(f"old/{i:06}") == pattern(size, i)
            assert n.metrics()["ocache_memory_hits_total"] == (0 if memory == "0" else len(read))
            put_many(c, "new/", 5000, size)
            assert c.list_all("old/") == [f"old/{i:06}" for i in read]
        assert n.stop() == 0


def test_E10_a_value_greater_than_the_cap(new_node):
    """It is refused, and nothing else is lost for it."""
    n = new_node("-max-disk-usage", "32MiB", "-memory", "0")
    with n.client() as c:
        c.put("small", b"x" * 1000)
        code, text = error_of(lambda: c.put_stream("big", [bytes(CHUNK)] * 160))
        assert code == Code.RESOURCE_EXHAUSTED and "capacity" in text
        assert c.find("big") is None
        assert c.get("small") == b"x" * 1000


def test_the_start_names_the_minimum_cap(new_node, tmp_path):
    code, _, text = run("-disk", str(tmp_path / "refused"), "-max-disk-usage", "50KiB", "-listen-addr", "127.0.0.1:0",
                        "-listen-http", "127.0.0.1:0")
    assert code != 0 and "the minimum is 1MiB" in text
    with new_node("-max-disk-usage", "1MiB").client() as c:
        put_many(c, "k", 300, 10_000)
        assert len(c.list_all()) >= 10


def test_E10_a_known_size_is_refused_at_once(new_node):
    """A length that can never fit is refused before the value is sent: by HTTP, and by one message."""
    n = new_node("-max-disk-usage", "32MiB", "-memory", "0")
    head = (b"PUT /v1/cache/big HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/octet-stream\r\n"
            b"Content-Length: 1073741824\r\n\r\n")
    with socket.create_connection(("127.0.0.1", n.http_port), timeout=20) as s:
        s.sendall(head)  # and nothing of the body
        assert s.recv(4096).startswith(b"HTTP/1.1 413 ")
    with n.client() as c:
        code, text = error_of(lambda: c.put("big", bytes(48 * MIB)))
        assert code == Code.RESOURCE_EXHAUSTED and "capacity" in text
        assert c.find("big") is None


def test_nothing_is_evicted_for_what_libocache_knows_to_be_too_long(new_node):
    n = new_node("-max-disk-usage", "32MiB", "-memory", "0")
    with n.client() as c, library(f"127.0.0.1:{n.grpc_port}", mode=SIMPLE) as lib:
        for i in range(12):
            c.put(f"k{i:02}", bytes(MIB))
        assert lib.put("big", bytes(48 * MIB)) == Code.RESOURCE_EXHAUSTED.value[0]
        assert len(c.list_all()) == 12


@pytest.mark.parametrize("policy", ["lru", pytest.param("fifo", marks=pytest.mark.long), "s3fifo"])
def test_E9_a_value_just_put_is_there(new_node, in_memory, policy):
    """On a full volume of value files that are read all the time, the newest is not the first to go."""
    n = new_node("-max-disk-usage", "48MiB", "-eviction-policy", policy, "-memory", "0", directory=in_memory)
    size = 2 * MIB
    with n.client() as c:
        for i in range(60):
            value = pattern(size, i)
            c.put_stream(f"e9/{i:03}", [value[at:at + CHUNK] for at in range(0, size, CHUNK)])
            assert c.get(f"e9/{i:03}") == value
            for k in range(max(0, i - 12), i):
                c.find(f"e9/{k:03}")
