"""The Python package against a real manager."""

import array
import copy
import gc
import logging
import os
import subprocess
import sys
import textwrap
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import numpy
import pytest
from kvharness import DEADLINE_S, ROOT, hashes, payload, wait_for

import orbitkv

BLOCK = 4096
KEYS = hashes(4)
DATA = payload(4 * BLOCK)


@pytest.fixture
def cache(manager):
    return manager.connect(instance="under-test")


@pytest.fixture
def blocks(cache):
    return cache.namespace("model", BLOCK)


def is_connected(manager):
    return "under-test" in manager.get("/instances")[1]


def run_script(manager, script):
    """Runs the script in a new interpreter, in which `blocks` is open. It must exit silently."""
    prelude = f"""
import os, threading, orbitkv
cache = orbitkv.connect({manager.socket!r}, timeout=30)
blocks = cache.namespace("model", 4)
"""
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-X", "faulthandler", "-"],
        input=prelude + textwrap.dedent(script),
        cwd=ROOT / "python",
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_restore_fills_only_the_cached_prefix(blocks):
    assert blocks.lookup(KEYS) == 0
    assert blocks.save(KEYS[:3], DATA[: 3 * BLOCK]) == 3
    out = bytearray(b"\xff" * len(DATA))
    assert (blocks.lookup(KEYS), blocks.restore(KEYS, out)) == (3, 3)
    assert out == DATA[: 3 * BLOCK] + b"\xff" * BLOCK
    assert blocks.lookup([KEYS[3], *KEYS]) == 0
    assert (blocks.save([], b""), blocks.lookup([]), blocks.restore([], bytearray())) == (0, 0, 0)


def test_identity_and_block_size_separate_namespaces(cache, blocks):
    blocks.save(KEYS, DATA)
    others = [("model", BLOCK), ("model\0", BLOCK), ("modèle", BLOCK), ("model", BLOCK + 1)]
    assert [cache.namespace(*other).lookup(KEYS) for other in others] == [4, 0, 0, 0]


def test_hashes_may_differ_in_length_and_contain_zeros(blocks):
    keys = [b"\0", b"\0\0", b"a" * 255, bytearray(b"b\0b")]
    assert blocks.save(keys, DATA) == 4
    out = bytearray(BLOCK)
    assert blocks.restore([b"\0\0"], out) == 1
    assert out == DATA[BLOCK : 2 * BLOCK]


