"""The vLLM connector's scheduler side, with a real manager. vLLM's few names are stand-ins."""

import importlib.util
import itertools
import sys
import time
from types import SimpleNamespace

import pytest
from kvconnector import stand_in_modules, vllm_config
from kvharness import hashes, wait_for
from kvpeers import PATIENT, join
from kvssd import empty_pool, ssd
from test_cli import run
from test_hints import envelope

import orbitkv
from orbitkv import Group

MIB = 1 << 20
BLOCKS = 6
TOKENS = 16  # in a block


@pytest.fixture
def parts(monkeypatch):
    return import_parts(monkeypatch)


def import_parts(monkeypatch):
    """The connector's modules that need neither vLLM nor torch."""
    for name, module in stand_in_modules().items():
        monkeypatch.setitem(sys.modules, name, module)
    names = {}
    modules = ["_scheduler.side", "_start.geometry", "_scheduler.announcement", "_common.hosts"]
    for module in modules:
        names |= vars(importlib.import_module(f"orbitkv.vllm.{module}"))
    return SimpleNamespace(**names)


def configure(parts, manager, writes=False):
    waits = ["orbitkv.timeout_ms", "orbitkv.query_timeout_ms", "orbitkv.handoff_timeout_ms"]
    config = vllm_config(manager, TOKENS, dict.fromkeys(waits, 60000), writes, "e")
    return config, parts.Options(config)


@pytest.fixture
def scheduler(kv, parts):
    """Returns the scheduler and a manager whose pool holds 8 blocks."""
    manager = kv.manager("--pool-size=8mb", "--query-budget=8mb")
    made = parts.Scheduler(*configure(parts, manager), parts.Geometry("model", {}, [MIB]), None)
    yield made, manager
    made.close()


def test_an_abort_at_any_step_and_in_any_order_of_the_hooks_frees_the_pool(scheduler):
    side, manager = scheduler
    blocks = manager.connect().namespace("model", MIB)
    table = SimpleNamespace(get_block_ids=lambda: [list(range(BLOCKS))])
    loaded = SimpleNamespace(finished_recving={"r"}, kv_connector_worker_meta=None)
    hooks = [lambda: side.remove("r"), lambda: side.update(loaded)]
    request = SimpleNamespace(request_id="r", num_tokens=BLOCKS * TOKENS + 1)
    request.mm_features = request.lora_request = None
    request.num_prompt_tokens = request.num_tokens

    def leased():
        assert wait_for(lambda: side.match(request, 0), "the query") == BLOCKS * TOKENS
        assert manager.metric("orbitkv_query_reserved_bytes") == BLOCKS * MIB

    steps = [
        lambda: side.add(request),
        lambda: side.match(request, 0),
        leased,
        lambda: side.allocated("r", table, BLOCKS * TOKENS),
        lambda: side.plan(SimpleNamespace(preempted_req_ids=None, num_scheduled_tokens={})),
    ]
    for count, order in itertools.product(range(1, 6), (1, -1)):
        request.block_hashes = hashes(BLOCKS, (count, order))
        assert blocks.save(request.block_hashes, bytes(BLOCKS * MIB)) == BLOCKS
        for step in steps[:count] + 2 * hooks[::order]:
            step()
        wait_for(lambda: blocks.save(hashes(8, "fill"), bytes(8 * MIB)) == 8, "a full pool")
        manager.wait_metric("orbitkv_query_reserved_bytes", 0)


def with_options(kv, parts, flags=(), block_bytes=8, **changes):
    """A scheduler with these options, its manager, and a request with 6 of 9 blocks there."""
    manager = kv.manager(*flags)
    config, _ = configure(parts, manager)
    config.kv_transfer_config.kv_connector_extra_config |= {
        f"orbitkv.{name}": value for name, value in changes.items()
    }
    geometry = parts.Geometry("model", {}, [block_bytes])
    side = parts.Scheduler(config, parts.Options(config), geometry, None)
    kv.callback(side.close)
    request = SimpleNamespace(request_id="r", num_tokens=9 * TOKENS + 1, block_hashes=hashes(9))
    request.mm_features = request.lora_request = None
    request.num_prompt_tokens = request.num_tokens
    blocks = manager.connect().namespace("model", block_bytes)
    assert blocks.save(hashes(6), bytes(6 * block_bytes)) == 6
    side.add(request)
    return side, manager, request


