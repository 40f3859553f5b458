"""What routers learn: KV events over ZeroMQ, and the longest prefix over HTTP."""

import json
import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgpack
import pytest
import zmq
from kvevents import ON, Subscriber, chains, open_socket, port_of, replay, short
from kvharness import hashes, request, wait_for
from kvpeers import KIB, PATIENT, digest, empty_pool, join, new_chain, restored
from kvssd import ssd
from test_deletion import WallClock
from zmq.utils.monitor import recv_monitor_message

import orbitkv
from orbitkv import cli

POD = "kv@10.0.0.7:8000@model"
CLEARED = {"type": "AllBlocksCleared"}


def describe_all(blocks, keys, tokens, size, **options):
    sent = 0

    def more():
        nonlocal sent
        parent = keys[sent - 1] if sent else b""
        sent += blocks.describe(keys[sent:], tokens[sent * size :], size, parent=parent, **options)
        return sent == len(keys)

    wait_for(more, "the manager to take the descriptions")


@pytest.mark.parametrize(("count", "size"), [(3000, 16), (9, 8192)])
def test_an_engines_topic_has_its_blocks_with_tokens_and_parents(kv, count, size):
    manager = kv.manager(*ON)
    router, cache = Subscriber(kv, manager), manager.connect()
    blocks, chain = cache.namespace("model", 256), hashes(count)
    keys = [key + b"suffix" for key in chain]
    tokens = [n * 2654435761 % 2**32 for n in range(count * size)]
    describe_all(blocks, keys[:-1], tokens[:-size], size, topic=POD, hash_bytes=32)
    assert cache.namespace("other", 256).save([b"\1\2"], bytes(256)) == 1
    for _ in range(2):
        assert blocks.save(keys, bytes(256 * count)) == count
    empty_pool(manager)
    router.until(lambda: len(router.blocks(POD, "BlockRemoved")) == count)
    router.until(lambda: len(router.blocks("orbitkv", "BlockRemoved")) == count + 1)

    ids = [short(key) for key in chain]
    expected = {
        block: (ids[i - 1] if i else None, tokens[i * size : (i + 1) * size])
        for i, block in enumerate(ids[:-1])
    }
    assert chains(router.events(POD)) == {**expected, ids[-1]: (None, [])}
    assert sorted(router.blocks(POD, "BlockRemoved")) == sorted(ids)
    assert router.events(POD)[0] == router.events("orbitkv")[0] == CLEARED
    assert {event["medium"] for event in router.events(POD)[1:]} == {"CPU"}
    assert router.blocks("orbitkv", "BlockStored") == [0x102, *map(short, keys)]
    sequences = [int.from_bytes(message[1], "big") for message in router.messages]
    assert sequences == list(range(len(sequences)))
    stamp, _, rank = msgpack.unpackb(router.messages[0][2])
    assert (abs(stamp - time.time()) < 600, rank) == (True, None)
    assert manager.metric("orbitkv_events_blocks_total", kind="stored") == count - 1
    cache.close()
    manager.wait_metric("orbitkv_events_topics", 1)


def test_a_listening_router_sees_a_reset_after_each_start(kv):
    router = Subscriber(kv, topic="kv@")
    port = router.socket.bind_to_random_port("tcp://127.0.0.1")
    flags = ["--kv-events-format=array", "--kv-events-medium=DRAM", "--kv-events-topic="]
    manager = kv.manager(f"--kv-events-connect=127.0.0.1:{port}", *flags)
    blocks, (key,) = manager.connect().namespace("model", 256), hashes(1)
    stored = ["BlockStored", [short(key)], None, [7, 8], 2, None, "DRAM", None]
    for life in (1, 2):
        describe_all(blocks, [key], [7, 8], 2, topic=POD)
        assert blocks.save([key], bytes(256)) == 1
        router.until(lambda life=life: len(router.events(POD)) >= 3 * life - 1)
        blocks.drop()
        router.until(lambda life=life: len(router.events(POD)) >= 3 * life)
        assert manager.stop() == 0
        manager.start()
    removed = ["BlockRemoved", [short(key)], "DRAM"]
    assert router.events(POD) == [["AllBlocksCleared"], stored, removed] * 2


def test_a_block_is_announced_while_the_pool_or_the_ssd_has_it(kv, disk):
    flags = [*ON, *ssd(disk, capacity="64mb")]
    manager, keys = kv.manager(*flags), hashes(3)
    router, blocks = Subscriber(kv, manager), manager.connect().namespace("model", 4 * KIB)
    assert blocks.save(keys[:2], bytes(8 * KIB)) == 2
    wait_for(
        lambda: json.loads(manager.get("/namespaces")[1])["namespaces"][0]["ssd_blocks"] == 2, "SSD"
    )
    manager.post("/cache/memory/cleanup")
    assert restored(blocks, keys[:2]) == bytes(8 * KIB)
    assert blocks.save(keys[2:], bytes(4 * KIB)) == 1
    router.until(lambda: short(keys[2]) in router.blocks("orbitkv", "BlockStored"))
    assert router.blocks("orbitkv", "BlockRemoved") == []
    blocks.drop()
    router.until(lambda: len(router.blocks("orbitkv", "BlockRemoved")) == 3)
    assert Counter(router.blocks("orbitkv", "BlockStored")) == Counter(map(short, keys))


