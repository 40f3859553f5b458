"""The connector's rules for a queue of requests, with a real manager. The test plays vLLM."""

import importlib
from types import SimpleNamespace

import pytest
from kvharness import hashes, wait_for
from kvssd import empty_pool, ssd
from test_vllm_scheduler import TOKENS, configure, import_parts

from orbitkv import Source

BLOCK_BYTES = 4096


class Engine:
    """Hits count blocks. Unless `patient` is off, the scheduler waits for each search."""

    def __init__(self, kv, parts, manager, places=None, tokens=16000, patient=True, **batching):
        config, options = configure(parts, manager, writes=True)
        options.scheduler_wait_s = 60 if patient else 0
        module = importlib.import_module("orbitkv.vllm._scheduler.batching")
        if places:
            batching |= {"places": places, "step_tokens": tokens}
        table = [SimpleNamespace(block_id=i, is_null=False) for i in range(1, 100)]
        self.tables = SimpleNamespace(blocks=[table], get_block_ids=lambda: [list(range(1, 100))])
        pool = SimpleNamespace(touch=len, free_blocks=list)
        self.side = parts.Scheduler(
            config,
            options,
            parts.Geometry("model", {(0, 0): 0}, [BLOCK_BYTES]),
            SimpleNamespace(get_blocks=lambda _: self.tables, block_pool=pool),
            batching=module.Batching(**batching),
        )
        kv.callback(self.side.close)
        self.parts = parts
        self.manager, self.blocks = manager, manager.connect().namespace("model", BLOCK_BYTES)

    def cache(self, keys):
        assert self.blocks.save(keys, bytes(len(keys) * BLOCK_BYTES)) == len(keys)
        return keys

    def add(self, name, keys, priority=0, lora=None, params=None):
        request = SimpleNamespace(request_id=name, block_hashes=keys)
        request.num_tokens = request.num_prompt_tokens = len(keys) * TOKENS + 1
        vars(request).update(mm_features=None, lora_request=lora, priority=priority)
        request.kv_transfer_params = params
        self.side.add(request, self.parts.announcement_in(params))
        return request

    def match(self, request, own_hit=0):
        tokens = self.side.match(request, own_hit * TOKENS)
        if tokens is None:
            return None
        assert tokens % TOKENS == 0
        return tokens // TOKENS

    def admit(self, request, own_hit=0):
        blocks = self.match(request, own_hit)
        if blocks is not None:
            self.side.allocated(request.request_id, self.tables, blocks * TOKENS)
            request.num_computed_tokens = (own_hit + blocks) * TOKENS
        return blocks

    def step(self, **scheduled):
        return self.side.plan(SimpleNamespace(preempted_req_ids=(), num_scheduled_tokens=scheduled))

    def report(self, loads=(), saves=()):
        ended = self.parts.Report(saves=list(saves))
        self.side.update(SimpleNamespace(finished_recving=loads, kv_connector_worker_meta=ended))


@pytest.fixture
def start(kv, monkeypatch):
    parts = import_parts(monkeypatch)
    return lambda *flags, **options: Engine(kv, parts, kv.manager(*flags), **options)


@pytest.mark.parametrize("end", ["runs", "is aborted", "hangs"])
def test_a_request_waits_for_a_load_of_the_same_blocks(start, end):
    engine = start(caches_prefixes=True)
    keys = engine.cache(hashes(10))
    first, second = engine.add("first", keys[:6]), engine.add("second", keys)
    other = engine.add("other", engine.cache(hashes(3, "other")))
    assert [engine.admit(request) for request in (first, second, other)] == [6, None, 3]
    engine.step()
    own_hit = 0
    if end == "is aborted":
        engine.side.remove("first")
    elif end == "hangs":
        engine.side._requests["second"].shared_load_deadline_s -= 60
    else:
        engine.report(["first"])
        assert engine.admit(second) is None
        engine.side.allocated("first", engine.tables, 0)
        own_hit = 6
    engine.manager.pause()  # The answer needs no second search.
    assert engine.admit(second, own_hit) == 10 - own_hit
    load = engine.step().loads["second"]
    assert (load.hashes, load.block_ids) == (keys[own_hit:], list(range(own_hit + 1, 11)))
    engine.manager.resume()


