"""Starts a forked engine for each call, with weights from one of vLLM's loaders."""

import shutil
from pathlib import Path

from driver import serve
from engines import tokens
from random_driver import Seeds, in_child
from vllm_driver import Driver


class Engine(Driver):
    def ask(self, **options):
        self.add(tokens(1, 200), 4, **options)
        (result,) = self.finish()
        self.drain()
        return {"cached": result["cached"], "tokens": result["tokens"]}

    def declined(self, reason):
        self.ask()
        name = "orbitkv_declined_tokens"
        return {each: self.metric(name, operation=each, reason=reason) for each in ("load", "save")}

    def unshared(self):
        self.ask()
        series = (each for each in self.llm.get_metrics() if each.name == "vllm:orbitkv_unshared")
        return {each.labels["reason"]: each.value for each in series}

    def write_shards(self, folder):
        Path(folder).mkdir()
        shutil.copy(Path(self.engine.model_config.model, "config.json"), folder)
        self.engine.engine_core.save_sharded_state(folder)
        return {}

    def ask_with_hub_adapter(self, cache, seed, loaded):
        """Only a download shows that the branch of org/adapter is at a commit for this seed."""
        import vllm.lora.utils
        from huggingface_hub import constants

        constants.HF_HUB_CACHE = cache
        repo, commit = Path(cache, "models--org--adapter"), str(seed) * 40
        self.write_adapter(repo / "snapshots" / commit, seed)
        resolve = vllm.lora.utils.get_adapter_absolute_path

        def download(path):
            (repo / "refs").mkdir(exist_ok=True)
            (repo / "refs/main").write_text(commit)
            return resolve(path)

        vllm.lora.utils.get_adapter_absolute_path = download
        lora = ["adapter", 1, "org/adapter"]
        if loaded:
            self.engine.add_lora(vllm.lora.request.LoRARequest(*lora))
        return self.ask(lora=lora)


def register_remote_loader(factor):
    """The load format "remote" gives weights that no local file has."""
    from vllm.config import LoadConfig
    from vllm.model_executor.model_loader import DefaultModelLoader, register_model_loader

    @register_model_loader("remote")
    class Remote(DefaultModelLoader):
        def __init__(self, _config):
            super().__init__(LoadConfig(use_tqdm_on_load=False))

        def get_all_weights(self, *args):
            for name, tensor in super().get_all_weights(*args):
                yield name, tensor * factor if "layers.0.self_attn.v_proj" in name else tensor


def steer(factor):
    """As a plug-in does, before the connector starts."""
    from vllm.model_executor.model_loader import DefaultModelLoader

    load = DefaultModelLoader.load_model

    def load_and_hook(*args, **kwargs):
        model = load(*args, **kwargs)
        model.model.layers[0].mlp.register_forward_hook(lambda _layer, _inputs, out: out * factor)
        return model

    DefaultModelLoader.load_model = load_and_hook


def swap_after_loading(first, second):
    """A rollout. The new entry hides the renaming from the folder's times."""
    from vllm.model_executor.model_loader import DefaultModelLoader

    load = DefaultModelLoader.load_model

    def load_and_swap(*args, **kwargs):
        model = load(*args, **kwargs)
        Path(first).rename(f"{first}.old")
        Path(Path(second).rename(first), "log").touch()
        return model

    DefaultModelLoader.load_model = load_and_swap


class Cases(Seeds):
    def run(self, case, options, factor=1, steering=None, swap=None, **arguments):
        import vllm.v1.worker.gpu_worker  # noqa: F401 (so that no case imports it again)

        register_remote_loader(factor)
        common = {"dtype": "float32", "enforce_eager": True, "use_tqdm_on_load": False}

        def run_case():
            if steering:
                steer(steering)
            if swap:
                swap_after_loading(*swap)
            return getattr(Engine({**common, **options}), case)(**arguments)

        return in_child(run_case)


if __name__ == "__main__":
    serve(Cases)