def test_replay_and_the_doctor(kv, capsys):
    manager = kv.manager(*ON)
    doctor = ["doctor", f"--manager=127.0.0.1:{manager.http_port}", f"--socket={manager.socket}"]
    assert cli.main(doctor) == 1
    assert "FAILED  events: no router has subscribed" in capsys.readouterr().out
    router, blocks = Subscriber(kv, manager), manager.connect().namespace("model", 256)
    for key in hashes(3):
        blocks.save([key], bytes(256))
        router.until(lambda key=key: short(key) in router.blocks("orbitkv", "BlockStored"))
    dealer = open_socket(kv, zmq.DEALER)
    dealer.connect(f"tcp://127.0.0.1:{port_of(manager, 'replay')}")
    for malformed in ([b""], [b"", b"short"], [b"x", bytes(8)], [bytes(300)] * 20):
        dealer.send_multipart(malformed)
    assert replay(dealer, 0) == router.messages
    assert replay(dealer, 2) == router.messages[2:]
    assert replay(dealer, 2**63) == []
    assert cli.main(doctor) == 0


def test_a_replay_has_no_tokens_of_a_dropped_model(kv):
    manager = kv.manager(*ON)
    cache, router, keys = manager.connect(), Subscriber(kv, manager), hashes(2)
    for name, key, tokens in (("private", keys[0], [1, 2]), ("other", keys[1], [3, 4])):
        blocks = cache.namespace(name, 256, model=name)
        describe_all(blocks, [key], tokens, 2)
        assert blocks.save([key], bytes(256)) == 1
    router.until(lambda: len(router.blocks("orbitkv", "BlockStored")) == 2)
    assert cli.main(["drop", "private", "--wait", f"--manager=127.0.0.1:{manager.http_port}"]) == 0
    router.until(lambda: router.blocks("orbitkv", "BlockRemoved"))
    dealer = open_socket(kv, zmq.DEALER)
    dealer.connect(f"tcp://127.0.0.1:{port_of(manager, 'replay')}")
    live, router.messages = router.messages, replay(dealer, 0)
    assert [message[1] for message in router.messages] == [message[1] for message in live]
    assert chains(router.events("orbitkv")) == {short(keys[1]): (None, [3, 4])}
    assert router.blocks("orbitkv", "BlockRemoved") == [short(keys[0])]


def test_a_replay_has_the_blocks_in_use_but_not_those_that_have_expired(kv):
    clock, keys = WallClock(kv), hashes(3)
    manager = kv.manager(*ON, "--max-age=10h", env=clock.env)
    blocks = manager.connect().namespace("model", 256)
    describe_all(blocks, keys, [1, 2, 3, 4, 5, 6], 2)
    assert blocks.save(keys, bytes(3 * 256)) == 3
    clock.set_hour(6)
    assert blocks.restore(keys[:2], bytearray(2 * 256)) == 2
    clock.set_hour(11)
    router, dealer = Subscriber(kv), open_socket(kv, zmq.DEALER)
    dealer.connect(f"tcp://127.0.0.1:{port_of(manager, 'replay')}")

    def replayed():
        router.messages = replay(dealer, 0)
        return chains(router.events("orbitkv"))

    wait_for(lambda: short(keys[2]) not in replayed(), "the expired block to leave the replay")
    assert replayed() == {short(keys[0]): (None, [1, 2]), short(keys[1]): (short(keys[0]), [3, 4])}


def test_both_event_ports_refuse_wrong_removed_and_missing_tokens(kv):
    tokens = kv.directory / "tokens"
    tokens.write_text("old\nnew\n")
    manager = kv.manager(*ON, f"--kv-events-token-file={tokens}")
    tokens.write_text("new\nscoped write metrics\n")
    manager.reload()
    failures = zmq.EVENT_HANDSHAKE_FAILED_AUTH | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    failures |= zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL | zmq.EVENT_DISCONNECTED
    for kind, name in (zmq.SUB, "events"), (zmq.DEALER, "replay"):
        for password in (None, b"ne", b"old", b"scoped", b"new"):
            login = {"plain_username": b"router", "plain_password": password} if password else {}
            socket = open_socket(kv, kind, reconnect_ivl=-1, **login)
            with socket.get_monitor_socket(failures | zmq.EVENT_HANDSHAKE_SUCCEEDED) as monitor:
                socket.connect(f"tcp://127.0.0.1:{port_of(manager, name)}")
                assert monitor.poll(socket.rcvtimeo)
                event = recv_monitor_message(monitor)["event"]
                socket.disable_monitor()
            assert (event == zmq.EVENT_HANDSHAKE_SUCCEEDED) == (password == b"new")
    assert manager.metric("orbitkv_auth_refused_total") == 4
    assert "its password is no valid token" in manager.log()
    router = Subscriber(kv, manager, plain_username=b"router", plain_password=b"new")
    router.until(lambda: router.events("orbitkv") == [CLEARED])