@pytest.mark.parametrize("arrived", [0, 2])
def test_the_waiters_do_not_repeat_a_load_that_has_failed(start, arrived):
    engine = start(caches_prefixes=True)
    first, *others = (engine.add(name, engine.cache(hashes(6))) for name in "abc")
    assert [engine.admit(request) for request in (first, *others)] == [6, None, None]
    engine.step()
    engine.blocks.drop()
    engine.report("a")
    first.num_computed_tokens = arrived * TOKENS
    if arrived:
        engine.side.allocated("a", engine.tables, 0)
    else:
        assert engine.admit(first) is None  # It returns to the queue first.
        assert engine.admit(first) == 0
    assert [engine.admit(request, arrived) for request in others] == [0, 0]


def test_an_own_hit_that_shrinks_in_every_step_does_not_prevent_the_answer(start):
    engine = start(patient=False)
    request = engine.add("r", engine.cache(hashes(40)))
    engine.manager.pause()
    assert [engine.admit(request, own_hit) for own_hit in (30, 29, 28)] == [None] * 3
    engine.manager.resume()
    assert wait_for(lambda: engine.match(request, 28), "the search") == 12
    engine.manager.pause()
    assert [engine.match(request, own_hit) for own_hit in (27, 14, 35)] == [13, 26, 5]
    engine.manager.resume()


@pytest.mark.parametrize(
    ("places", "tokens", "loads"), [(3, 16000, 5), (30, 480, 3), (None, 1, 20)]
)
def test_loads_start_only_for_the_next_steps(start, places, tokens, loads):
    """Each hit leaves 321 tokens to compute."""
    engine = start(places=places, tokens=tokens)
    queue = [engine.add(str(n), engine.cache(hashes(4, n)) + hashes(20, -1 - n)) for n in range(20)]
    assert [engine.admit(request) for request in queue] == [4] * loads + [None] * (20 - loads)


@pytest.mark.parametrize("count", [1, 4])
def test_a_miss_waits_behind_hits_until_their_loads_prove_slow(start, count):
    engine = start(places=1)
    hits = [engine.add(str(n), engine.cache(hashes(4, n))) for n in range(count)]
    miss = engine.add("miss", hashes(4, "miss"))
    assert all(engine.admit(request) == 4 for request in hits[:3])
    answers = []
    for _ in range(10):
        assert all(engine.admit(request) is None for request in hits[3:])
        answers.append(engine.admit(miss))
        engine.step()
    assert answers == [None] * 9 + [0]


def test_no_load_overtakes_an_urgent_request_during_its_search(start):
    engine = start(places=1, by_priority=True, patient=False)
    hit = engine.add("hit", engine.cache(hashes(4)), priority=5)
    assert wait_for(lambda: engine.step() and engine.match(hit, 0), "the search") == 4
    urgent = engine.add("urgent", hashes(4, "urgent"))
    engine.manager.pause()
    assert [engine.admit(urgent), engine.admit(hit)] == [None, None]
    engine.manager.resume()


@pytest.mark.parametrize("stuck", ["in a read", "after the load"])
def test_stuck_requests_do_not_hold_up_a_hit_in_the_pool(start, disk, stuck):
    """After its load, a request can wait for vLLM to have room for its LoRA adapter."""
    engine = start(*ssd(disk), places=1)
    prompts = {name: engine.cache(hashes(4, name)) for name in "abc"}
    empty_pool(engine.manager)
    slow = [engine.add(name, keys) for name, keys in prompts.items()]
    hit = engine.add("hit", engine.cache(hashes(4)))
    assert [engine.admit(request) for request in (*slow, hit)] == [4, 4, 4, None]
    if stuck == "after the load":
        engine.report("abc")
    for _ in range(9 if stuck == "in a read" else 1):
        engine.step()
    assert engine.admit(hit) == 4


def test_a_block_that_only_the_engine_has_does_not_hide_the_later_ones(start):
    engine, keys = start(), hashes(40)
    engine.cache(keys[1:])
    request = engine.add("r", keys)
    assert [engine.match(request, own_hit) for own_hit in (0, 10)] == [0, 30]


def test_a_request_with_a_free_place_has_its_answer_when_vllm_first_asks(start):
    engine = start(places=2, patient=False, own_hit_of=lambda request: TOKENS)
    queue = [engine.add(name, engine.cache(hashes(4, name))) for name in "abc"]
    engine.manager.wait_metric("orbitkv_query_reserved_bytes", 2 * 3 * BLOCK_BYTES)
    engine.manager.pause()
    assert [engine.admit(request, 1) for request in queue] == [3, 3, None]
    engine.manager.resume()


