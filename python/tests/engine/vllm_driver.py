"""A vLLM engine that a test controls."""

import hashlib
import json
import os
import time

from driver import prompt, serve


class Driver:
    def __init__(self, options):
        from vllm import LLM
        from vllm.config import KVEventsConfig, KVTransferConfig

        options["kv_transfer_config"] = KVTransferConfig(**options["kv_transfer_config"])
        if events := options.get("kv_events_config"):
            options["kv_events_config"] = KVEventsConfig(**events)
        self.llm = LLM(**options)
        self.engine = self.llm.llm_engine
        self.results = {}
        self.count = 0

    def prompt(self, seed, length):
        return prompt(self.llm.get_tokenizer(), seed, length)

    def add(self, prompt, max_tokens=12, salt=None, lora=None):
        from vllm import SamplingParams
        from vllm.lora.request import LoRARequest

        self.count += 1
        name = str(self.count)
        self.results[name] = {"start_s": time.perf_counter()}
        self.engine.add_request(
            name,
            {"prompt_token_ids": prompt, **({"cache_salt": salt} if salt else {})},
            SamplingParams(temperature=0, max_tokens=max_tokens, ignore_eos=True),
            lora_request=lora and LoRARequest(*lora),
        )
        return name

    def abort(self, name):
        self.engine.abort_request([name])
        del self.results[name]

    def step(self):
        for output in self.engine.step():
            result = self.results[output.request_id]
            result.setdefault("first_token_s", time.perf_counter() - result["start_s"])
            result.update(tokens=list(output.outputs[0].token_ids), cached=output.num_cached_tokens)

    def finish(self):
        """Runs all requests to their end and returns their results."""
        while self.engine.has_unfinished_requests():
            self.step()
        results, self.results = list(self.results.values()), {}
        return results

    def reset(self, connector=False):
        """Empties vLLM's own prefix cache, which succeeds only if nothing holds a block."""
        return self.llm.reset_prefix_cache(reset_connector=connector)

    def preemptions(self):
        metrics = self.llm.get_metrics()
        return sum(metric.value for metric in metrics if metric.name == "vllm:num_preemptions")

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

    def zero_kv_cache(self):
        import torch

        with torch.inference_mode():
            self.llm.collective_rpc(lambda w: [t.zero_().dim() for t in w.model_runner.kv_caches])

    def block_digests(self):
        """A digest of each block of the KV cache, over all layers."""

        def digests(worker):
            blocks = zip(*worker.model_runner.kv_caches, strict=True)
            contents = (b"".join(part.numpy().tobytes() for part in block) for block in blocks)
            return [hashlib.sha256(data).hexdigest() for data in contents if data.strip(b"\0")]

        return self.llm.collective_rpc(digests)[0]

    def write_adapter(self, folder, seed):
        """A LoRA adapter that changes the values of the first layer."""
        import torch
        from safetensors.torch import save_file

        config = self.engine.model_config.hf_config
        torch.manual_seed(seed)
        name = "base_model.model.model.layers.0.self_attn.v_proj"
        weights = {
            f"{name}.lora_A.weight": torch.randn(8, config.hidden_size) / 20,
            f"{name}.lora_B.weight": torch.randn(config.num_key_value_heads * config.head_dim, 8),
        }
        os.makedirs(folder, exist_ok=True)
        save_file(weights, f"{folder}/adapter_model.safetensors")
        with open(f"{folder}/adapter_config.json", "w") as file:
            json.dump({"r": 8, "lora_alpha": 1, "target_modules": ["v_proj"]}, file)


if __name__ == "__main__":
    serve(Driver)
