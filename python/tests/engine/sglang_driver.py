"""An SGLang engine that a test controls."""

import sglang_on_cpu  # noqa: F401
from driver import prompt, serve


class Driver:
    def __init__(self, options):
        import sglang

        self.engine = sglang.Engine(**options)
        self.model = options["model_path"]

    def prompt(self, seed, length):
        return prompt(self.engine.tokenizer_manager.tokenizer, seed, length)

    def run(self, prompt):
        sampling = {"temperature": 0, "max_new_tokens": 12, "ignore_eos": True}
        output = self.engine.generate(input_ids=prompt, sampling_params=sampling)
        details = output["meta_info"].get("cached_tokens_details") or {}
        return {"tokens": output["output_ids"], "cached": details.get("storage", 0)}

    def reset(self):
        """Empties SGLang's device and host caches, which succeeds only while it is idle."""
        return self.engine.flush_cache().success

    def reload_weights(self):
        return self.engine.update_weights_from_disk(self.model)[0]


if __name__ == "__main__":
    serve(Driver)
