"""A vLLM engine that a test controls."""

import hashlib
import json
import os
import time

from driver import envelope, prompt, serve
from vllm_training import Training, harmless


def pictures(angles, uuid=None):
    """The entries of a prompt. With a `uuid`, the client names each picture by its place alone."""
    from PIL import Image

    images = [Image.linear_gradient("L").rotate(angle).convert("RGB") for angle in angles]
    entries = {"multi_modal_data": {"image": images}}
    if uuid:
        entries["multi_modal_uuids"] = {"image": [f"{uuid}{n}" for n in range(len(images))]}
    return entries


def clip(modality, seed):
    """The entries of a prompt with a "video" of eight frames, or with two seconds of "audio"."""
    import numpy

    rng = numpy.random.default_rng(seed)
    if modality == "video":
        data = rng.integers(256, size=(8, 112, 112, 3), dtype=numpy.uint8)
    else:
        data = numpy.sin(numpy.arange(32000, dtype=numpy.float32) * rng.random()), 16000
    return {"multi_modal_data": {modality: [data]}}


def halve_next_load(vllm_worker, hidden=False):
    """On the last rank, or in this process. With `hidden`, the load reports all of its blocks."""
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    if vllm_worker and vllm_worker.rank < vllm_worker.parallel_config.world_size - 1:
        return
    connector = get_kv_transfer_group()
    copier = getattr(connector, "sub_connectors", [connector])[-1]._worker._copier
    start = copier.load

    def copy_half(group, hashes, ids, *rest):
        del copier.load
        half = len(ids) // 2
        copy = start(group, hashes.cut(0, half), ids[:half], *rest)
        return copy._replace(blocks=len(ids), block_bytes=0 if hidden else copy.block_bytes)

    copier.load = copy_half


