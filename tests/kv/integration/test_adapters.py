"""The LMCache plug-in, called as LMCache calls it, and the code that all adapters share."""

import select
import threading

import pytest
from kvharness import DEADLINE_S, hashes, payload, wait_for

import orbitkv
from orbitkv import Layout, Piece
from orbitkv._adapter import store as _store
from orbitkv._adapter.options import Options
from orbitkv.lmcache import OrbitKVPlugin

KIB = 1 << 10
DIFFERENT_KEY = {"model": "org/other", "rank": 1, "group": 1, "salt": "@user"}
DIFFERENT_SERVER = ("model_fingerprint", "cache_scope")


class Plugin:
    """Each call submits a job and waits for its completion."""

    def __init__(self, kv, manager, **options):
        given = {"bootstrap_socket": manager.socket, "timeout_ms": 30000, "model_fingerprint": "v1"}
        self.plugin = OrbitKVPlugin(**{f"orbitkv.{k}": v for k, v in (given | options).items()})
        kv.callback(self.plugin.close)

    def finish(self, job):
        completions = []
        while not completions:
            assert select.select([self.plugin.event_fd()], [], [], DEADLINE_S)[0]
            completions = self.plugin.drain_completions()
        ((number, ok, error, results),) = completions
        assert (number, bool(error)) == (job, not ok)
        return ok, results

    def set(self, keys, chunks):
        return self.finish(self.plugin.submit_batch_set(keys, list(map(memoryview, chunks))))[0]

    def exists(self, keys):
        return self.finish(self.plugin.submit_batch_exists(keys))[1]

    def get(self, keys, size):
        """The chunks, with None for each miss. Their buffers lie one after another."""
        memory = memoryview(bytearray(len(keys) * size))
        views = [memory[i * size : (i + 1) * size] for i in range(len(keys))]
        found = self.finish(self.plugin.submit_batch_get(keys, views))[1]
        return [bytes(view) if hit else None for view, hit in zip(views, found, strict=True)]


def names(count, model="org/model", rank=0, group=0, salt=""):
    return [f"{model}@{rank:08x}@{group:x}@{name.hex()}{salt}" for name in hashes(count)]


def chunks(count, size):
    return [payload(size, seed) for seed in range(count)]


def test_a_new_server_finds_chunks_of_several_sizes(kv, manager):
    first, second = names(3), names(2, rank=1)
    assert Plugin(kv, manager).set(first + second, chunks(3, 300 * KIB) + chunks(2, 5))
    reader = Plugin(kv, manager)
    assert reader.exists(first + second) == [True] * 5
    assert reader.get(first, 300 * KIB) == chunks(3, 300 * KIB)
    assert reader.get(second, 5) == chunks(2, 5)
    assert reader.get(second, 4) == reader.get(second, 6) == [None, None]


def test_a_new_server_finds_chunks_after_a_change_of_their_size(kv, manager):
    old, new = names(8)[:4], names(8)[4:]
    assert Plugin(kv, manager).set(old, chunks(4, KIB))
    early = Plugin(kv, manager)
    assert early.exists(new) == [False] * 4
    assert Plugin(kv, manager).set(new, chunks(4, 2 * KIB))
    for reader in (early, Plugin(kv, manager)):
        assert reader.exists(new) == [True] * 4
        assert reader.get(new, 2 * KIB) == chunks(4, 2 * KIB)
    assert Plugin(kv, manager).exists(old) == [True] * 4


def test_a_ninth_size_of_chunk_warns(kv, manager, caplog):
    writer = Plugin(kv, manager)
    for size, key in enumerate(names(9), start=1):
        for _ in range(2):  # A known size takes no second record.
            assert writer.set([key], chunks(1, size))
        assert ("more than 8 sizes" in caplog.text) == (size == 9)
    assert Plugin(kv, manager).exists(names(9)) == [True] * 8 + [False]


def test_scattered_buffers_are_copied_in_one_request(kv, manager):
    plugin, memory = Plugin(kv, manager), memoryview(bytearray(1000))
    assert plugin.set(names(3), chunks(3, 100))
    assert plugin.exists(names(3)) == [True] * 3
    before = manager.metric("orbitkv_load_duration_seconds_count")
    views = [memory[at : at + 100] for at in (801, 7, 350)]
    assert plugin.finish(plugin.plugin.submit_batch_get(names(3), views)) == (True, [True] * 3)
    last, first, second = chunks(3, 100)
    assert memory == bytes(7) + first + bytes(243) + second + bytes(351) + last + bytes(99)
    assert manager.metric("orbitkv_load_duration_seconds_count") == before + 1


def test_hits_after_a_miss_are_found_whatever_the_gap(kv, manager):
    plugin, keys, data = Plugin(kv, manager), names(13), chunks(13, KIB)
    stored = [1, 2, 6, 7, 12]
    assert plugin.set([keys[i] for i in stored], [data[i] for i in stored])
    assert plugin.exists(keys) == [i in stored for i in range(13)]
    assert plugin.get(keys, KIB) == [data[i] if i in stored else None for i in range(13)]
    assert plugin.exists(keys[12:]) == [True]


