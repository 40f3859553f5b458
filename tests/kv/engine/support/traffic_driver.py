"""Serves bursts and conversations, and counts what vLLM does. Each case gets a forked engine."""

import contextlib
import gc
import itertools
import math
import os
import pkgutil
import random
import runpy
import sys
import tempfile
import time
from unittest import mock

import kinds
import kvssd
import torch
from driver import serve
from engines import SUPPORT, connector_config, tokens
from kvharness import Deployment
from random_driver import Seeds, import_as_child, in_child
from safetensors.torch import load_file, save_file
from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm_driver import Driver
from vllm_training import harmless

from orbitkv._client.errors import Error
from orbitkv._identity.engine_code import files_of

PREFIX = tokens(1, 640)
SYSTEM = PREFIX[:520]


def also_load(folder):
    """Qwen3 then takes weights from there too, as Ultravox does."""
    from vllm.model_executor.model_loader import DefaultModelLoader

    get_all = DefaultModelLoader.get_all_weights

    def get_with_second(loader, config, model):
        model.secondary_weights = [DefaultModelLoader.Source(folder, None)]
        return get_all(loader, config, model)

    DefaultModelLoader.get_all_weights = get_with_second


def configure_pruning():
    """vLLM does not load the tiny models with that option, so it is set once they are loaded."""
    from vllm.v1.engine.core import EngineCore

    initialize = EngineCore._initialize_kv_caches

    def initialize_with_pruning(core, *args, **kwargs):
        core.vllm_config.model_config.multimodal_config.video_pruning_rate = 0.5
        return initialize(core, *args, **kwargs)

    EngineCore._initialize_kv_caches = initialize_with_pruning


