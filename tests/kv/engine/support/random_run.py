"""One seed of the random test: plays its events on a real engine and manager, and checks them.

After each round every request is run twice more, alone and on an empty cache: once with a salt of
its own, so that all of it is computed, and once from the manager's blocks. The logits must agree,
and the tokens that the request got during the round must be the best ones.
"""

import contextlib
import math
import threading
from unittest import mock

import kvssd
import race_cases
import torch
from random_engine import MarkingEngine
from random_plan import ADAPTERS, PICTURES
from sharing import SAVED
from vllm.lora.request import LoRARequest

from orbitkv import Keys, Namespace

# In standard deviations of the logits. Another division into steps moves them by about 0.00001.
TOLERANCE = 0.002


class WrongResult(Exception):
    pass


def is_deferred():
    """layer_loads.py starts some copies on another thread, which must not cause an event."""
    return threading.current_thread() is not threading.main_thread()


class Run:
    def __init__(self, plan, options, kv):
        self.plan, self._kv, self._folder = plan, kv, kv.directory
        self.manager = kv.manager()
        self.engine = MarkingEngine(plan, options, self.manager.socket)
        self._sent = []  # (name, request, result) of this round
        self._stall_steps = 0
        self._saved_before = 0  # by this manager, before this round
        self._patches = contextlib.ExitStack()  # of this round
        self._adapters = {None: None}
        self._adapter_versions = 0
        self._counts = {"saved_bytes": 0, "restored_tokens": 0, "deviation": 0}
        self._counts |= {"aborted_loads": 0, "dead_peers": 0, "restored_pictures": 0}
        self._counts["raced_hits"] = 0

    def play(self):
        """Returns what was saved and restored, and the largest deviation."""
        for name in ADAPTERS[1:] if self.plan.has_adapters else ():
            self._change_adapter(name, keeps_id=False)
        for each in self.plan.rounds:
            if each.adapter_change:
                self._change_adapter(*each.adapter_change)
            self._saved_before = self.manager.metric(SAVED)
            for steps, method, args in each.events:
                for _ in range(steps):
                    self._step()
                getattr(self, method)(*args)
            while self._stall_steps:
                self._step()
            self.engine.settle()
            self._patches.close()
            self._counts["saved_bytes"] += self.manager.metric(SAVED) - self._saved_before
            self._check_round()
        self.engine.forget()
        self.manager.wait_metric("orbitkv_query_reserved_bytes", 0)
        assert self._counts["saved_bytes"] > 0, "the run saved nothing"
        assert self._counts["restored_tokens"] > 0, "the run restored nothing"
        preemptions = self.engine.metric("num_preemptions")
        failed_loads = self.engine.metric("orbitkv_failures", operation="load")
        self._counts["step_loads"] = self.engine.scheduler.connector._scheduler._step_loads._count
        self._counts["overlaps"] = self.engine.metric(
            "orbitkv_operation_seconds", operation="overlap"
        )
        return {**self._counts, "preemptions": preemptions, "failed_loads": failed_loads}

    def _step(self):
        if not self._stall_steps:
            self.engine.compute_once()
            self.manager.get("/health")  # On a busy machine, this lets it catch up.
            return
        if self.engine.is_busy():
            self.engine.step()
        if self._stall_steps > 1:
            self._stall_steps -= 1
        else:
            self._end_stall()

    # The events. `chance` is a random number from 0 to 1.

    def add(self, request):
        name, lora = f"request-{self.engine.count}", self._adapters[request.adapter]
        self.engine.count += 1
        result = self.engine.submit(
            name, request.prompt, request.max_tokens, lora, request.priority, angles=request.angles
        )
        self._sent.append((name, request, result))

    def abort(self, chance):
        live = [name for name, r, result in self._sent if len(result["tokens"]) < r.max_tokens]
        if live:
            self.engine.engine.abort_request([live[int(chance * len(live))]])

    def abort_loader(self, chance):
        self.engine.settle(until=self.engine.loading)
        if loading := self.engine.loading():
            self.engine.engine.abort_request([loading[int(chance * len(loading))]])
            self._counts["aborted_loads"] += 1

    def forget(self):
        self.engine.forget()

    def join_cluster(self):
        """The manager returns with a peer, and a budget so small that loads must read from it."""
        self.engine.forget()
        assert self.manager.stop() == 0
        etcd, socket = self._kv.etcd(), self.manager.socket
        flags = [f"--bootstrap-socket={socket}", "--query-budget=128kb"]
        self.manager = self._kv.member(etcd, "own", ["own"], *flags)
        self.manager.socket, self._saved_before = socket, 0
        self._peer, self._saved_keys = self._kv.member(etcd, "peer", ["own"]), []
        save = Namespace.start_save

        def record_and_save(namespace, keys, *args, **options):
            self._saved_keys += keys
            return save(namespace, keys, *args, **options)

        self._patches.enter_context(mock.patch.object(Namespace, "start_save", record_and_save))

    def move_to_dying_peer(self):
        """Only the peer has the blocks that were saved in the cluster. It dies in the next load."""
        self.manager.sync()
        cache, keys = self._peer.connect(), list(dict.fromkeys(self._saved_keys))
        for geometry in self.engine.scheduler.connector._scheduler._managers.geometries:
            blocks = cache.namespace(geometry.identity, geometry.slot_bytes)
            with cache.start_prefetch([Keys(blocks, keys)]) as prefetch:
                prefetch.wait()
        self._peer.sync()
        assert self.manager.post("/cache/memory/cleanup")[0] == 200
        self.manager.sync()
        start_load = Namespace.start_restore

        def start_and_kill(*args, **kwargs):
            if is_deferred():
                return start_load(*args, **kwargs)
            self._patches.close()
            self._peer.pause()
            try:
                return start_load(*args, **kwargs)
            finally:
                self._peer.kill()
                self._counts["dead_peers"] += 1

        self._patches.enter_context(mock.patch.object(Namespace, "start_restore", start_and_kill))

    def add_slow_disk(self):
        """The manager returns with an SSD that reads a long prompt in about 0.2 s."""
        self.engine.forget()
        assert self.manager.stop() == 0
        side, socket = self.engine.scheduler.connector._scheduler, self.manager.socket
        bytes_per_s = 5 * side._managers.bytes_of(side._rules, range(256))
        self.manager = kvssd.slow_manager(self._kv, bytes_per_s, f"--bootstrap-socket={socket}")
        self.manager.socket, self._saved_before = socket, 0

    def move_to_disk(self, speed):
        """The engine takes its prefill for so many times as fast as that disk."""
        self.engine.forget()
        kvssd.empty_pool(self.manager)
        side, read_s = self.engine.scheduler.connector._scheduler, 0.2 / 256
        for patch in race_cases.steer(side, read_s, read_s / speed):
            self._patches.enter_context(patch)
        count_load = side._races._control.count_load if side._races else None

        def count_join(*args):
            self._counts["raced_hits"] += 1
            count_load(*args)

        if count_load:
            self._patches.enter_context(
                mock.patch.object(side._races._control, "count_load", count_join)
            )

    def stall(self, chance):
        """The manager stops for some steps, so transfers end late."""
        if not self._stall_steps:
            self.manager.pause()
        self._stall_steps = 1 + int(chance * 8)

    def restart(self, chance):
        """The transfers of the last steps before the kill are still under way."""
        self.stall(1)
        for _ in range(int(chance * 4)):
            self._step()
        self._stall_steps = 0
        self.manager.kill()
        self.engine.compute_once()
        self.manager.start()
        self._saved_before = 0

    def restart_in_next_load(self):
        start_load = Namespace.start_restore

        def start_and_restart(*args, **kwargs):
            if is_deferred():
                return start_load(*args, **kwargs)
            self._patches.close()
            if not self._stall_steps:
                self.manager.pause()
            try:
                return start_load(*args, **kwargs)
            finally:
                self._stall_steps = self._saved_before = 0
                self.manager.kill()
                self.manager.start()

        patch = mock.patch.object(Namespace, "start_restore", start_and_restart)
        self._patches.enter_context(patch)

    def reset(self, chance):
        self.engine.reset()

    def reset_connector(self, chance):
        self._end_stall()  # A reset may wait for the manager, and only a step would wake it.
        self.engine.reset(connector=True)

    def reset_running(self, chance):
        """vLLM preempts all requests. It then raises if a transfer still holds a block."""
        try:
            self.engine.llm.reset_prefix_cache(reset_running_requests=True)
        except RuntimeError as error:
            if "Failed to reset KV cache" not in str(error):
                raise

    def _end_stall(self):
        self._stall_steps = 0
        self.manager.resume()

    def _change_adapter(self, name, keeps_id):
        """New weights under the same name and path. vLLM's own cache must be emptied for that."""
        self.engine.forget()
        self._adapter_versions += 1
        folder = str(self._folder / f"adapter-{name}")
        self.engine.write_adapter(folder, self._adapter_versions)
        number = self._adapters[name].lora_int_id if keeps_id else self._adapter_versions
        self.engine.engine.add_lora(LoRARequest(name, number, folder, load_inplace=keeps_id))
        self._adapters[name] = LoRARequest(name, number, folder)

    # The checks.

    def _check_round(self):
        sent, self._sent = self._sent, []
        step = self.engine.scheduler.block_size
        for name, request, result in sent:
            lora, prompt = self._adapters[request.adapter], request.prompt
            # A hit never includes the last token, so one more makes every block reachable.
            history = [*prompt, *result["tokens"], 3]
            first, right = self.engine.logits(history, lora, request.angles, salt=name)
            assert first == 0, "a request with a new salt had a hit"
            lengths = [len(history)]
            if (len(prompt) - 1) // step < (len(history) - 1) // step:
                lengths.append(len(prompt))  # A window or a state is saved for the prompt's end.
            for length in lengths:
                hit, logits = self.engine.logits(history[:length], lora, request.angles)
                self._counts["restored_tokens"] += hit
                if request.angles and hit > PICTURES[0].start:
                    self._counts["restored_pictures"] += 1
                errors = (logits - right[hit:length]).abs()
                self._compare(errors, right, f"{name} restored {hit} tokens from wrong blocks")
            if result["tokens"]:
                rows = right[len(prompt) - 1 : -2]
                chosen = rows.gather(1, torch.tensor(result["tokens"])[:, None])[:, 0]
                self._compare(rows.amax(1) - chosen, right, f"{name} got a wrong token")

    def _compare(self, errors, right, what):
        deviation = float(errors.max() / right.std())
        if math.isnan(deviation) or deviation > TOLERANCE:
            raise WrongResult(f"{what}: the logits are off by {deviation:.3g} standard deviations")
        self._counts["deviation"] = max(self._counts["deviation"], deviation)