def test_keys_of_other_models_ranks_groups_salts_and_scopes_never_meet(kv, manager):
    plugin = Plugin(kv, manager)
    assert plugin.set(names(1), [b"data"])
    others = [(plugin, names(1, **{part: value})) for part, value in DIFFERENT_KEY.items()]
    others += [(Plugin(kv, manager, **{o: "v2"}), names(1)) for o in DIFFERENT_SERVER]
    for other, keys in others:
        assert (other.exists(keys), other.get(keys, 4)) == ([False], [None])
    assert plugin.get(names(1), 4) == [b"data"]


def test_a_dead_manager_is_a_miss_and_the_plugin_reconnects(kv):
    manager = kv.manager(start=False)
    plugin, keys, data = Plugin(kv, manager), names(2), chunks(2, KIB)
    for _ in range(2):
        assert not plugin.set(keys, data)
        assert (plugin.exists(keys), plugin.get(keys, KIB)) == ([False] * 2, [None] * 2)
        manager.start()
        assert plugin.set(keys, data)
        assert Plugin(kv, manager).exists(keys) == [True] * 2
        assert plugin.get(keys, KIB) == data
        manager.kill()


def test_a_stopped_manager_does_not_block_a_submit(kv, manager):
    plugin = Plugin(kv, manager)
    manager.pause()
    job = plugin.plugin.submit_batch_set(names(1), [memoryview(b"data")])
    manager.resume()
    assert plugin.finish(job) == (True, [True])


def test_bad_jobs_fail_without_raising(kv, manager):
    plugin = Plugin(kv, manager)
    assert not plugin.set(names(1), [b""])
    assert not plugin.set(names(1), [bytes(65 << 20)])  # larger than the pool
    assert not plugin.set(names(1), [b"one", b"too many"])
    assert plugin.finish(plugin.plugin.submit_batch_get(names(1), [memoryview(b"read-only")])) == (
        False,
        [False],
    )
    assert (plugin.exists(["no separator"]), plugin.exists([])) == ([False], [])
    plugin.plugin.close()
    plugin.plugin.submit_batch_exists(names(1))
    assert [done[1] for done in plugin.plugin.drain_completions()] == [False]


def test_wrong_options_are_named(monkeypatch):
    monkeypatch.delenv("ORBITKV_MODEL_FINGERPRINT", raising=False)
    with pytest.raises(orbitkv.InvalidArgumentError, match=r"set orbitkv\.model_fingerprint"):
        OrbitKVPlugin()
    with pytest.raises(orbitkv.InvalidArgumentError, match="'socket' in adapter_params"):
        OrbitKVPlugin(socket="/run/kv.sock")


def open_store(manager, **identity):
    return _store.Store(manager.connect(), Options("test", {}, "a test"), identity, 64 * KIB)


def test_a_restore_may_exceed_the_query_budget(kv):
    manager = kv.manager("--query-budget=128kb")
    store, data, out = open_store(manager), payload(7 * 64 * KIB), bytearray(8 * 64 * KIB)
    assert store.save(hashes(7), Layout([Piece(data, 64 * KIB)]), range(7)) == 7
    assert store.restore(hashes(8), Layout([Piece(out, 64 * KIB)]), range(8)) == 7
    assert out == data + bytes(64 * KIB)
    manager.wait_metric("orbitkv_query_reserved_bytes", 0)

    with manager.connect().namespace(store.identity, 64 * KIB).start_query(hashes(2)) as whole:
        assert whole.wait() == 2
        assert store.restore(hashes(7), Layout([Piece(out, 64 * KIB)]), range(1, 8)) == 7
    assert out[64 * KIB :] == data


def test_forgetting_hides_blocks_from_one_engine_only(manager):
    store, other = open_store(manager, engine="a"), open_store(manager, engine="a")
    layout = Layout([Piece(bytes(64 * KIB), 64 * KIB)])
    assert store.save(hashes(1), layout, [0]) == 1
    assert open_store(manager, engine="b").lookup(hashes(1)) == 0
    store.forget()
    assert store.save(hashes(1, "new"), layout, [0]) == 1
    assert store.find(hashes(1) + hashes(1, "new"), 2) == [False, True]
    assert other.find(hashes(1) + hashes(1, "new"), 2) == [True, False]


def test_waiting_jobs_are_limited_and_hold_up_no_lookup(monkeypatch):
    monkeypatch.setattr(_store, "_MAX_WAITING_JOBS", 10)
    jobs, go = _store.Jobs("lookup", "store"), threading.Event()
    try:
        for _ in range(9):
            jobs.submit("store", go.wait, "failed")
        jobs.submit("lookup", lambda: "found", "failed")
        assert wait_for(jobs.take_results, "the lookup") == ["found"]
        for _ in range(3):
            jobs.submit("store", go.wait, "failed")
        assert jobs.take_results() == ["failed"] * 2
    finally:
        go.set()
    jobs.drain()
    assert jobs.take_results() == [True] * 10
    jobs.close()