BUFFERS = {
    "bytearray": lambda cache: bytearray(len(DATA)),
    "slice": lambda cache: memoryview(bytearray(len(DATA) + 2))[1:-1],
    "array": lambda cache: array.array("I", bytes(len(DATA))),
    "numpy": lambda cache: numpy.zeros((4, 2, BLOCK // 4), numpy.float16),
    "registered": lambda cache: cache.allocate(len(DATA)),
    "registered numpy": lambda cache: numpy.frombuffer(cache.allocate(len(DATA)), numpy.float32),
}


@pytest.mark.parametrize("kind", BUFFERS)
def test_buffer_kinds(cache, blocks, kind):
    data, out = BUFFERS[kind](cache), BUFFERS[kind](cache)
    memoryview(data).cast("B")[:] = DATA
    assert (blocks.save(KEYS, data), blocks.restore(KEYS, out)) == (4, 4)
    assert bytes(out) == DATA


def test_payloads_are_not_copied_in_python(cache):
    blocks, data, out = cache.namespace("large", 1 << 20), payload(4 << 20), bytearray(4 << 20)
    tracemalloc.start()
    counts = blocks.save(KEYS, data), blocks.restore(KEYS, out)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert (counts, out) == ((4, 4), data)
    assert peak_bytes < 1 << 18


def test_bad_arguments_name_the_cause(cache, blocks):
    out, invalid = bytearray(len(DATA)), orbitkv.InvalidArgumentError
    layout = orbitkv.Layout([orbitkv.Piece(out, BLOCK)])
    frozen = orbitkv.Layout([orbitkv.Piece(DATA, BLOCK)])
    cases = [
        (TypeError, r"hashes\[1\] must be bytes, not str", blocks.lookup, [b"a", "b"]),
        (TypeError, r"hashes\[0\] must be bytes, not int", blocks.lookup, [1]),
        (TypeError, "list of bytes, not bytes", blocks.lookup, b"hash"),
        (TypeError, "list of bytes, not set", blocks.lookup, set(KEYS)),
        (invalid, r"hashes\[0\] has 0 bytes", blocks.lookup, [b""]),
        (invalid, r"hashes\[0\] has 256 bytes", blocks.lookup, [bytes(256)]),
        (invalid, "data has 16383 bytes, but 4 blocks .* need 16384", blocks.save, KEYS, DATA[1:]),
        (invalid, "out has 16384 bytes, but 3 blocks", blocks.restore, KEYS[:3], out),
        (invalid, "out is read-only", blocks.restore, KEYS, DATA),
        (invalid, "data is not contiguous", blocks.save, KEYS, memoryview(DATA * 2)[::2]),
        (invalid, "out is not contiguous", blocks.restore, KEYS, numpy.zeros((2, 1024)).T),
        (invalid, "Python objects", blocks.restore, KEYS, numpy.empty(2048, object)),
        (TypeError, "data must be bytes, .* not str", blocks.save, KEYS, "text"),
        (TypeError, "identity must be a str", cache.namespace, None, BLOCK),
        (TypeError, "block_bytes must be an int, not float", cache.namespace, "model", 1.5),
        (invalid, "block_bytes must be from 1", cache.namespace, "model", 0),
        (invalid, "block_bytes must be from 1", cache.namespace, "model", (1 << 64) + BLOCK),
        (invalid, "identity", cache.namespace, "x" * 16385, BLOCK),
        (orbitkv.Error, "pool", cache.namespace, "model", 128 << 20),
        (invalid, "nbytes must be from 1", cache.allocate, -1),
        (invalid, "block id must be from 0 to 3, not 4", blocks.start_save, KEYS[:1], layout, [4]),
        (invalid, "1 block ids for 4 hashes", blocks.start_restore, KEYS, layout, [0]),
        (invalid, "read-only", blocks.start_restore, KEYS, frozen, range(4)),
        (invalid, r"pieces\[0\].offset", orbitkv.Layout, [orbitkv.Piece(out, 2, offset=16383)]),
        (invalid, r"pieces\[0\].stride", orbitkv.Layout, [orbitkv.Piece(out, 2, stride=1)]),
        (invalid, "null character", orbitkv.connect, "/tmp/a\0b"),
        (TypeError, "cannot copy or pickle", copy.copy, blocks),
    ]
    for error, message, function, *arguments in cases:
        with pytest.raises(error, match=message):
            function(*arguments)
    assert blocks.save(KEYS, DATA) == 4


def test_two_ranks_scatter_and_gather_their_slots(manager):
    """Each rank has two layers, with room for eight blocks in each."""
    ranks = []
    for rank in range(2):
        cache = manager.connect()
        memory = cache.allocate(16 * 256) if rank else bytearray(16 * 256)
        memory[:] = payload(len(memory), rank)
        layers = [orbitkv.Piece(memory, 256, offset=layer * 8 * 256) for layer in range(2)]
        pages = numpy.frombuffer(memory, numpy.uint8).reshape(2, 8, 256)
        ranks.append((cache.namespace("ranks", [512, 512]), orbitkv.Layout(layers, rank), pages))
    for blocks, layout, _ in ranks:
        assert blocks.lookup(KEYS) == 0
        with blocks.start_save(KEYS[:2], layout, [5, 2]) as save:
            assert save.wait() == 2
    for blocks, layout, pages in ranks:
        expected = pages.copy()
        expected[:, [0, 7]] = pages[:, [5, 2]]
        with blocks.start_restore(KEYS[:3], layout, [0, 7, 1]) as restore:
            assert restore.wait() == restore.poll() == 2
        assert numpy.array_equal(pages, expected)


def test_a_query_holds_its_lease_until_it_is_closed_or_dropped(manager, cache, blocks):
    blocks.save(KEYS, DATA)
    for release in (lambda held: held[0].close(), list.clear, lambda held: cache.close()):
        held = [blocks.start_query(KEYS)]
        assert held[0].wait() == 4
        assert manager.metric("orbitkv_query_reserved_bytes") == len(DATA)
        release(held)
        manager.wait_metric("orbitkv_query_reserved_bytes", 0)


def test_connect_without_a_manager_fails_unless_it_is_lazy(kv):
    manager = kv.manager(start=False)
    with pytest.raises(orbitkv.UnavailableError, match=manager.socket):
        manager.connect()
    blocks = manager.connect(lazy=True).namespace("model", BLOCK)
    assert blocks.save(KEYS, DATA) == 0
    manager.start()
    wait_for(lambda: blocks.save(KEYS, DATA) == 4, "the client to connect")


def test_a_dead_manager_is_a_miss_with_one_warning(manager, blocks, caplog):
    blocks.save(KEYS, DATA)
    manager.kill()
    out = bytearray(len(DATA))
    assert (blocks.lookup(KEYS), blocks.restore(KEYS, out), blocks.save(KEYS, DATA)) == (0, 0, 0)
    assert blocks.start_query(KEYS).wait() == 0
    assert [(r.name, r.levelno) for r in caplog.records] == [("orbitkv", logging.WARNING)]
    manager.start()
    wait_for(lambda: blocks.save(KEYS, DATA) == 4, "the client to reconnect")


def test_other_threads_run_during_a_call_and_may_close_the_cache(manager, cache, blocks):
    blocks.save(KEYS, DATA)
    manager.pause()
    out, thread_ids = bytearray(len(DATA)), []

    def restore():
        thread_ids.append(threading.get_ident())
        return blocks.restore(KEYS, out)

    def is_in_the_library():
        frame = thread_ids and sys._current_frames()[thread_ids[0]]
        return frame and frame.f_code.co_name == "_call" and "failure" in frame.f_locals

    with ThreadPoolExecutor(1) as pool:
        restored = pool.submit(restore)
        wait_for(is_in_the_library, "the call to start")
        cache.close()
        manager.resume()
        assert (restored.result(), out) == (4, DATA)
    wait_for(lambda: not is_connected(manager), "the connection to end with the call")


def test_a_wait_times_out_and_a_close_interrupts_it(manager, blocks):
    manager.pause()
    query, start_s = blocks.start_query(KEYS), time.monotonic()
    assert (query.poll(), query.wait(0.12)) == (None, None)
    assert time.monotonic() - start_s >= 0.12
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(query.wait)
        wait_for(waiting.running, "the wait to start")
        query.close()
        assert isinstance(waiting.exception(), orbitkv.ClosedError)
    manager.resume()


def test_threads_share_a_namespace_until_it_is_closed(cache, blocks):
    rounds = [0] * 4

    def work(seed):
        keys, data = hashes(4, seed), payload(len(DATA), seed)
        while True:
            out = bytearray(len(data))
            assert (blocks.save(keys, data), blocks.restore(keys, out), out) == (4, 4, data)
            assert blocks.start_query(keys).wait() == 4
            rounds[seed] += 1

    with ThreadPoolExecutor(4) as pool, cache:
        workers = [pool.submit(work, seed) for seed in range(4)]
        wait_for(lambda: min(rounds) > 50 or any(w.done() for w in workers), "the threads")
    assert [type(worker.exception()) for worker in workers] == [orbitkv.ClosedError] * 4


def test_objects_keep_their_connection_alive(manager):
    cache = orbitkv.connect(manager.socket, instance="under-test", timeout=30)
    blocks, memory = cache.namespace("model", BLOCK), cache.allocate(len(DATA))[1:]
    del cache
    gc.collect()
    assert blocks.save(KEYS, DATA) == 4
    del blocks
    gc.collect()
    memory[:] = DATA[1:]
    assert is_connected(manager)
    del memory
    wait_for(lambda: not is_connected(manager), "the connection to end")


def test_use_after_close_raises(cache, blocks):
    memory, query = cache.allocate(BLOCK), blocks.start_query(KEYS)
    cache.close()
    cache.close()
    for call in (lambda: blocks.lookup(KEYS), lambda: cache.allocate(1), query.poll):
        with pytest.raises(orbitkv.ClosedError, match="is closed"):
            call()
    assert memory == bytes(BLOCK)


def test_the_interpreter_exits_cleanly_with_calls_under_way(manager):
    script = """
        memory, running = cache.allocate(4), threading.Barrier(4)
        def work():
            running.wait()
            while True:
                blocks.save([b"key"], memory)
                blocks.start_query([b"key"]).wait()
        for _ in range(3):
            threading.Thread(target=work, daemon=True).start()
        running.wait()
        cycle = [blocks.start_query([b"key"])]
        cycle.append(cycle)
    """
    run_script(manager, script)


def test_a_signal_during_a_start_leaves_no_operation_that_outlives_its_memory(manager):
    script = """
        import contextlib, gc, signal
        signal.signal(signal.SIGTERM, lambda *_: exit())
        start = orbitkv._client.native.library().orbitkv_restore_unverified_start
        start.errcheck = lambda *_: signal.raise_signal(signal.SIGTERM)  # as the call returns
        assert blocks.save([b"key"], b"1234") == 1
        layout = orbitkv.Layout([orbitkv.Piece(cache.allocate(4), 4)])
        with contextlib.suppress(SystemExit):
            blocks.start_restore([b"key"], layout, [0])
            raise AssertionError("the handler did not run")
        del layout
        gc.collect()
        assert blocks.lookup([b"key"]) == 1
    """
    run_script(manager, script)


def test_a_forked_child_has_its_own_connection_and_leaves_the_parents_alone(manager):
    script = """
        import sys, urllib.request
        assert blocks.save([b"parent"], b"1234") == 1
        query = blocks.start_query([b"parent"])
        assert query.wait() == 1
        if os.fork() == 0:
            try:
                query.poll()
            except orbitkv.ClosedError:
                assert blocks.save([b"child"], b"5678") == 1
            cache.close()
            sys.exit()
        assert os.wait()[1] == 0
        out = bytearray(4)
        assert blocks.restore([b"child"], out) == 1 and out == b"5678"
        metrics = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(URL).read()
        assert b"\\norbitkv_query_reserved_bytes 4\\n" in metrics
    """
    run_script(manager, script.replace("URL", f"'http://127.0.0.1:{manager.http_port}/metrics'"))


def test_a_missing_library_is_named():
    done = subprocess.run(
        [sys.executable, "-c", "import orbitkv; orbitkv.connect()"],
        cwd=ROOT / "python",
        env={**os.environ, "ORBITKV_LIBRARY": "/missing/liborbitkv.so"},
        capture_output=True,
        text=True,
    )
    assert "Error: cannot load /missing/liborbitkv.so" in done.stderr
