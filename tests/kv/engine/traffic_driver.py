"""Serves many requests at once and counts what the engine does. Each case gets a forked engine."""

import tempfile
from unittest import mock

from driver import serve
from engines import connector_config, tokens
from kvharness import Deployment
from random_driver import Seeds, in_child
from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm_driver import Driver

PREFIX = tokens(1, 640)


class Engine(Driver):
    def __init__(self, manager, options):
        common = {"dtype": "float32", "enforce_eager": True, "use_tqdm_on_load": False}
        super().__init__(
            {**common, **options, "kv_transfer_config": connector_config(manager.socket)}
        )
        self.manager = manager
        self.scheduler = self.engine.engine_core.engine_core.scheduler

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

    def loaded_bytes(self):
        return self.manager.metric("orbitkv_load_bytes_total")

    def answer_together(self):
        """Returns when every search has ended, so that all loads could start in one step."""
        side = self.scheduler.connector._scheduler
        match = side.match
        side.match = lambda *args: (match(*args), None)[1]
        while not all(request.hit for request in side._requests.values()):
            self.step()
        del side.match

    # The cases.

    def burst(self, aborts=False):
        """Eight prompts continue one prefix by more than a block. Returns the copies of it."""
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
        prompts = [PREFIX + tokens(10 + n, 65) for n in range(4)]
        self.leave_to_manager(prompts)
        for prompt in prompts:
            self.add(prompt, 2)
        self.answer_together()
        self.step()
        return {"at_once": len(self.loading()), "cached": [r["cached"] for r in self.finish()]}

    def failing_loads(self, failures):
        """So many loads report that they have copied nothing."""
        prompt, loads = [*PREFIX, 5], []
        self.add(prompt, 4)
        (right,) = self.finish()
        self.forget()
        worker = get_kv_transfer_group()._worker
        finish = worker._finish

        def finish_or_fail(kind, *args):
            blocks = finish(kind, *args)
            if kind != "load":
                return blocks
            loads.append(blocks)
            return blocks if len(loads) > failures else 0

        with mock.patch.object(worker, "_finish", finish_or_fail):
            self.add(prompt, 4)
            (result,) = self.finish()
        assert result["tokens"] == right["tokens"]
        return {"loads": len(loads), "cached": result["cached"]}

    def urgent_arrival(self):
        """Returns how many queued hits ran before it, and the most that waited with blocks."""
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


class Cases(Seeds):
    def run(self, case, options, **arguments):
        import vllm.v1.worker.gpu_worker  # noqa: F401 (so that no case imports it again)

        def play():
            with tempfile.TemporaryDirectory() as folder, Deployment(folder, logs=False) as kv:
                engine = Engine(kv.manager("--pool-size=256mb"), options)
                return getattr(engine, case)(**arguments)

        return in_child(play)


if __name__ == "__main__":
    serve(Cases)