@pytest.mark.parametrize(
    ("least", "computed", "hit"), [(96, 0, 96), (97, 0, 0), (81, 16, 0), (145, 0, 0)]
)
def test_a_short_hit_is_not_loaded(kv, parts, least, computed, hit):
    side, manager, request = with_options(kv, parts, min_load_tokens=least, scheduler_wait_ms=60000)
    assert side.match(request, computed) == hit
    manager.wait_metric("orbitkv_query_reserved_bytes", 8 * hit // TOKENS)
    assert (manager.metric("orbitkv_cache_block_hits_total") == 0) == (least == 145)


def test_the_schedulers_wait_is_limited_for_a_step_and_ends_for_a_silent_manager(
    kv, parts, monkeypatch
):
    side, manager, request = with_options(kv, parts, scheduler_wait_ms=200)
    waits_s, wait = [], orbitkv.Operation.wait

    def recorded_wait(operation, timeout=None):
        waits_s.append(timeout)
        return wait(operation, timeout)

    monkeypatch.setattr(orbitkv.Operation, "wait", recorded_wait)
    manager.pause()
    for number in range(30):
        other = SimpleNamespace(**{**vars(request), "request_id": str(number)})
        side.add(other)
        assert side.match(other, 0) is None
    assert sum(waits_s) == pytest.approx(0.2)

    def next_step(name):
        side.plan(SimpleNamespace(preempted_req_ids=(), num_scheduled_tokens={}))
        other = SimpleNamespace(**{**vars(request), "request_id": name})
        side.add(other)
        side.match(other, 0)

    for name in "abcde":  # It gives a silent manager one more chance.
        next_step(name)
    assert sum(waits_s) == pytest.approx(0.4)
    manager.resume()
    wait_for(lambda: side.match(other, 0), "an answer")
    next_step("f")
    assert sum(waits_s) == pytest.approx(0.6)


class Hybrid:
    """Full attention, a window of 6 tokens in blocks of 4, and a state; one rank for each manager.

    Hashes cover 2 tokens. The test plays the workers.
    """

    def __init__(self, parts, managers):
        groups = {0: Group(4, "window", 6), 1: Group(2), 2: Group(4, "state")}
        self.rules = parts.Rules(groups, 2, 4)
        ranks = {(0, i): parts.Rank(str(i), [8, 8, 8], {}, [0, 1, 2]) for i in range(len(managers))}
        first, *others = geometries = parts.geometries({}, "", self.rules, ranks)
        self.pool = [SimpleNamespace(block_id=i, ref_cnt=1, is_null=False) for i in range(60)]
        tables = SimpleNamespace(blocks=[self.pool[i : i + 20] for i in (0, 20, 40)])
        pool = SimpleNamespace(blocks=self.pool, touch=self.count(1), free_blocks=self.count(-1))
        blocks = SimpleNamespace(get_blocks=lambda _: tables, block_pool=pool)
        self.failures, self.connected = [], []
        config, options = configure(parts, managers[0], True)
        options.report_connection = self.connected.append
        self.side = parts.Scheduler(
            config,
            options,
            first,
            blocks,
            others,
            self.rules,
            lambda seconds, failed: self.failures.append(failed),
        )
        self.hosts = [
            parts.Host(manager.connect(), [g for g in geometries if g.host == str(i)])
            for i, manager in enumerate(managers)
        ]
        self.drafts = {}
        self.relays, self.ended = [parts.Relay() for _ in managers], parts.Report
        self.request = SimpleNamespace(request_id="r", block_hashes=hashes(16), lora_request=None)
        vars(self.request).update(mm_features=[], num_tokens=33, num_prompt_tokens=33)
        vars(self.request).update(shared_prefix_boundary=0, num_computed_tokens=0)

    @staticmethod
    def count(change):
        def apply(blocks):
            for block in blocks:
                block.ref_cnt += change

        return apply

    def cache(self, host, full, *stops):
        """Saves that much full attention, and the window and the state at each stop."""
        wanted = [(1, full)] + [(group, stop) for stop in stops for group in (0, 2)]
        for group, tokens in wanted:
            keys = self.rules.keys(
                self.request, group, self.rules.groups[group].blocks(tokens), b""
            )
            assert self.hosts[host].namespaces[group].save(keys, bytes(8 * len(keys))) == len(keys)

    def step(self, scheduled=0, offers=()):
        states = SimpleNamespace(boundary_state_offloads={"r": offers})
        plan = self.side.plan(
            SimpleNamespace(
                preempted_req_ids=(),
                kv_connector_block_state=states,
                scheduled_spec_decode_tokens=self.drafts,
                num_scheduled_tokens={"r": scheduled} if scheduled else {},
            )
        )
        self.request.num_computed_tokens += scheduled
        for host, relay in zip(self.hosts, self.relays, strict=True):
            relay.start(host, plan)
            self.report([], answers=relay.take_answers())
        return plan

    def report(self, *ended, **more):
        meta = self.ended(*ended, **more)
        self.side.update(SimpleNamespace(finished_recving=(), kv_connector_worker_meta=meta))

    def poll(self):
        self.step()
        tokens = self.side.match(self.request, 0)
        return None if tokens is None else [tokens]

    def hit(self):
        self.side.remove("r")
        self.side.add(self.request)
        return wait_for(self.poll, "the search")[0]


@pytest.fixture
def hybrid(kv, parts):
    def make(count, *flags):
        managers = [kv.manager(*flags) for _ in range(count)]
        engine = Hybrid(parts, managers)
        kv.callback(engine.side.close)
        return engine, managers

    return make


def test_the_question_for_windows_and_states_is_answered_during_the_forward_pass(hybrid):
    engine, (manager,) = hybrid(1)
    engine.cache(0, 32, 32)
    engine.side.add(engine.request)
    manager.pause()
    assert engine.side.match(engine.request, 0) is None
    manager.resume()
    manager.wait_metric("orbitkv_query_reserved_bytes", 16 * 8)
    engine.step()
    manager.wait_metric("orbitkv_query_reserved_bytes", (16 + 2 + 1) * 8)
    assert engine.side.match(engine.request, 0) == 32


def test_an_engine_is_connected_only_if_each_of_its_hosts_is(hybrid):
    engine, (_, second) = hybrid(2)
    for host in (0, 1):
        engine.cache(host, 32, 32)
    assert (engine.hit(), engine.connected) == (32, [True])
    second.kill()
    assert (engine.hit(), engine.connected) == (0, [True, False])
    second.start()
    wait_for(lambda: engine.hosts[1].namespaces[1].save([b"key"], bytes(8)), "the reconnection")
    assert (engine.hit(), engine.connected) == (0, [True, False, True])


def test_a_missing_group_shortens_the_hit_and_marks_the_branch_point(hybrid):
    engine, (manager,) = hybrid(1)
    engine.cache(0, 26)
    assert (engine.hit(), engine.request.shared_prefix_boundary) == (0, 24)
    engine.cache(0, 26, 8, 16, 28)
    assert engine.hit() == 16
    tables = SimpleNamespace(get_block_ids=lambda: [list(range(i, i + 20)) for i in (0, 20, 40)])
    engine.side.allocated("r", tables, 16)
    assert engine.step().loads["r"].block_ids == [2, 3, *range(20, 28), 43]
    engine.cache(0, 32)
    assert engine.hit() == 28
    engine.side.remove("r")
    manager.wait_metric("orbitkv_query_reserved_bytes", 0)


def test_a_hit_is_what_every_host_has(hybrid):
    engine, managers = hybrid(2)
    engine.cache(0, 32, 8, 16, 24)
    assert engine.hit() == 0
    engine.cache(1, 24, 8, 20)
    assert engine.hit() == 8
    engine.side.remove("r")
    assert engine.side.needs_steps
    engine.step()
    assert not engine.side.needs_steps
    for manager in managers:
        manager.wait_metric("orbitkv_query_reserved_bytes", 0)


def test_only_reachable_blocks_are_saved_and_announced_blocks_are_awaited(hybrid):
    engine, _ = hybrid(1)
    engine.side.add(engine.request)
    engine.request.shared_prefix_boundary = 12
    plans = [engine.step(14, [(2, 42, 12)]), engine.step(19, [(2, 46, 30), (2, 47, 32)])]
    saved = [i for plan in plans for save in plan.saves.values() for i in save.block_ids]
    assert sorted(saved) == [1, 2, 6, 7, *range(20, 36), 42, 47]

    # vLLM should wait for the saves only when their end frees many blocks.
    for block in engine.pool[20:36]:
        assert not engine.side.saves.will_free_blocks()
        block.ref_cnt -= 1
    assert engine.side.saves.will_free_blocks()
    engine.report([number for plan in plans for number in plan.saves])
    assert [block.block_id for block in engine.pool if block.ref_cnt != 1] == list(range(20, 36))

    announcement = engine.side.announce("r")
    assert announcement.tokens == 32
    engine.side.add(engine.request, announcement)
    engine.cache(0, 32, 12)
    assert not any(engine.poll() for _ in range(2000))
    engine.cache(0, 32, 32)
    assert wait_for(engine.poll, "the handoff") == [32]

    engine.request.num_computed_tokens = 0
    engine.report(list(engine.step(33, [(2, 47, 32)]).saves), stored_nothing=True)
    assert engine.side.announce("r") is None


@pytest.mark.parametrize("succeeded", [True, False])
def test_with_several_ranks_a_save_waits_until_all_have_computed_its_step(hybrid, succeeded):
    engine, _ = hybrid(2)
    engine.side.add(engine.request)
    first = engine.step(33, [(2, 47, 32)])
    (number,) = first.pending_saves
    engine.report([], verdicts=[(number, True)])
    assert first.saves == engine.step().saves == {}
    engine.report([], verdicts=[(number, succeeded)])
    assert list(engine.step().saves) == ([number] if succeeded else [])
    assert engine.side.needs_steps == succeeded


def test_what_was_loaded_is_not_saved(hybrid):
    engine, _ = hybrid(1)
    engine.cache(0, 16, 16)
    assert engine.hit() == 16
    for block in engine.pool[0:2] + engine.pool[40:43]:
        block.block_id, block.is_null = 0, True
    engine.pool[43].block_hash = None
    tables = [[block.block_id for block in engine.pool[i : i + 20]] for i in (0, 20, 40)]
    engine.side.allocated("r", SimpleNamespace(get_block_ids=lambda: tables), 16)
    engine.request.num_computed_tokens = 16
    (save,) = engine.step(17, [(2, 43, 16), (2, 47, 32)]).saves.values()
    assert sorted(save.block_ids) == [6, 7, *range(28, 36), 47]


@pytest.mark.parametrize("tokens", [1, 16, 17])
def test_a_request_that_another_connector_began_saves_nothing(hybrid, tokens):
    engine, _ = hybrid(1)
    assert engine.hit() == 0
    tables = [list(range(i, i + 20)) for i in (0, 20, 40)]
    engine.side.allocated("r", SimpleNamespace(get_block_ids=lambda: tables), 0)
    engine.pool[0].block_id = 60  # Block 0 stands for none.
    engine.request.num_computed_tokens = tokens
    assert engine.step(33 - tokens, [(2, 47, 32)]).saves == {}


def test_a_state_that_a_step_with_drafts_computes_is_not_saved(hybrid):
    engine, _ = hybrid(1)
    engine.side.add(engine.request)
    engine.step(31)
    engine.drafts = {"r": [5, 6]}
    (save,) = engine.step(3, [(2, 46, 28), (2, 47, 32)]).saves.values()
    assert [i for i in save.block_ids if i >= 40] == [46]


def test_a_small_budget_does_not_shorten_the_hit(hybrid):
    """A hit of 16 tokens leases 11 blocks of 8 bytes, and one of 24 would lease 15."""
    engine, _ = hybrid(1, "--query-budget=112")
    engine.cache(0, 32, 8, 16, 24, 32)
    assert engine.hit() == 32


def test_saves_name_the_block_before_only_for_full_attention(hybrid):
    engine, _ = hybrid(1)
    engine.side.add(engine.request)
    engine.step(14)
    (save,) = engine.step(19, [(2, 47, 32)]).saves.values()
    parents = {group: chain.parents for group, chain, _ in save.parts()}
    assert parents == {0: [b"", b""], 1: engine.request.block_hashes[6:15], 2: [b""]}


@pytest.mark.parametrize("hosts", [1, 2])
def test_at_the_query_timeout_the_hit_is_what_has_arrived(kv, parts, tmp_path, faults, hosts):
    managers = [kv.manager(*ssd(tmp_path / str(i)), env=faults.env) for i in range(hosts)]
    engine = Hybrid(parts, managers)
    kv.callback(engine.side.close)
    for host, manager in enumerate(managers):
        engine.cache(host, 32, 32)
        empty_pool(manager)
        engine.cache(host, 20, 16)
    faults.on("stall_read")
    engine.side._managers.timeout_s = 1
    assert (engine.hit(), engine.failures) == (16, [True])


def test_time_in_the_queue_is_no_timeout(hybrid, monkeypatch):
    engine, (manager,) = hybrid(1)
    engine.cache(0, 32, 32)
    engine.side.add(engine.request)
    manager.pause()
    assert engine.poll() is None
    manager.resume()
    wait_for(lambda: manager.metric("orbitkv_query_reserved_bytes"), "the first lease")
    clock = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: clock() + 3600)
    manager.pause()
    assert engine.poll() is None
    manager.resume()
    assert wait_for(engine.poll, "the second lease") == [32]


