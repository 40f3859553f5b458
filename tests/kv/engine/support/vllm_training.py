"""What a trainer does to a vLLM engine. These are methods of the engine's driver."""

import functools
import tempfile


def weights_of(folder, seed):
    """The model's weights after so much training. Every layer's keys and values differ."""
    import torch
    from safetensors.torch import load_file

    weights = load_file(f"{folder}/model.safetensors")
    torch.manual_seed(seed)
    for name in sorted(weights):
        if seed and name.endswith(("k_proj.weight", "v_proj.weight")):
            weights[name] = weights[name] + torch.randn_like(weights[name]) * weights[name].std()
    return weights


class Training:
    @functools.cached_property
    def _first_folder(self):
        """reload_weights() changes the model's path."""
        return self.engine.model_config.model

    def transfer(self, seed, version=None, steps=0):
        """Sends the weights in two parts, with so many steps after each."""
        weights = list(weights_of(self._first_folder, seed).items())
        self.llm.start_weight_update()
        for part in (weights[: len(weights) // 2], weights[len(weights) // 2 :]):
            self.llm.update_weights({"update_info": {"weights": part}})
            for _ in range(steps):
                self.step()
        self.llm.finish_weight_update(version)

    def start_refused_update(self):
        try:
            self.llm.start_weight_update()
        except Exception as error:
            return str(error)
        return None

    def reload(self, seed):
        from safetensors.torch import save_file

        with tempfile.TemporaryDirectory() as folder:
            save_file(weights_of(self._first_folder, seed), f"{folder}/model.safetensors")
            self.llm.collective_rpc("reload_weights", kwargs={"weights_path": folder})

    def overwrite(self, seed):
        """A trainer in the engine's process does this without any call of vLLM."""
        worker = self.engine.engine_core.engine_core.model_executor.driver_worker
        worker.get_model().load_weights(weights_of(self._first_folder, seed).items())

    def name(self, version):
        self.llm.update_weight_version(version)

    def pause(self):
        """As /pause does: ends all requests, and resets the prefix cache and the connector."""
        for name in list(self.results):
            self.abort(name)
        self.drain()
        self.engine.engine_core.engine_core.pause_scheduler()

    def resume(self):
        self.engine.engine_core.engine_core.resume_scheduler()

    def sleep_and_wake(self):
        self.llm.sleep()
        self.llm.wake_up()

    def load_adapter(self, name, number, folder, in_place=False):
        from vllm.lora.request import LoRARequest

        self.engine.add_lora(LoRARequest(name, number, folder, load_inplace=in_place))