@pytest.mark.parametrize(("paused", "leases"), [(False, 8), (True, 0)])
def test_few_requests_lease_before_vllm_asks_and_none_in_a_pause(start, paused, leases):
    engine = start(places=100, is_paused=lambda: paused)
    for n in range(20):
        engine.add(str(n), engine.cache(hashes(1, n)))
    assert engine.manager.metric("orbitkv_query_reserved_bytes") == leases * BLOCK_BYTES


def test_arrivals_lease_nothing_while_vllm_has_no_room_for_an_earlier_request(start):
    engine = start(places=10)
    for name in "abc":
        engine.add(name, engine.cache(hashes(4, name)))
        engine.step()
    states = [request.state.name for request in engine.side._requests.values()]
    assert states == ["ANSWERED", "QUEUED", "QUEUED"]


def test_a_deep_queue_leases_only_for_its_first_requests(start):
    engine = start(places=1)
    for n in range(40):
        engine.admit(engine.add(str(n), engine.cache(hashes(1, n))))
    # 3 loads, and searches for the free place and 8 more
    assert engine.manager.metric("orbitkv_query_reserved_bytes") == 12 * BLOCK_BYTES


def test_what_the_engine_lacks_is_read_during_the_time_in_the_queue(start, disk):
    engine = start(*ssd(disk), by_priority=True, own_hit_of=lambda request: 2 * TOKENS)
    prompts = [engine.cache(hashes(6, n)) for n in range(12)]
    empty_pool(engine.manager)
    queue = [engine.add(str(n), keys, priority=-n) for n, keys in enumerate(prompts)]
    engine.manager.pause()
    engine.step()
    engine.manager.resume()
    engine.manager.wait_metric("orbitkv_prefetched_blocks_total", 8 * 4)
    waiting = [name for name, request in engine.side._requests.items() if request.awaits_prefetch]
    assert waiting == list("0123")

    last = engine.side._requests["0"]
    wait_for(lambda: engine.step() and last.prefetched, "the last prefetch")
    engine.manager.wait_metric("orbitkv_prefetched_blocks_total", 12 * 4)
    engine.manager.wait_metric("orbitkv_query_reserved_bytes", 0)
    assert engine.admit(queue[0], 2) == 4
    assert last.hit.sources == bytes([Source.DRAM] * 4)
    assert engine.side.sources("0", 4 * TOKENS) == {Source.SSD: 4 * TOKENS}


@pytest.mark.parametrize(("stored", "first_offered"), [(20, 19), (8, 7), (0, 0), ("saving", 19)])
def test_of_an_own_hit_only_what_the_manager_lacks_is_saved(start, stored, first_offered):
    engine, keys = start(), hashes(24)
    assert engine.admit(engine.add("first", keys[:20])) == 0
    saves = engine.step(first=20 * TOKENS + 1).saves
    if stored != "saving":
        engine.report(saves=saves)
        engine.cache(keys[:stored])
    assert engine.admit(engine.add("second", keys), 20) == 0
    (save,) = engine.step(second=4 * TOKENS + 1).saves.values()
    assert save.hashes == keys[first_offered:]
    assert save.block_ids == list(range(first_offered + 1, 25))
    assert save.hashes.parents[0] == (keys[first_offered - 1] if first_offered else b"")


@pytest.mark.parametrize("reason", ["a handoff", "only its last block is being saved"])
def test_an_own_hit_is_offered_whole(start, reason):
    engine, keys = start(), hashes(24)
    params = {"do_remote_decode": reason == "a handoff"}
    first, second = engine.add("first", keys[:20]), engine.add("second", keys, params=params)
    assert engine.admit(first) == 0
    engine.report(saves=engine.step(first=19 * TOKENS).saves)
    first.num_computed_tokens = 19 * TOKENS
    assert engine.step(first=TOKENS + 1).saves
    if reason == "a handoff":
        engine.cache(keys[:20])
    assert engine.admit(second, 20) == 0
    (save,) = engine.step(second=4 * TOKENS + 1).saves.values()
    assert save.hashes == keys