def test_a_dead_manager_is_a_failure_and_ends_the_wait_for_a_handoff(hybrid):
    engine, (manager,) = hybrid(1)
    engine.side.add(engine.request)
    engine.step(33, [(2, 47, 32)])
    engine.side.add(engine.request, engine.side.announce("r"))
    manager.kill()
    assert wait_for(engine.poll, "the miss", timeout_s=30) == [0]
    assert engine.failures == [True]


@pytest.mark.parametrize("hosts", [1, 2])
def test_hints_retain_and_release_every_group_on_every_host(hybrid, hosts):
    engine, managers = hybrid(hosts, "--pool-size=1mb")

    def request_with(*actions):
        engine.request.kv_hints = envelope(*actions)
        tokens = engine.hit()
        engine.request.kv_hints = None
        engine.side.remove("r")
        wait_for(lambda: engine.step() and not engine.side.needs_steps, "the hints")
        for manager in managers:
            blocks = manager.connect().namespace("scan", 65536)
            for turn in range(160):
                keys, data = hashes(1, (actions, turn)), bytearray(65536)
                assert blocks.save(keys, data) == blocks.restore(keys, data) == 1
        return tokens

    for host in range(hosts):
        engine.cache(host, 32, 8, 32)
    assert request_with(("cpu.retain", {"lease_id": "chat"})) == 32
    for manager in managers:  # 16 blocks of full attention, 2 of the window, and a state
        assert manager.metric("orbitkv_pool_retained_bytes") == 19 * 256
    assert request_with(("cpu.release", {"lease_id": "chat"})) == 32
    assert engine.hit() == 0