class Engine(Driver):
    def __init__(self, manager, options, transfer=None):
        common = {"dtype": "float32", "enforce_eager": True, "use_tqdm_on_load": False}
        extra = options.pop("extra", {})
        if "watch_names" in options:
            from name_watch import NameWatch

            self.names = NameWatch(**options.pop("watch_names")).report
        sys.path += options.pop("python_path", [])
        if folder := options.pop("second_repository", None):
            also_load(folder)
        if function := options.pop("before_start", None):
            pkgutil.resolve_name(function)()
        if options.pop("pruning", False):
            configure_pruning()
        if options.get("async_scheduling") is False:
            os.environ["CPU_ASYNC_SCHEDULING"] = ""
        transfer = transfer or connector_config(manager.socket, **extra)
        if role := options.pop("outer_role", None):
            transfer = {
                "kv_connector": "MultiConnector",
                "kv_connector_extra_config": {"connectors": [transfer]},
                "kv_role": role,
            }
        super().__init__({**common, **options, "kv_transfer_config": transfer})
        self.has_logits = "additional_config" not in options  # tensor_ranks.py compares bytes.
        self.manager = manager
        self.scheduler = self.engine.engine_core.engine_core.scheduler

    @property
    def side(self):
        connector = self.scheduler.connector
        return getattr(connector, "sub_connectors", [connector])[-1]._scheduler

    def leave_to_manager(self, prompts):
        self.serve([[prompt, 1] for prompt in prompts])
        self.forget()

    def forget(self):
        self.drain()
        while self.engine.engine_core.engine_core.batch_queue:
            self.step()
        assert self.reset()
        self.zero_kv_cache()

    def loading(self):
        requests = self.scheduler.requests.values()
        return [r for r in requests if r.status.name == "WAITING_FOR_REMOTE_KVS"]

    def load_asynchronously(self):
        """As a dense model does with hits that are too long for their step."""
        self.side._costs._paused_until_s = math.inf

    def loaded_bytes(self):
        return self.manager.metric("orbitkv_load_bytes_total")

    def answer_together(self):
        """Returns when every search has ended, so that all loads could start in one step."""
        side = self.side
        match = side.match
        side.match = lambda *args: (match(*args), None)[1]
        while not all(request.hit for request in side._requests.values()):
            self.step()
        del side.match

    # The cases.

    def play(self, calls):
        return {"results": [getattr(self, method)(**arguments) for method, arguments in calls]}

    def apply(self, function, **arguments):
        """Runs a case from another file, named as "module:function"."""
        return pkgutil.resolve_name(function)(self, **arguments)

    def reply(self, **request):
        """Returns the hit and the tokens. Afterwards only the manager has the blocks."""
        result = self.ask(max_tokens=6, **request)
        self.forget()
        return [result["cached"], result["tokens"]]

    def retrain(self):
        """Changes all weights, the encoder's too, and names them."""
        with torch.inference_mode():
            self.llm.apply_model(lambda model: [each.mul_(1.2) for each in model.parameters()])
        self.forget()
        self.name("retrained")

    def forget_images(self):
        self.engine.reset_encoder_cache()

    def fetched_bytes(self):
        return self.manager.metric("orbitkv_remote_fetch_bytes_total")

    def burst(self, aborts=False):
        """Eight prompts continue one prefix by more than a block. Returns the copies of it."""
        self.load_asynchronously()
        prompts = [PREFIX + tokens(10 + n, 40) for n in range(8)]
        for prompt in prompts:
            self.add(prompt, 4, salt="computed")
        right = [result["tokens"] for result in self.finish()]
        before = self.loaded_bytes()  # Those may have loaded each other's blocks.
        for _ in range(2):  # The second time loads it.
            self.leave_to_manager([[*PREFIX, 5]])
        one_copy = self.loaded_bytes() - before

        names = [self.add(prompt, 4) for prompt in prompts]
        self.answer_together()
        self.step()
        loading = len(self.loading())
        if aborts:
            self.abort(names[0])
            del right[0]
        results = self.finish()
        self.forget()
        assert [result["tokens"] for result in results] == right
        assert {result["cached"] for result in results} == {len(PREFIX)}
        return {"at_once": loading, "copies": (self.loaded_bytes() - before) / one_copy - 1}

    def branches(self):
        """Four conversations with one system prompt have their states at their own ends."""
        self.load_asynchronously()
        prompts = [PREFIX + tokens(10 + n, 65) for n in range(4)]
        self.leave_to_manager(prompts)
        for prompt in prompts:
            self.add(prompt, 2)
        self.answer_together()
        self.step()
        return {"at_once": len(self.loading()), "cached": [r["cached"] for r in self.finish()]}

    @contextlib.contextmanager
    def failing(self, failures):
        """So many loads report that they have copied nothing. Yields a list of all loads."""
        own, loads = get_kv_transfer_group()._worker.loads, []
        end_stage = own._end_stage

        def end_or_fail(load, blocks, began_s):
            if load not in loads:
                loads.append(load)
            end_stage(load, blocks if loads.index(load) >= failures else 0, began_s)

        with mock.patch.object(own, "_end_stage", end_or_fail):
            yield loads

    def failing_loads(self, failures):
        prompt = [*PREFIX, 5]
        self.add(prompt, 4)
        (right,) = self.finish()
        self.forget()
        with self.failing(failures) as loads:
            self.add(prompt, 4)
            (result,) = self.finish()
        assert result["tokens"] == right["tokens"]
        return {"loads": len(loads), "cached": result["cached"]}

    def failing_loads_in_full_cache(self, requests, failures):
        """vLLM's cache has little more room than the first loads take."""
        self.load_asynchronously()
        prompts = [tokens(10 + n, 641) for n in range(requests)]
        right = [self.ask(prompt, 4)["tokens"] for prompt in prompts]
        self.forget()
        pool = self.scheduler.kv_cache_manager.block_pool
        with self.failing(failures) as loads:
            for prompt in prompts:
                self.add(prompt, 4)
            self.answer_together()
            self.step()
            assert len(self.loading()) == requests
            pool.get_new_blocks(pool.get_num_free_blocks() - 12)
            deadline_s = time.monotonic() + 60
            while self.engine.has_unfinished_requests():
                assert time.monotonic() < deadline_s, "the engine is stuck"
                self.step()
        results = self.finish()
        assert [result["tokens"] for result in results] == right
        return {"loads": len(loads), "cached": [result["cached"] for result in results]}

    def urgent_arrival(self):
        """Returns how many queued hits ran before it, and the most that waited with blocks."""
        self.load_asynchronously()
        prompts = [tokens(seed, 130) for seed in range(24)]
        self.leave_to_manager(prompts)
        for n, prompt in enumerate(prompts):
            self.add(prompt, 16 + 3 * (n % 4), priority=5)
        while len(self.scheduler.running) < 4:
            self.step()
        waiting = len(self.loading())
        urgent = self.results[self.add(tokens(99, 100), 1, priority=0)]
        while "tokens" not in urgent:
            self.step()
        started = [r for r in self.results.values() if "tokens" in r and r is not urgent]
        cached = {result["cached"] for result in self.finish() if result is not urgent}
        return {"waiting": waiting, "started": len(started), "cached": sorted(cached)}

    def long_queue(self):
        """Returns the most prompts that vLLM has looked up in one step, and the first hits."""
        prompts = [tokens(n, 70) for n in range(400)]
        self.leave_to_manager(prompts[:24])
        results, lookups = [self.results[self.add(prompt, 3)] for prompt in prompts], []
        while not all("tokens" in result for result in results[:24]):
            with mock.patch.object(self.side, "match", wraps=self.side.match) as match:
                self.step()
            lookups.append(match.call_count)
        return {"lookups": max(lookups), "cached": sorted({r["cached"] for r in results[:24]})}

    def ask(self, prompt, max_tokens=1, **options):
        self.add(prompt, max_tokens, **options)
        (result,) = self.finish()
        self.drain()
        return result

    def ask_for_logits(self, prompt, **options):
        """Returns the hit in the connector, and the logits of the prompt's last token."""
        model, rows = self.llm.collective_rpc(lambda worker: worker.get_model())[0], {}

        def keep(model, args, kwargs, output):
            positions = torch.atleast_2d(kwargs["positions"])[0].tolist()
            states = output[0] if isinstance(output, tuple) else output
            rows.update(zip(positions, states.clone(), strict=True))

        self.forget()
        with model.register_forward_hook(harmless(keep), with_kwargs=True):
            cached = self.ask(prompt, **options)["cached"]
        if not self.has_logits:
            return cached, None
        with torch.inference_mode():
            return cached, model.compute_logits(rows[len(prompt) - 1][None])

    def first_turns(self):
        """Another user has sent the system prompt. Each reply crosses a multiple of 128 tokens."""
        self.ask(SYSTEM + tokens("other", 116))
        first = SYSTEM + tokens("first", 115)
        second = first + self.ask(first, 9)["tokens"] + tokens("second", 120)
        reply = self.ask(second, 9, handoff={"do_remote_decode": True})
        third = second + reply["tokens"] + tokens("third", 120)
        reply.get("handoff", {}).pop("remote_prefill_cached_tokens", None)  # `cached` shows loads.
        self.forget()
        return {"second": second, "third": third, "handoff": reply.get("handoff")}

    def later_turns(self, second, third, handoff, checks=True, swapped_ranks=False):
        """The hits of the second turn, of the third twice, and of a new user."""
        for geometry in self.side._managers.geometries if swapped_ranks else ():
            slots = geometry.first_slots
            slots[0, 0], slots[0, 1] = slots[0, 1], slots[0, 0]
        hits, computed = [], {}
        for prompt in (second, third, third, SYSTEM + tokens("new", 130)):
            cached, logits = self.ask_for_logits(prompt, handoff=None if hits else handoff)
            hits.append(cached)
            if checks and self.has_logits:
                salt = str(len(prompt))
                if salt not in computed:
                    computed[salt] = self.ask_for_logits(prompt, salt=salt)[1]
                torch.testing.assert_close(logits, computed[salt], atol=2e-3, rtol=0)
        return {"hits": hits}

    def all_turns(self):
        return self.later_turns(**self.first_turns(), checks=False)

    def document(self, shared, foreign=False):
        """It follows so many tokens of an earlier prompt. Returns its hit afterwards.

        With `foreign`, the connector does not know who wrote the last block of those.
        """
        prompt = PREFIX[:shared] + tokens("document", 900 - shared)
        self.ask(PREFIX)
        if foreign:
            pool = self.scheduler.kv_cache_manager.block_pool
            (last,) = (block for block in pool.blocks if block.block_hash_num_tokens == shared)
            del self.side._planner._origins._by_block_id[last.block_id]
        self.ask(prompt)
        self.forget()
        return {"cached": self.ask(prompt)["cached"]}

    def partial_blocks(self):
        """Prompts end or branch before and after the ends of earlier ones."""
        cache, reports, hits = self.side._managers.local.cache, [], []
        start_report = cache.start_resume_point

        def report(parts, needed):
            operation = start_report(parts, needed)
            if len(parts[-1].hashes) == 1 and len(parts[0].hashes) == 2 and needed[0] == 1:
                reports.append(operation.wait(60))
            return operation

        cache.start_resume_point = report
        branch = PREFIX[:543] + tokens("branch", 20)
        for n, end in enumerate((50, 550, 550, 544, None, 600)):
            prompt = PREFIX[:end] if end else branch
            cached, logits = self.ask_for_logits(prompt)
            hits.append(cached)
            if self.has_logits:
                right = self.ask_for_logits(prompt, salt=str(n))[1]
                torch.testing.assert_close(logits, right, atol=2e-3, rtol=0)
        hits.append(self.ask_for_logits(PREFIX[:600])[0])
        self.ask(PREFIX)  # It finds that loaded state in vLLM's cache, and must still save.
        hits.append(self.ask_for_logits(PREFIX)[0])
        groups = len(self.side._rules.groups)
        return {"hits": hits, "superseded_in_each_group": sum(reports) / groups}

    def forks(self, rest):
        """Four prompts continue an earlier one by so many tokens."""
        self.leave_to_manager([PREFIX[:600]])
        for n in range(4):
            self.add(PREFIX[:600] + tokens(10 + n, rest), 2)
        self.answer_together()
        self.step()
        return {"at_once": len(self.loading()), "cached": [r["cached"] for r in self.finish()]}

    def partial_loads(self):
        """The loads of requests that come one by one, after prompts with partial blocks."""
        self.leave_to_manager([PREFIX[:550]])
        self.leave_to_manager([PREFIX[:600]])
        managers, seen = self.side._managers, {}
        ask = managers.ask_urgently

        def load(prompt, **options):
            self.add(prompt, 1, **options)
            (request,) = self.side._requests.values()
            self.finish()
            self.drain()
            return [request.load.start, request.load.stop]

        def fail_to_find(question):
            if not question.lease:
                raise Error("the manager is busy")
            return ask(question)

        seen["questions"] = [load(PREFIX[:600] + tokens(10 + n, 30)) for n in range(3)]
        seen["handoff"] = load(PREFIX[:600] + tokens(20, 30), handoff={"do_remote_decode": True})
        seen["retention"] = load(PREFIX[:600] + tokens(21, 30), hint="cpu.retain")
        with mock.patch.object(managers, "ask_urgently", wraps=ask) as asked:
            load(PREFIX[:600] + tokens(21, 30))
        seen["queries_after_own_hit"] = asked.call_count
        self.forget()
        with mock.patch.object(managers, "ask_urgently", fail_to_find):
            seen["failed_query"] = load(PREFIX[:600])

        def lose_states(save, prompt, offers):
            prompt.offered.partial_state_tokens = 576

        self.forget()
        with mock.patch.object(self.side.saves, "_add_partial_states", lose_states):
            self.leave_to_manager([PREFIX[:580]])
        seen["lost_state"] = load(PREFIX[:580])
        return seen

    def lost_partial_blocks(self):
        """One prompt loads 48 tokens, and the next inherits them once evicted. Returns its hits."""
        hits = []
        for loader, heir in (50, 90), (70, 300), (300, 400):
            text = tokens(loader, heir)
            self.leave_to_manager([text[:50]])
            assert self.ask(text[:loader])["cached"] == 48
            assert self.manager.post("/cache/memory/cleanup")[0] == 200
            self.leave_to_manager([text])
            hits.append(self.ask(text)["cached"])

        self.leave_to_manager([PREFIX[:50]])
        self.ask(PREFIX[:50])
        assert self.manager.post("/cache/memory/cleanup")[0] == 200
        lost = self.side._lost_prefixes
        with mock.patch("orbitkv.vllm._scheduler.lost_prefixes._PAUSE_S", 0):
            self.ask(PREFIX[:50])
        while lost._probe:
            lost.poll()
        return {"in_manager": hits, "in_vllm": self.ask(PREFIX[:50])["cached"]}

    def crowd(self, continues=False):
        """Prompts that branch anywhere run together, and some allocations fail.

        With `continues`, most of them contain a whole earlier prompt.
        """
        rng, manager = random.Random(1), self.scheduler.kv_cache_manager
        allocate, prompts, preempted = manager.allocate_slots, [tokens(0, 800)], []

        def allocate_or_preempt(request, *args, **kwargs):
            if request in self.scheduler.running[1:] and rng.random() < 0.05:
                preempted.append(request)
                return None
            return allocate(request, *args, **kwargs)

        manager.allocate_slots = allocate_or_preempt
        for wave in range(8):
            for n in range(4):
                shared = rng.choice(prompts)[: 800 if continues and n else rng.randrange(100, 800)]
                prompts.append(shared + tokens(f"{wave} {n}", rng.choice([0, 1, 30, 200])))
                self.add(prompts[-1], rng.randrange(1, 20))
            self.finish()
            if wave % 2:
                self.forget()
        return {"preempted": bool(preempted), "loaded": self.loaded_bytes() > 0}


