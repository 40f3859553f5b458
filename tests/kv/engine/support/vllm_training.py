"""What a trainer does to a vLLM engine. These are methods of the engine's driver."""

import functools
import sys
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


def edit(model, kind, undo=False):
    """Each changes the keys and values of the later layers."""
    import torch

    layer = model.model.layers[0]
    rotary, norm = layer.self_attn.rotary_emb, layer.input_layernorm
    if undo:
        model.undo()
    elif kind == "hook":
        model.undo = layer.mlp.register_forward_hook(lambda _layer, _inputs, out: out + 3).remove
    elif kind == "forward":
        layer.mlp.forward, model.undo = torch.neg, lambda: delattr(layer.mlp, "forward")
    elif kind in ("buffer", "one row of a buffer"):
        rows = rotary.cos_sin_cache if kind == "buffer" else rotary.cos_sin_cache.data[5, 1:3]
        rows.neg_()
        model.undo = rows.neg_
    elif kind == "merge":  # As PEFT does it, this moves no counter.
        model.undo = norm.weight.data.neg_
        norm.weight.data.neg_()
    elif kind == "number":
        old, norm.variance_epsilon = norm.variance_epsilon, 1.0
        model.undo = lambda: setattr(norm, "variance_epsilon", old)
    elif kind == "parameter":
        old, norm.weight = norm.weight, torch.nn.Parameter(-norm.weight.detach(), False)
        model.undo = lambda: setattr(norm, "weight", old)
    else:
        assert kind == "fused optimizer"
        table = model.model.embed_tokens.weight
        old, table.grad = table.data.clone(), torch.zeros_like(table)
        table.grad[7, 1] = 1
        torch.optim.AdamW([table], lr=1, weight_decay=0, fused=True).step()
        model.undo = lambda: table.data.copy_(old)


def harmless(hook):
    """A hook that changes no block. Call it in the worker, which then takes it for vLLM's own."""
    if code := sys.modules.get("orbitkv._identity.code_identity"):
        code.LIBRARIES.add(hook.__globals__["__name__"])
    return hook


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

    def edit_by_rpc(self, kind, undo):
        self.llm.apply_model(functools.partial(edit, kind=kind, undo=undo))

    def call_core(self, *arguments):
        """For an engine in another process."""
        self.engine.engine_core.call_utility(*arguments)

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