def finish_turn(engine, tokens, *actions):
    """Returns the hit of a prompt of so many tokens and one more."""
    vars(engine.request).update(num_tokens=tokens + 1, num_prompt_tokens=tokens + 1)
    engine.request.kv_hints = envelope(*actions)
    hit = engine.hit()
    engine.side.remove("r")
    wait_for(lambda: engine.step() and not engine.side.needs_steps, "the reports")
    return hit


@pytest.mark.parametrize("hosts", [1, 2])
def test_a_retained_turn_replaces_the_windows_and_states_of_the_last(hybrid, hosts):
    engine, managers = hybrid(hosts)
    for tokens in 20, 24, 32:
        for host in range(hosts):
            engine.cache(host, tokens, tokens)
        assert finish_turn(engine, tokens, ("cpu.retain", {"lease_id": "chat"})) == tokens
    for manager in managers:
        assert manager.metric("orbitkv_pool_retained_bytes") == 19 * 256


def test_the_state_after_a_system_prompt_is_never_superseded(hybrid):
    engine, _ = hybrid(1)
    engine.cache(0, 32, 8, 16, 32)
    engine.request.shared_prefix_boundary = 8
    finish_turn(engine, 32)
    host = engine.hosts[0]
    keys = [
        orbitkv.Keys(host.namespaces[group], engine.rules.keys(engine.request, group, blocks, b""))
        for group, blocks in ((2, range(8)), (1, range(16)))
    ]
    assert host.cache.start_resume_point(keys, [1, 0]).wait() == 1  # Only the state at 16.