def in_engine(manager, options, case, transfer=None, **arguments):
    import vllm.v1.worker.gpu_worker  # noqa: F401 (so that no case imports it again)

    def play():
        before = set(sys.modules)
        result = getattr(Engine(manager, options, transfer), case)(**arguments)
        # Some of the tests' own modules patch the process that imports them.
        before.update(path.stem for path in SUPPORT.glob("*.py"))
        return {**result, "imported": [name for name in sys.modules if name not in before]}

    files_of("vllm")  # Otherwise each engine would read them.
    gc.freeze()
    result = import_as_child(in_child(play))
    del result["cpu_s"]
    return result


@contextlib.contextmanager
def managers(count, joined=False, disk_bytes_per_s=0):
    with tempfile.TemporaryDirectory() as folder, Deployment(folder, logs=False) as kv:
        if disk_bytes_per_s:
            yield [kvssd.slow_manager(kv, disk_bytes_per_s, "--pool-size=256mb")]
        elif joined:
            etcd, flags = kv.etcd(), ["--membership-ttl-secs=120", "--peer-stall-ms=30000"]
            yield [kv.member(etcd, str(n), ["0"], "--pool-size=64mb", *flags) for n in range(count)]
        else:
            yield [kv.manager("--pool-size=256mb") for _ in range(count)]