def test_an_own_hit_keeps_the_managers_copy_warm(start):
    engine, keys = start("--pool-size=1mb"), hashes(40)
    for turn, length in enumerate(range(20, 40)):
        own_hit = length - 1 if turn else 0
        assert engine.admit(engine.add("turn", keys[:length]), own_hit) == 0
        saves = engine.step(turn=(length - own_hit) * TOKENS + 1).saves
        (save,) = saves.values()
        assert len(engine.cache(save.hashes)) == (2 if turn else 20)
        engine.report(saves=saves)
        engine.side.remove("turn")
        engine.cache(hashes(100, ("other", turn)))  # The pool has 256 blocks.
    assert engine.blocks.lookup(keys) == 39


def test_loads_that_only_follow_the_same_own_hit_run_together(start):
    engine = start(caches_prefixes=True)
    queue = [engine.add(name, engine.cache(hashes(2) + hashes(3, name))) for name in "ab"]
    assert [engine.admit(request, 2) for request in queue] == [3, 3]


def test_each_step_saves_the_blocks_that_it_completes(start):
    engine, keys = start(), hashes(6)
    engine.cache(keys[:1])
    request, saved = engine.add("r", keys), []
    assert engine.admit(request) == 1
    for tokens in 15, 1, 47, 2, 16:
        saves = engine.step(r=tokens).saves.values()
        request.num_computed_tokens += tokens
        saved.append([block_id for save in saves for block_id in save.block_ids])
        assert [key for save in saves for key in save.hashes] == [keys[i - 1] for i in saved[-1]]
    assert saved == [[], [2], [3, 4], [5], [6]]


def test_a_request_that_outlasts_its_weights_saves_no_more(start):
    engine = start()
    old = engine.add("old", hashes(4))
    assert engine.admit(old) == 0
    assert engine.step(old=2 * TOKENS).saves
    old.num_computed_tokens = 2 * TOKENS
    waiting = engine.add("waiting", engine.cache(hashes(2, "waiting")))
    assert engine.match(waiting) == 2
    engine.side.reset()
    assert engine.step(old=2 * TOKENS).saves == {}
    assert engine.admit(engine.add("heir", hashes(4)), 2) == 0
    assert engine.step(heir=2 * TOKENS).saves == {}
    assert engine.admit(waiting) == 0
    (save,) = engine.step(waiting=2 * TOKENS).saves.values()
    assert save.hashes == [key + engine.side.weights.suffix for key in waiting.block_hashes]


@pytest.mark.parametrize("is_strict", [True, False])
def test_positions_out_of_order_end_the_caching_of_one_request(
    start, monkeypatch, caplog, is_strict
):
    engine = start()
    broken = engine.add("broken", hashes(4))
    assert [engine.admit(each) for each in (broken, engine.add("sound", hashes(2, 1)))] == [0, 0]
    engine.step(broken=TOKENS)
    broken.num_computed_tokens = TOKENS
    engine.side._requests["broken"].prompt.progress.loaded_tokens = 2 * TOKENS
    if is_strict:
        with pytest.raises(AssertionError, match="before its last loaded block"):
            engine.step(broken=3 * TOKENS)
        return
    monkeypatch.delenv("OC_STRICT_CHECKS")
    (save,) = engine.step(broken=3 * TOKENS, sound=2 * TOKENS).saves.values()
    assert save.hashes == hashes(2, 1)
    assert "not cached any more" in caplog.text
    engine.side.remove("broken")
    assert engine.side.outcomes.take_declined() == []


def walk(engine, queue):
    """One step of a vLLM that admits nothing. Returns how many requests it has asked about."""
    asked = 0
    while asked < len(queue) and engine.side.wants_questions():
        engine.match(queue[asked])
        asked += 1
    engine.step()
    return asked


def searchers(engine):
    return [name for name, request in engine.side._requests.items() if request.search]


@pytest.mark.parametrize(
    ("places", "free", "searches", "asked"),
    [(256, 0, 2, 6), (256, 45, 5, 9), (None, 45, 5, 9), (2, 9000, 10, 10), (256, 9000, 64, 68)],
)
def test_a_step_ends_at_the_requests_that_have_no_room(start, places, free, searches, asked):
    """Each takes 10 blocks."""
    engine = start(places=places, patient=False, free_blocks=lambda: free)
    engine.manager.pause()
    queue = [engine.add(str(n), hashes(9, n)) for n in range(300)]
    assert [walk(engine, queue) for _ in range(3)] == [asked] * 3
    assert len(searchers(engine)) == searches
    engine.manager.resume()