class Driver(Training):
    def __init__(self, options):
        from vllm import LLM
        from vllm.config import KVEventsConfig, KVTransferConfig

        transfer = options["kv_transfer_config"]
        options["kv_transfer_config"] = transfer and KVTransferConfig(**transfer)
        if events := options.get("kv_events_config"):
            options["kv_events_config"] = KVEventsConfig(**events)
        # If set, an image takes the place of 64 tokens of every prompt, from this one on.
        self.image_at = options.pop("image_at", None)
        if options.pop("fault_tolerant", False):
            # vLLM accepts the flag only with several GPUs. This is what its model runner then sets.
            from vllm.v1.worker.cpu.standalone_model_runner import StandaloneCPUModelRunner

            StandaloneCPUModelRunner.check_ep_fault = True
        self.llm = LLM(**options)
        self.engine = self.llm.llm_engine
        self.results = {}
        self.count = 0

    def prompt(self, seed, length):
        return prompt(self.llm.get_tokenizer(), seed, length)

    def add(
        self,
        prompt,
        max_tokens=12,
        salt=None,
        lora=None,
        image=None,
        handoff=None,
        hint=None,
        priority=0,
        uuid=None,
        media=None,
    ):
        """`image` is the angle of a picture, or a list. `handoff` has the kv_transfer_params."""
        import msgspec
        from vllm import SamplingParams
        from vllm.lora.request import LoRARequest
        from vllm.v1.kv_hints import KvHintsEnvelope

        self.count += 1
        name = str(self.count)
        self.results[name] = {"start_s": time.perf_counter()}
        if at := self.image_at:
            token = self.engine.model_config.hf_config.image_token_index
            prompt, image = [*prompt[:at], token, *prompt[at + 64 :]], image or 0
        inputs = {"prompt_token_ids": prompt, **({"cache_salt": salt} if salt else {})}
        if image is not None:
            inputs |= pictures(image if isinstance(image, list) else [image], uuid)
        if media:
            inputs |= clip(*media)
        extra = handoff and {"kv_transfer_params": handoff}
        self.engine.add_request(
            name,
            inputs,
            SamplingParams(temperature=0, max_tokens=max_tokens, ignore_eos=True, extra_args=extra),
            lora_request=lora and LoRARequest(*lora),
            priority=priority,
            kv_hints=hint and msgspec.convert(envelope(hint), KvHintsEnvelope),
        )
        return name

    def request_count(self):
        return self.count

    def abort(self, name):
        self.engine.abort_request([name])
        del self.results[name]

    def step(self):
        for output in self.engine.step():
            result = self.results[output.request_id]
            result.setdefault("first_token_s", time.perf_counter() - result["start_s"])
            result.update(tokens=list(output.outputs[0].token_ids), cached=output.num_cached_tokens)
            if output.kv_transfer_params:
                result["handoff"] = output.kv_transfer_params

    def finish(self):
        """Runs all requests to their end and returns their results."""
        while self.engine.has_unfinished_requests():
            self.step()
        results, self.results = list(self.results.values()), {}
        return results

    def reset(self, connector=False):
        """Empties vLLM's own prefix cache, which succeeds only if nothing holds a block."""
        return self.llm.reset_prefix_cache(reset_connector=connector)

    def metric(self, name, **labels):
        """The sum of the counters, or of the histograms' counts, that have these labels."""
        named = [metric for metric in self.llm.get_metrics() if metric.name == f"vllm:{name}"]
        assert named, f"vLLM has no metric {name}"
        chosen = [metric for metric in named if labels.items() <= metric.labels.items()]
        return sum(metric.count if hasattr(metric, "count") else metric.value for metric in chosen)

    def decode_events(self, payloads):
        """Decodes batches, given in hex, as a subscriber that uses vLLM's classes does."""
        import msgspec
        from vllm.distributed.kv_events import KVEventBatch

        decoder = msgspec.msgpack.Decoder(type=KVEventBatch)
        batches = [decoder.decode(bytes.fromhex(payload)) for payload in payloads]
        return [msgspec.to_builtins(event) for batch in batches for event in batch.events]

    # The rest needs an engine in one process.

    def drain(self):
        """Steps until the connector's transfers have ended, as a server's loop does."""
        while self.engine.engine_core.engine_core.scheduler.has_requests():
            self.step()

    def serve(self, requests):
        """Runs [prompt, output tokens] pairs at once. Returns the seconds and the steps taken."""
        scheduler = self.engine.engine_core.engine_core.scheduler
        for request in requests:
            self.add(*request)
        start_s, first_step = time.perf_counter(), scheduler.current_step
        self.finish()
        return {"s": time.perf_counter() - start_s, "steps": scheduler.current_step - first_step}

    def serve_with_events(self, requests, enabled):
        import event_costs

        return event_costs.serve(self, requests, enabled)

    def steps_before_running(self, prompt, pass_s):
        """The steps that go by without a new request, beside one whose passes take that long.

        A transfer takes a fifth of a pass, and is too long for the step of its request.
        """
        from vllm.distributed.kv_transfer import get_kv_transfer_group

        copier = get_kv_transfer_group()._worker._copier
        wait = copier.wait
        copier.wait = lambda copy: time.sleep(pass_s / 5) or wait(copy)
        scheduler = self.engine.engine_core.engine_core.scheduler
        scheduler.connector._scheduler._costs._paused_until_s = float("inf")
        self.add([1, 2, 3], 20)
        while not any("tokens" in result for result in self.results.values()):
            self.step()
        (hook,) = self.llm.apply_model(
            lambda model: model.register_forward_pre_hook(
                harmless(lambda *args: time.sleep(pass_s))
            )
        )
        self.add(prompt)
        first_step = scheduler.current_step
        while len(scheduler.running) == 1:
            self.step()
        hook.remove()
        del copier.wait
        return scheduler.current_step - first_step - 1

    def groups(self):
        """The numbers of vLLM's groups of layers, and the tokens at whose multiples a hit ends."""
        scheduler = self.engine.engine_core.engine_core.scheduler
        return scheduler.kv_cache_config.prefix_cacheable_group_ids, scheduler.block_size

    def offloaded_bytes(self):
        from cpu_tiering import CopyWorker

        return CopyWorker.stored_bytes

    def scheduling(self):
        """The scheduler's class, and whether it delays the reuse of freed blocks."""
        scheduler = self.engine.engine_core.engine_core.scheduler
        return type(scheduler).__name__, scheduler.defer_block_free

    def zero_next_load(self, group):
        """Zeroes the next load's blocks of that group before they are used."""
        import torch
        from vllm.distributed.kv_transfer import get_kv_transfer_group

        copier = get_kv_transfer_group()._worker._copier
        start, wait, block_ids = copier.load, copier.wait, {}

        def note_blocks(number, hashes, ids, slots, at_once):
            copy = start(number, hashes, ids, slots, at_once)
            if number == group:
                del copier.load
                block_ids[id(copy)] = ids, slots
            return copy

        def wait_then_zero(copy):
            done = wait(copy)
            if id(copy) in block_ids:
                del copier.wait
                ids, slots = block_ids.pop(id(copy))
                layers = list(copier.slots._tensors.values())[copier.slots._span(group, slots)]
                shape = (copier.slots._cache_config.num_blocks, -1)
                with torch.inference_mode():
                    for layer in layers:
                        layer.unflatten(0, shape)[ids] = 0
            return done

        copier.load, copier.wait = note_blocks, wait_then_zero

    def halve_next_load_of_last_rank(self):
        self.llm.collective_rpc(halve_next_load)

    def step_until_running(self):
        while not self.engine.engine_core.engine_core.scheduler.running:
            self.step()

    def fail_next_forward_pass(self):
        """Raises before the last layer, and returns the error once all saves have ended."""
        from vllm.distributed.kv_transfer import get_kv_transfer_group

        def fail(*args):
            raise RuntimeError("a planted failure")

        self.llm.apply_model(
            lambda model: model.model.layers[-1].register_forward_pre_hook(harmless(fail))
        )
        try:
            self.finish()
        except RuntimeError as error:
            get_kv_transfer_group().shutdown()
            return str(error)
        return None

    def fail_one_forward_pass(self):
        """The last rank raises once, in the last layer of its next step."""

        def plant(worker):
            def fail(*args):
                hook.remove()
                raise RuntimeError("a planted failure")

            if worker.rank == worker.parallel_config.world_size - 1:
                hook = worker.get_model().model.layers[-1].register_forward_pre_hook(harmless(fail))

        self.llm.collective_rpc(plant)

    def step_until_load(self):
        """Stops before the step that starts a load."""
        connector = self.engine.engine_core.engine_core.scheduler.connector
        side = getattr(connector, "sub_connectors", [connector])[-1]._scheduler
        match = side.match
        side.match = lambda *args: None if match(*args) != 0 else 0
        while not any(state.hit for state in side._requests.values()):
            self.step()
        del side.match

    def preempt(self):
        """Takes vLLM's free blocks until it has preempted a request and forgotten its blocks."""
        scheduler = self.engine.engine_core.engine_core.scheduler
        pool, taken = scheduler.kv_cache_manager.block_pool, []
        while not all("tokens" in result for result in self.results.values()):
            self.step()
        allocate = scheduler.kv_cache_manager.allocate_slots

        def allocate_from_nothing(request, *args, **kwargs):
            """A window would otherwise live on the blocks that it frees."""
            processed = request.num_computed_tokens - request.num_in_flight_tokens
            scheduler.kv_cache_manager.remove_skipped_blocks(request.request_id, processed)
            taken.extend(pool.get_new_blocks(pool.get_num_free_blocks()))
            blocks = allocate(request, *args, **kwargs)
            if blocks is None:
                scheduler.kv_cache_manager.allocate_slots = allocate
            return blocks

        while not any(request.num_preemptions for request in scheduler.requests.values()):
            assert scheduler.running, "the requests have ended without a preemption"
            scheduler.kv_cache_manager.allocate_slots = allocate_from_nothing
            self.step()
        pool.free_blocks(taken + pool.get_new_blocks(pool.get_num_free_blocks()))

    def zero_kv_cache(self):
        import torch

        def zero(worker):
            with torch.inference_mode():
                for cache in worker.model_runner.kv_caches:
                    cache.zero_()

        self.llm.collective_rpc(zero)

    def block_digests(self):
        """A digest of each block of the KV cache, over all layers."""

        def digests(worker):
            blocks = zip(*worker.model_runner.kv_caches, strict=True)
            contents = (b"".join(part.numpy().tobytes() for part in block) for block in blocks)
            return [hashlib.sha256(data).hexdigest() for data in contents if data.strip(b"\0")]

        return self.llm.collective_rpc(digests)[0]

    def write_adapter(self, folder, seed):
        """A LoRA adapter that changes the values of the first layer."""
        config = self.engine.model_config.hf_text_config
        outputs = config.num_key_value_heads * config.head_dim
        self._write_lora(
            folder, seed, "model.layers.0.self_attn.v_proj", config.hidden_size, outputs
        )

    def _write_lora(self, folder, seed, module, inputs, outputs, alpha=1):
        import torch
        from safetensors.torch import save_file

        torch.manual_seed(seed)
        weights = {
            f"base_model.model.{module}.lora_A.weight": torch.randn(8, inputs) / 20,
            f"base_model.model.{module}.lora_B.weight": torch.randn(outputs, 8),
        }
        os.makedirs(folder, exist_ok=True)
        save_file(weights, f"{folder}/adapter_model.safetensors")
        with open(f"{folder}/adapter_config.json", "w") as file:
            json.dump({"r": 8, "lora_alpha": alpha, "target_modules": module.split(".")[-1:]}, file)

    def write_encoder_adapter(self, folder, seed):
        """A LoRA adapter that changes only LLaVA's projector."""
        self._write_lora(folder, seed, "multi_modal_projector.linear_2", 128, 128, 50)


if __name__ == "__main__":
    serve(Driver)