def test_bad_descriptions_and_a_manager_without_events(manager):
    blocks = manager.connect().namespace("model", 256)
    assert blocks.describe(hashes(1), [1, 2], 2, topic=POD) == 1
    assert blocks.save(hashes(1), bytes(256)) == 1
    assert manager.metric("orbitkv_events_topics") == 0
    assert "libzmq" not in Path(f"/proc/{manager.pid}/maps").read_text()
    for tokens, size, topic, cause in (
        ([1], 2, "", "do not have 1 tokens"),
        ([-1], 1, "", "32 bits"),
        ([], 0, "", "1 to 8192 tokens"),
        ([1], 1, "x" * 256, "longer than 255"),
    ):
        with pytest.raises(orbitkv.InvalidArgumentError, match=cause):
            blocks.describe(hashes(1), tokens, size, topic=topic)


def test_starts_that_cannot_publish_name_the_cause(kv, manager):
    (kv.directory / "libzmq.so.5").write_text("no library")
    for flags, env, cause in (
        (ON, {"LD_LIBRARY_PATH": str(kv.directory)}, "install the package libzmq5"),
        ([f"--kv-events-addr=127.0.0.1:{manager.http_port}"], {}, "Address already in use"),
        (["--kv-events-connect=127.0.0.1"], {}, "an address for KV events is wrong"),
        (ON[1:], {}, "needs --kv-events-addr or --kv-events-connect"),
        ([*ON, f"--tenant=x:user:{os.geteuid() + 1}:1mb"], {}, "needs --kv-events-token-file"),
    ):
        failing = kv.manager(*flags, env=env, start=False)
        failing.spawn()
        assert failing.wait() in (1, 2)
        assert cause in failing.log()


# ---- the longest prefix ----


def prefix(manager, keys):
    body = {"namespace": digest(b"model", 256).hex(), "hashes": [key.hex() for key in keys]}
    status, text = manager.post("/prefix", json.dumps(body))
    assert status == 200, text
    reply = json.loads(text)
    return reply["complete"], [(each["node_id"], each["blocks"]) for each in reply["managers"]]


def test_a_router_waits_for_a_slow_catalog_node_as_an_engine_does(kv):
    a, b = join(kv, kv.etcd(), "ab", "a", *PATIENT)
    keys, _ = new_chain(a, 8, 256)
    a.pause()
    with ThreadPoolExecutor(1) as threads:
        answer = threads.submit(prefix, b, keys)
        with pytest.raises(TimeoutError):
            answer.result(0.6)  # Three times the default stall time.
        a.resume()
        assert answer.result() == (True, [("a", 8)])


def test_every_manager_names_the_one_with_the_longest_prefix(kv):
    etcd, keys = kv.etcd(), hashes(300)
    a, b, c = (kv.member(etcd, node, ["a"], "--membership-ttl-secs=600") for node in "abc")
    for manager, held in (a, keys[:5] + keys[6:]), (b, keys[:200]), (c, keys[:40]):
        manager.wait_metric("orbitkv_membership_members", 3)
        assert manager.connect().namespace("model", 256).save(held, bytes(256 * len(held)))
        manager.sync()
    for manager in a, b, c:
        expected = (True, [("b", 200), ("c", 40), ("a", 5)])
        wait_for(lambda m=manager, e=expected: prefix(m, keys) == e, "the answer")
        assert manager.metric("orbitkv_remote_fetch_bytes_total") == 0

    b.connect().namespace("model", 256).drop()
    assert prefix(c, keys)[1] == []
    assert c.connect().namespace("model", 256).save(keys[:2], bytes(512)) == 2
    a.pause()
    assert prefix(c, keys) == (False, [("c", 2)])
    a.resume()


def test_a_standalone_manager_and_bad_questions(manager):
    keys = hashes(8192)
    manager.connect().namespace("model", 256).save(keys[:3], bytes(768))
    assert prefix(manager, keys) == (True, [(None, 3)])
    assert prefix(manager, []) == (True, [])
    name = "0" * 64
    for body, cause in (
        ("", "send JSON"),
        ([], "send JSON"),
        ({"namespace": "model", "hashes": []}, "64 hex digits"),
        ({"namespace": name, "hashes": ["00"] * 8193}, "at most 8192"),
        *(({"namespace": name, "hashes": [h]}, "in hex") for h in ("", "abc", "zz", 7, "00" * 256)),
    ):
        status, text = manager.post("/prefix", body if body == "" else json.dumps(body))
        assert (status, cause in text) == (400, True)
    assert request(manager.host, manager.http_port, "GET", "/prefix")[0] == 405
    assert manager.post("/prefix", b" " * (2**20 + 1))[0] == 413