def test_slow_searches_let_others_pass_until_they_would_fill_the_engine(start):
    engine = start(places=256, patient=False, free_blocks=lambda: 0, total_blocks=60)
    engine.manager.pause()
    queue = [engine.add(str(n), hashes(9, n)) for n in range(30)]
    for _ in range(60):
        walk(engine, queue)
    assert len(searchers(engine)) == 6
    engine.manager.resume()


def test_requests_whose_room_was_taken_give_up_their_leases(start):
    free = 100
    engine = start(places=256, free_blocks=lambda: free)
    queue = [engine.add(name, engine.cache(hashes(9, name))) for name in "abcdef"]
    assert searchers(engine) == list("abcdef")
    free = 25
    for _ in range(10):
        engine.step()
    engine.manager.wait_metric("orbitkv_query_reserved_bytes", 3 * 9 * BLOCK_BYTES)
    assert [engine.admit(request) for request in queue] == [9] * 6


@pytest.mark.parametrize("before", [0, 3])
@pytest.mark.parametrize("is_asked", [True, False])
def test_a_request_that_waits_gets_what_is_saved_meanwhile(start, before, is_asked):
    engine, keys = start(places=4), hashes(9)
    engine.cache(keys[:before])
    other, request = engine.add("other", hashes(9, "other")), engine.add("r", keys)
    assert engine.match(request) == before
    for blocks in 6, 9:
        engine.cache(keys[:blocks])

        def is_leased(nbytes=blocks * BLOCK_BYTES):
            walk(engine, [other, request] if is_asked else [])
            return engine.manager.metric("orbitkv_query_reserved_bytes") == nbytes

        wait_for(is_leased, "the new search")
    assert [engine.admit(other), engine.admit(request)] == [0, 9]


@pytest.mark.parametrize(
    ("blocks", "case", "steps"),
    [
        (20, "hangs", 8),
        (20, "ends", 2),
        (4, "hangs", 0),
        (20, "is on disk", 0),
        (20, "is later", 0),
    ],
)
def test_a_long_miss_waits_for_an_earlier_load_from_the_pool(start, disk, blocks, case, steps):
    engine = start(*ssd(disk), places=8, tokens=10 * TOKENS, by_priority=True)
    keys = engine.cache(hashes(4))
    if case == "is on disk":
        empty_pool(engine.manager)
    assert engine.admit(engine.add("hit", keys, priority=5 if case == "is later" else 0)) == 4
    miss = engine.add("miss", hashes(blocks, "miss"))
    for _ in range(steps):
        assert engine.admit(miss) is None
        engine.step()
    if case == "ends":
        engine.report(["hit"])
    assert engine.admit(miss) == 0


def test_a_stream_of_urgent_hits_holds_a_long_miss_for_eight_steps(start):
    engine = start(places=64, tokens=10 * TOKENS, by_priority=True)
    miss, answers = engine.add("miss", hashes(20), priority=5), []
    for name in "abcdefghi":
        assert engine.admit(engine.add(name, engine.cache(hashes(4, name)))) == 4
        answers.append(engine.admit(miss))
        engine.step()
    assert answers == [None] * 8 + [0]


def test_a_long_miss_waits_for_an_earlier_search(start):
    engine = start(places=8, tokens=10 * TOKENS, by_priority=True, patient=False)
    miss = engine.add("miss", hashes(20), priority=5)
    wait_for(lambda: engine.step() and engine.match(miss) == 0, "the miss")
    engine.manager.pause()
    assert [engine.admit(engine.add("urgent", hashes(4, 1))), engine.admit(miss)] == [None, None]
    engine.manager.resume()


def test_requests_that_wait_for_one_slow_load_hold_up_no_other(start):
    engine = start(places=64, caches_prefixes=True, total_blocks=30)
    loader, *waiters = (engine.add(name, engine.cache(hashes(9))) for name in "abcdefg")
    assert engine.admit(loader) == 9
    for _ in range(10):
        walk(engine, waiters)
    other = engine.add("other", hashes(4, "other"))
    assert [engine.admit(request) for request in (*waiters, other)] == [None] * 6 + [0]