def test_a_fetch_hint_reads_the_prefix_before_the_request_is_scheduled(hybrid, disk):
    engine, (manager,) = hybrid(1, *ssd(disk))
    engine.cache(0, 32, 32)
    empty_pool(manager)
    engine.request.kv_hints = envelope(("kv.fetch", {}))
    engine.side.add(engine.request)
    manager.wait_metric("orbitkv_prefetched_blocks_total", 19)


@pytest.mark.parametrize("outcome", ["saved", "failed", "saved without a promise"])
def test_a_decoder_waits_as_long_as_the_prefill_engine_saves(kv, parts, outcome):
    unpromised = "promise" in outcome
    a, b = join(kv, kv.etcd(), "ab", ["a" if unpromised else "absent"], *PATIENT)
    prefill, decode = Hybrid(parts, [a]), Hybrid(parts, [b])
    for engine in prefill, decode:
        kv.callback(engine.side.close)
    prefill.request.kv_transfer_params = {"do_remote_decode": True}
    prefill.side.add(prefill.request)
    saves = list(prefill.step(33, [(2, 47, 32)]).saves)
    params = prefill.side.announce("r").to_params()
    prefill.side.remove("r")
    a.wait_metric("orbitkv_handoffs", 1)
    if unpromised:
        del params["orbitkv"]["promise"]
    decode.side.add(decode.request, parts.announcement_in(params))
    assert not any(decode.poll() for _ in range(2000))

    tokens = 0 if outcome == "failed" else 32
    if tokens:
        prefill.cache(0, 32, 32)
    prefill.report(saves)
    assert wait_for(decode.poll, "the search", timeout_s=30) == [tokens]
    tables = [list(range(i, i + 20)) for i in (0, 20, 40)]
    decode.side.allocated("r", SimpleNamespace(get_block_ids=lambda: tables), tokens)
    decode.side.update(SimpleNamespace(finished_recving={"r"}, kv_connector_worker_meta=None))
    decode.side.allocated("r", None, 0)  # Until it runs, a hybrid model may load again.
    a.wait_metric("orbitkv_handoffs", int(unpromised))


