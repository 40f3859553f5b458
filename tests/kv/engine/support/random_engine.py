"""A vLLM engine in this process that marks its free blocks and shows its logits."""

import math
import random
import time
from unittest import mock

import cpu_kernels
import gpu_order
import kinds
import layer_loads
import random_models
import torch
from engines import connector_config
from random_plan import MAX_TOKENS, PICTURES
from vllm import SamplingParams, _cpu_ops
from vllm.platforms.cpu import CpuPlatform
from vllm.v1.engine import core
from vllm_driver import Driver, pictures
from vllm_training import harmless

from orbitkv.vllm._worker import loads

# As a float32, and as each byte of one, this is far larger than any real key, value or state.
MARKER = 66
SETTLE_DEADLINE_S = 180


def options_of(plan, models):
    """vLLM's options. The models are made in the folder `models` unless they are there."""
    model, own = kinds.KINDS[plan.kind]
    options = {**kinds.TINY, **plan.scheduler, "model": random_models.make(model, models)}
    options |= {"dtype": "float32", "max_model_len": MAX_TOKENS, "enforce_eager": True}
    options |= {"use_tqdm_on_load": False, "disable_log_stats": False}
    options |= {"max_num_batched_tokens": 512}
    if plan.kind == "images":  # The processor cache would answer for a reused identifier.
        options |= {**own, "mm_processor_cache_gb": 0}
    if plan.has_adapters:
        options |= {"enable_lora": True, "max_loras": 2, "max_lora_rank": 8}
    if draft := own.get("speculative_config"):
        folder = {"model": random_models.make(draft["model"], models)} if "model" in draft else {}
        options["speculative_config"] = {**draft, **folder, "num_speculative_tokens": 2}
    return options