@pytest.mark.parametrize(("delta", "saves"), [(-500, False), (3.0, False), (0, True)])
def test_nothing_is_saved_of_or_after_shifted_positions(start, delta, saves):
    engine = start()
    request = engine.add("r", hashes(2))
    extra = {"kv_transfer_params": {"mrope_position_delta": delta}}
    request.sampling_params = SimpleNamespace(extra_args=extra)
    assert engine.admit(request) == 0
    assert bool(engine.step(r=2 * TOKENS).saves) == saves
    assert engine.admit(engine.add("heir", hashes(4)), 2) == 0
    assert bool(engine.step(heir=2 * TOKENS).saves) == saves


def test_of_several_waiting_requests_the_one_whose_blocks_were_saved_searches_again(start):
    """The requests arrive against the order of their keys, in which the manager is asked."""
    engine = start(places=4)
    prompts = sorted((hashes(3, name) for name in "ab"), reverse=True)
    queue = [engine.add(name, keys) for name, keys in zip("ab", prompts, strict=True)]
    assert [engine.match(request) for request in queue] == [0, 0]
    other_search = engine.side._requests["b"].search
    engine.cache(prompts[0])

    def is_leased():
        walk(engine, queue)
        return engine.manager.metric("orbitkv_query_reserved_bytes") == 3 * BLOCK_BYTES

    wait_for(is_leased, "the new search")
    assert engine.side._requests["b"].search is other_search
    assert [engine.admit(request) for request in queue] == [3, 0]


@pytest.fixture
def add_tuned(tmp_path):
    """Adds a request for the LoRA adapter of that number, with so many cached blocks."""
    (tmp_path / "adapter").mkdir()
    (tmp_path / "adapter/adapter_model.safetensors").write_text("weights")

    def add(engine, name, number, cached=0, priority=0):
        lora = SimpleNamespace(lora_int_id=number, lora_name=str(number), load_inplace=False)
        lora.lora_path = str(tmp_path / "adapter")
        digest, keys = engine.side.adapters.identify(lora).result(), hashes(4, name)
        if cached:
            engine.cache([key + digest for key in keys[:cached]])
        request = engine.add(name, keys, priority, lora)
        assert engine.side._requests[name].prompt.adapter.result() == digest
        return request

    return add


@pytest.mark.parametrize("places", [8, None])
@pytest.mark.parametrize("cached", [0, 2])
def test_a_hit_keeps_its_adapter_slot_however_long_it_loads(start, add_tuned, places, cached):
    engine = start(places=places, adapter_slots=2)
    assert engine.admit(add_tuned(engine, "running", 1)) == 0
    assert engine.admit(add_tuned(engine, "hit", 2, cached=4)) == 4
    later = add_tuned(engine, "later", 3, cached)
    for _ in range(20):
        assert engine.admit(later) is None
        engine.step()
    engine.report(["hit"])
    assert engine.admit(later) is None
    others = [engine.add("base", hashes(4)), *(add_tuned(engine, str(n), n) for n in (1, 2))]
    assert [engine.admit(request) for request in others] == [0, 0, 0]
    for name in "hit", "2":
        engine.side.remove(name)
    engine.step()
    assert engine.admit(later) == cached


def test_a_search_reserves_an_adapter_slot_too(start, add_tuned):
    engine = start(patient=False, adapter_slots=1)
    hit, later = add_tuned(engine, "hit", 1, cached=4), add_tuned(engine, "later", 2)
    later.skip_reading_prefix_cache = True
    engine.manager.pause()
    assert [engine.admit(hit), engine.admit(later)] == [None, None]
    engine.manager.resume()


def test_neither_a_less_urgent_load_nor_an_idle_session_holds_an_adapter_slot(start, add_tuned):
    engine = start(places=8, adapter_slots=1, by_priority=True)
    assert engine.admit(add_tuned(engine, "awaits more input", 1)) == 0
    engine.step()
    assert engine.admit(add_tuned(engine, "hit", 2, cached=4, priority=5)) == 4
    engine.step()
    assert engine.admit(add_tuned(engine, "urgent", 3)) == 0


def test_a_load_that_has_shared_an_adapter_slot_inherits_it(start, add_tuned):
    engine = start(places=8, adapter_slots=1)
    queue = [add_tuned(engine, *each) for each in (("fast", 1, 4), ("other", 2), ("slow", 1, 4))]
    assert [engine.admit(request) for request in queue] == [4, None, 4]
    engine.side.remove("fast")
    engine.step()
    assert engine.admit(queue[1]) is None