@pytest.mark.parametrize("promise", ["chat", "127.0.0.1:1/" + 32 * "0", "a/", 7, None])
def test_a_malformed_promise_is_left_out_of_an_announcement(parts, promise):
    params = {"orbitkv": {"tokens": 4, "name": "n", "promise": promise}}
    assert parts.announcement_in(params) == (4, "n", "", 1)


def test_a_turn_reports_its_usable_hit_and_supersedes_what_it_resumed_from(hybrid):
    engine, (manager,) = hybrid(1, "--pool-size=1mb")
    cache = manager.connect()
    filler = cache.namespace("filler", 256)
    assert filler.save(hashes(4000), bytes(4000 * 256)) == 4000
    engine.cache(0, 16, 16)
    assert engine.hit() == 16
    engine.pool[43].block_hash = None
    tables = [list(range(i, i + 20)) for i in (0, 20, 40)]
    for block in engine.pool[0:2] + engine.pool[40:43]:
        block.block_id, block.is_null = 0, True
    engine.side.allocated("r", SimpleNamespace(get_block_ids=lambda: tables), 16)
    engine.request.num_computed_tokens = 16
    saves = list(engine.step(17, [(2, 47, 32)]).saves)
    engine.side.remove("r")
    engine.cache(0, 32, 32)
    engine.report(saves)
    wait_for(lambda: engine.step() and not engine.side.needs_steps, "the report")
    assert "USABLE HITS local 32 50.0 %" in " ".join(run(manager, "status").stdout.split())

    newer = orbitkv.Keys(filler, hashes(4096 // 32 + 1))  # These are spared in their place.
    assert cache.start_resume_point([newer, newer], [1, 0]).wait() == 4096 // 32
    count = 4096 - 4000 - 19  # Only the old window and state have to make room.
    assert filler.save(hashes(count, "new"), bytes(count * 256)) == count
    assert (filler.lookup(hashes(4000)), engine.hit()) == (4000, 32)


@pytest.mark.parametrize("hosts", [1, 2])
def test_a_request_that_waits_gets_a_state_that_is_saved_meanwhile(hybrid, hosts):
    engine, _ = hybrid(hosts)
    for host in range(hosts):
        engine.cache(host, 24, 8)
    assert engine.hit() == 8
    for host in range(hosts):
        engine.cache(host, 24, 24)
    wait_for(lambda: engine.poll() == [24], "the longer hit")


def test_a_block_that_a_window_has_left_is_not_saved(hybrid):
    engine, _ = hybrid(1)
    engine.side.add(engine.request)
    for block in engine.pool[:7]:
        block.block_id, block.is_null = 0, True
    (save,) = engine.step(33, [(2, 47, 32)]).saves.values()
    assert next(save.parts()) == (0, engine.request.block_hashes[15:], [7])
