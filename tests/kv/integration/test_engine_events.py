"""The connector's KV events, with a real manager. vLLM's few names are stand-ins."""

import collections
import functools
import importlib
import sys
from types import SimpleNamespace

import pytest
from kvevents import short
from kvharness import hashes, wait_for
from kvpeers import empty_pool
from kvssd import ssd, wait_idle
from test_vllm_scheduler import configure, import_parts

from orbitkv import Group

SIZE = 4  # tokens in a block, with a hash for every two
A, B = hashes(24, "a"), hashes(24, "b")


class Router:
    """As llm-d, it counts announcements and discards a block whose parent it does not know."""

    def __init__(self):
        self.counts, self.stored = collections.Counter(), []

    def apply(self, event):
        assert event.medium == "CPU"
        if event.kind == "removed":
            self.counts -= collections.Counter(event.block_hashes)
            return
        self.stored.append(event)
        if event.parent_block_hash is None or event.parent_block_hash in self.counts:
            self.counts.update(event.block_hashes)

    def sees(self, prompt):
        return [*(short(name) in self.counts for name in prompt[1::2]), False].index(False)


class Pod:
    """The scheduler's side. The test plays vLLM and its worker, and moves the events' clock."""

    def __init__(self, kv, monkeypatch, manager, enabled=True, reads=True, **shape):
        parts, self.now_s, self.router = import_parts(monkeypatch), 0, Router()
        kinds = SimpleNamespace(
            BlockStored=functools.partial(SimpleNamespace, kind="stored"),
            BlockRemoved=functools.partial(SimpleNamespace, kind="removed"),
            maybe_convert_block_hash=short,
        )
        for name in "vllm.distributed.kv_events", "vllm.v1.core.kv_cache_utils":
            monkeypatch.setitem(sys.modules, name, kinds)
        self.module = importlib.import_module("orbitkv.vllm._scheduler.routers")
        monkeypatch.setattr(self.module, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        config, options = configure(parts, manager, writes=True)
        options.is_consumer = reads
        config.kv_events_config = SimpleNamespace(enable_kv_cache_events=enabled, topic="")
        table = [SimpleNamespace(block_id=i, is_null=False, block_hash=None) for i in range(13)]
        self.tables = SimpleNamespace(blocks=[table], get_block_ids=lambda: [list(range(13))])
        pool = SimpleNamespace(blocks=table, touch=len, free_blocks=list)
        blocks = SimpleNamespace(get_blocks=lambda _: self.tables, block_pool=pool)
        self.geometry = parts.Geometry("model", {(0, 0): 0}, [1 << 20], **shape)
        rules = parts.Rules({0: Group(SIZE)}, SIZE // 2, SIZE)
        self.side = parts.Scheduler(config, options, self.geometry, blocks, (), rules)
        kv.callback(self.side.close)
        self.report = parts.Report
        self.blocks = manager.connect().namespace("model", 1 << 20)

    def prefill(self, prompt, name="r"):
        tokens = len(prompt) * SIZE // 2 + 1
        request = SimpleNamespace(request_id=name, block_hashes=list(prompt), num_tokens=tokens)
        vars(request).update(num_prompt_tokens=tokens, all_token_ids=list(range(100)))
        request.mm_features = request.lora_request = None
        request.cache_salt = request.prompt_embeds = None
        self.side.add(request)
        wait_for(lambda: self.side.match(request, 0) is not None, "the search")
        hit = request.num_computed_tokens = self.side.match(request, 0)
        self.side.allocated(name, self.tables, hit)
        self.step({name: tokens - hit})
        request.num_computed_tokens = tokens
        return request

    def serve(self, prompt):
        """Returns how many of its blocks the router sees afterwards."""
        self.prefill(prompt)
        self.side.remove("r")
        self.drain()
        return self.router.sees(prompt)

    def drain(self):
        wait_for(lambda: self.step({}) or not self.side.needs_steps, "the last step")

    def step(self, scheduled):
        plan = self.side.plan(SimpleNamespace(preempted_req_ids=(), num_scheduled_tokens=scheduled))
        for save in plan.saves.values():
            keys = self.geometry.stored_keys(save.hashes)
            self.blocks.save(keys, bytes(len(keys) << 20))
        ended = self.report(saves=list(plan.saves))
        self.side.update(
            SimpleNamespace(finished_recving=list(plan.loads), kv_connector_worker_meta=ended)
        )
        for event in self.side.take_events():
            self.router.apply(event)


@pytest.fixture
def start(kv, monkeypatch):
    return functools.partial(Pod, kv, monkeypatch)


def test_a_prompt_is_announced_after_its_prefill_and_the_reply_at_its_end(start, manager):
    pod = start(manager)
    request = pod.prefill(A[:16])
    pod.drain()
    (prompt,) = pod.router.stored
    assert prompt.block_hashes == [short(name) for name in A[1:16:2]]
    assert (prompt.parent_block_hash, prompt.token_ids) == (None, list(range(32)))
    request.block_hashes, request.num_tokens = A, 49
    pod.step({"r": 16})
    pod.side.remove("r")
    pod.drain()
    _, reply = pod.router.stored
    assert (reply.parent_block_hash, reply.token_ids) == (short(A[15]), list(range(32, 48)))
    assert (reply.block_size, pod.router.sees(A)) == (SIZE, 12)


def test_a_new_router_learns_a_whole_chain_within_a_period(start, manager):
    pod = start(manager)
    assert pod.serve(A[:16]) == 8
    pod.router, pod.now_s = Router(), 29
    assert pod.serve(A) == 0
    pod.now_s = 30
    assert pod.serve(A) == 12
    pod.router = Router()
    pod.side.routers.note_reset()
    assert pod.serve(A) == 12


def test_one_eviction_undoes_the_repeats_of_this_engine_and_the_one_before(start, manager):
    before = start(manager)
    before.serve(A[:16])
    pod = start(manager)
    pod.router = before.router
    for pod.now_s in 0, 30, 60:
        assert pod.serve(A) == 12
    assert [len(event.block_hashes) for event in pod.router.stored] == [8, 12, 12, 12]
    empty_pool(manager)
    pod.drain()
    assert not pod.router.counts
    assert pod.serve(A) == 12


def test_prompts_of_one_batch_announce_their_common_beginning_once(start, manager):
    pod = start(manager)
    pod.drain()
    pod.prefill(A, "a")
    pod.prefill(A[:16] + B[:4], "b")
    pod.now_s = 1
    pod.drain()
    assert [len(event.block_hashes) for event in pod.router.stored] == [12, 2]


@pytest.mark.parametrize("parts", [1, 2])
def test_only_blocks_that_the_manager_has_completely_are_seen(kv, start, parts):
    pod = start(kv.manager("--pool-size=9mb"), parts=parts)
    assert pod.serve(A) == 9 // parts
    assert pod.blocks.save(B[:2], bytes(2 << 20)) == 2
    pod.drain()
    assert pod.router.sees(A) == len(pod.router.counts) == 7 // parts


def test_an_eviction_between_the_answer_and_its_step_is_not_missed(start, manager):
    pod = start(manager)
    pod.prefill(A)
    assert pod.side.routers._question.wait() == 12
    empty_pool(manager)
    pod.side.remove("r")
    pod.drain()
    assert pod.router.stored
    assert not pod.router.counts


@pytest.mark.parametrize("steps_meanwhile", [False, True])
def test_a_lost_manager_is_withdrawn_and_its_ssd_announced_again(kv, start, disk, steps_meanwhile):
    manager = kv.manager(*ssd(disk))
    pod = start(manager)
    assert (pod.serve(A[:16]), pod.serve(B)) == (8, 12)
    wait_idle(manager)
    manager.stop()
    if steps_meanwhile:
        assert pod.serve(A) == 0
    manager.start()
    assert (pod.serve(A), pod.router.sees(B)) == (12, 0)
    assert manager.metric("orbitkv_save_bytes_total") == 4 << 20


def test_steps_do_not_wait_for_a_stopped_manager(start, manager):
    pod = start(manager)
    pod.drain()
    pod.prefill(A)
    manager.pause()
    for pod.now_s in range(1, 4):
        pod.step({})
    assert not pod.router.stored
    manager.resume()
    pod.drain()
    assert pod.router.sees(A) == 12


def test_blocks_of_earlier_weights_are_withdrawn(start, manager):
    pod = start(manager)
    assert pod.serve(A) == 12
    pod.side.reset()
    assert (pod.serve(B), pod.router.sees(A)) == (12, 0)


def test_the_limit_withdraws_the_end_of_the_oldest_chain(start, manager, monkeypatch):
    pod = start(manager)
    monkeypatch.setattr(pod.module, "_MAX_KEYS", 20)
    assert (pod.serve(A), pod.serve(B), pod.router.sees(A)) == (12, 12, 8)


@pytest.mark.parametrize("off", ["enabled", "reads"])
def test_an_engine_without_events_or_loads_opens_no_feed(start, manager, off):
    assert start(manager, **{off: False}).serve(A) == 0
    assert manager.metric("orbitkv_save_bytes_total") == 12 << 20
    assert manager.metric("orbitkv_events_feeds") == 0


def test_a_reset_leaves_the_engine_without_work(start, manager):
    pod = start(manager)
    assert pod.serve(A) == 12
    pod.side.routers.note_reset()
    pod.side.reset()
    assert not pod.side.needs_steps
    pod.step({})
    assert not pod.router.counts