class Cases(Seeds):
    def run(self, case, options, disk_bytes_per_s=0, **arguments):
        with managers(1, disk_bytes_per_s=disk_bytes_per_s) as (manager,):
            result = in_engine(manager, options, case, **arguments)
            if result.pop("has_killed_manager", False) or "failure" in result:
                manager.kill()
            return result

    def in_turn(self, options, engines, through_peer):
        """Each engine has its `calls`, and may have an `adapter`, a `package` and more options."""
        results = []
        with managers(len(engines) if through_peer else 1, through_peer) as started:
            for manager, changes in zip(itertools.cycle(started), engines):
                own = options | changes
                adapter, package = own.pop("adapter", "connector"), own.pop("package", "orbitkv")
                transfer = kinds.config_of(adapter, manager, package, **own.pop("extra", {}))
                result = in_engine(manager, own, "play", transfer, calls=own.pop("calls"))
                if "failure" in result:
                    return result
                results.append(result["results"])
                if through_peer:
                    manager.sync()
        return {"results": results}

    def tier_checks(self, options):
        def check():
            sys.argv[1:] = [options["model"], manager.socket]
            runpy.run_module("tier_checks")
            return {}

        with managers(1) as (manager,):
            return in_child(check)

    def media_check(self, options, name):
        import media_checks

        return in_child(lambda: getattr(media_checks, name)() or {})

    def input_checks(self, options):
        import input_checks

        return in_child(lambda: input_checks.run(options["model"]) or {})

    def write_tuned(self, options, path, seed):
        """Other weights for the model, in the format that the path's suffix names."""
        torch.manual_seed(seed)
        weights = load_file(f"{options['model']}/model.safetensors")
        tuned = {name: each + 0.03 * torch.randn_like(each) for name, each in weights.items()}
        (torch.save if path.endswith(".pt") else save_file)(tuned, path)

    def restart(self, options, changes=None, hosts=1, **arguments):
        """A conversation goes on in a new engine, which has these changes to its options."""
        with managers(hosts) as started:
            if hosts > 1:
                options["additional_config"]["sockets"] = [each.socket for each in started]
            turns = in_engine(started[0], options, "first_turns")
            if "failure" in turns:
                return turns
            options |= changes or {}
            return in_engine(started[0], options, "later_turns", **turns, **arguments)


if __name__ == "__main__":
    serve(Cases)