class MarkingEngine(Driver):
    def __init__(self, plan, options, socket):
        if plan.asynchronous:
            cpu_kernels.schedule_asynchronously(CpuPlatform)
        for function in gpu_order.KERNELS if plan.share == "engines" else ():
            setattr(_cpu_ops, function.__name__, function)
        extra = {"orbitkv.share": plan.share, "orbitkv.layerwise_loads": plan.overlaps}
        if plan.overlaps:
            layer_loads.divide_layers()
        connector = connector_config(socket, **extra)
        with small_cache(plan.cache_requests):
            super().__init__({**options, "kv_transfer_config": connector})
        self.scheduler = self.engine.engine_core.engine_core.scheduler
        assert self.scheduler.scheduler_config.async_scheduling == plan.asynchronous
        self._choose_paths(random.Random(plan.seed))
        if plan.overlaps:
            self._disturb_layers(random.Random(plan.seed))
        (runner,) = self.llm.collective_rpc(lambda worker: worker.model_runner)
        self._model, self._caches = runner.get_model(), runner.kv_caches
        self._pool = self.scheduler.kv_cache_manager.block_pool
        self._marked = set()
        self._mark_reused_blocks()
        self._mark_free_blocks()
        self._add_shortages(random.Random(plan.seed), plan.shortage_rate)

    def _choose_paths(self, rng):
        """By chance instead of by the clock: which hits load in their step, or are recomputed."""
        side = self.scheduler.connector._scheduler
        layer_loads.copies_take(side, lambda: rng.choice([0.3, 0.3, 0.3, 2]))
        costs = side._costs
        costs.pause = lambda: None
        costs._recompute_s = lambda load: rng.choice([0.3, 0.3, 2, 2]) * costs._budget_s

    def _disturb_layers(self, rng):
        """Requests run at any point of their loads, whose layers may be slow, late or lost."""
        side = self.scheduler.connector._scheduler
        layer_loads.copies_take(side, lambda: rng.choice([0.3, 2, 2]))
        side._costs.first_prefill_s = lambda tokens: 0
        loads.Load.fits_under_its_pass = lambda load, now_s: rng.random() < 0.5

        def delay_or_fail(slots):
            late_s = 0.05 + side._costs.patience_s
            time.sleep(rng.choices([0, 0.03, late_s], [10, 10, 1])[0])
            return rng.random() > 0.05

        layer_loads.defer_stages(delay_or_fail, lambda: rng.random() < 0.7)

    def submit(self, name, prompt, max_tokens, lora, priority=0, salt=None, angles=()):
        """The runs with a salt are the reference, so their pictures have no identifier."""
        for place in reversed(PICTURES[: len(angles)]):
            prompt = [*prompt[: place.start], kinds.IMAGE, *prompt[place.stop :]]
        self.results[name] = {"start_s": 0, "tokens": []}
        inputs = {"prompt_token_ids": prompt, **({"cache_salt": salt} if salt else {})}
        if angles:
            inputs |= pictures(angles, uuid=None if salt else "photo")
        params = SamplingParams(temperature=0, max_tokens=max_tokens, ignore_eos=True)
        self.engine.add_request(name, inputs, params, lora_request=lora, priority=priority)
        return self.results[name]

    def step(self):
        super().step()
        self._mark_free_blocks()

    def is_busy(self):
        in_flight = self.engine.engine_core.engine_core.batch_queue
        return self.engine.has_unfinished_requests() or self.scheduler.has_requests() or in_flight

    def compute_once(self):
        """Steps until the model has run. Steps that only wait for the manager do not count."""
        passes = []
        with self._model.register_forward_hook(harmless(lambda *_: passes.append(None))):
            self.settle(until=lambda: passes)

    def settle(self, until=lambda: False):
        """Runs until all requests, steps and transfers have ended."""
        deadline_s = time.monotonic() + SETTLE_DEADLINE_S
        while self.is_busy() and not until():
            assert time.monotonic() < deadline_s, f"the engine is stuck: {self._describe()}"
            self.step()

    def loading(self):
        """The names of the requests whose loads are under way."""
        states = self.engine.output_processor.request_states
        step_loads = self.scheduler.connector._scheduler._step_loads
        return [
            states[name].external_req_id
            for name, request in self.scheduler.requests.items()
            if request.status.name == "WAITING_FOR_REMOTE_KVS" or step_loads.may_still_fail(name)
        ]

    def _describe(self):
        requests = [
            f"{name} {r.status.name} {r.num_computed_tokens}/{r.num_tokens} tokens, "
            f"{r.num_preemptions} preemptions"
            for name, r in self.scheduler.requests.items()
        ]
        return "; ".join([f"{self._pool.get_num_free_blocks()} free blocks", *requests])

    def forget(self):
        """Afterwards only the manager has blocks."""
        self.settle()
        assert self.reset(), "an idle engine still holds blocks"
        self._mark_free_blocks()

    def logits(self, prompt, lora, angles, salt=None):
        """Runs the prompt alone, in one chunk and on an empty cache.

        Returns the length of the hit, and the logits of all later positions.
        """
        states = {}

        def keep(model, args, kwargs, output):
            positions = torch.atleast_2d(kwargs["positions"])[0].tolist()
            states.update(zip(positions, output.clone(), strict=True))

        self.forget()
        if angles and salt:  # The salt does not reach that cache.
            self.engine.reset_encoder_cache()
        options = self.scheduler.connector._scheduler._options
        with (
            mock.patch.object(self.scheduler.scheduler_config, "long_prefill_token_threshold", 0),
            mock.patch.object(options, "recompute_slow_hits", False),
            mock.patch.object(self.scheduler, "max_num_scheduled_tokens", MAX_TOKENS),
            self._model.register_forward_hook(harmless(keep), with_kwargs=True),
        ):
            self.submit(f"alone-{self.count}", prompt, 1, lora, salt=salt, angles=angles)
            self.count += 1
            self.settle()
        first = min(states)
        with torch.inference_mode():
            rows = torch.stack([states[position] for position in range(first, len(prompt))])
            return first, rows @ getattr(
                self._model, "language_model", self._model
            ).lm_head.weight.T

    def _mark(self, block_ids):
        with torch.inference_mode():
            for cache in self._caches:
                cache.unflatten(0, (len(self._pool.blocks), -1))[block_ids] = MARKER

    def _mark_free_blocks(self):
        """A free block that has a hash is still part of vLLM's prefix cache."""
        unused = (b for b in self._pool.blocks if b.ref_cnt == 0 and b.block_hash is None)
        free = {block.block_id for block in unused if not block.is_null}
        if new := free - self._marked:
            self._mark(list(new))
        self._marked = free

    def _mark_reused_blocks(self):
        """A cached block becomes free only at the moment when vLLM hands it out again."""
        allocate = self._pool.get_new_blocks

        def allocate_and_mark(*args, **kwargs):
            blocks = allocate(*args, **kwargs)
            block_ids = {block.block_id for block in blocks}
            if new := block_ids - self._marked:
                self._mark(list(new))
            self._marked -= block_ids
            return blocks

        self._pool.get_new_blocks = allocate_and_mark

    def _add_shortages(self, rng, rate):
        """Some allocations find no free block, as if earlier requests of the step had taken all.

        A small cache alone runs out too rarely to preempt requests at every kind of moment.
        """
        manager = self.scheduler.kv_cache_manager
        allocate = manager.allocate_slots

        def allocate_or_fail(request, *args, **kwargs):
            if request not in self.scheduler.running[1:] or rng.random() >= rate:
                return allocate(request, *args, **kwargs)
            with mock.patch.object(self._pool, "get_num_free_blocks", return_value=0):
                return allocate(request, *args, **kwargs)

        manager.allocate_slots = allocate_or_fail


def small_cache(requests):
    """Sizes the cache for so many of the longest requests. Only vLLM knows what one needs."""
    make_groups = core.get_global_kv_cache_groups

    def make_groups_and_size(config, layers):
        groups = make_groups(config, layers)
        one = sum(group.max_allocated_blocks_per_request(config) for group in groups)
        # One more is vLLM's null block, and one is for draft tokens.
        config.cache_config.num_gpu_blocks_override = math.ceil(one * requests) + 2
        return groups

    return mock.patch.object(core, "get_global_kv_cache_groups", make_groups_and_size)
