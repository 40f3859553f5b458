"""An SGLang engine that a test controls."""

import ctypes
import os
import tempfile
from pathlib import Path

import last_logits
import sglang_on_cpu  # noqa: F401
from driver import envelope, prompt, serve
from safetensors.torch import load_file
from sglang.srt.managers import io_struct
from sglang.srt.managers.scheduler_components import weight_updater
from sglang.srt.mem_cache.hicache_storage import PoolTransfer
from sglang.srt.model_executor.model_runner import ModelRunner
from sglang.srt.runtime_context import get_parallel

from orbitkv.sglang import OrbitKVStorage

# It names the pool whose restored pages are zeroed. The ranks are other processes, which read it.
ZEROED = Path(tempfile.gettempdir(), "zeroed")
OVERWRITE = Path(tempfile.gettempdir(), "overwrite")


def install_control():
    register, get_v1, get_v2 = (
        OrbitKVStorage.register_mem_host_pool_v2,
        OrbitKVStorage.batch_get_v1,
        OrbitKVStorage.batch_get_v2,
    )
    pools = {}

    def zero(transfers, result):
        for transfer in transfers:
            if ZEROED.exists() and ZEROED.read_text() == transfer.name:
                regions = pools[transfer.name].get_page_buffer_meta(transfer.host_indices)
                for address, size in zip(*regions, strict=True):
                    ctypes.memset(address, 0, size)
        return result

    def remember(self, pool, name):
        pools[str(name)] = pool
        register(self, pool, name)

    OrbitKVStorage.register_mem_host_pool_v2 = remember
    OrbitKVStorage.batch_get_v1 = lambda self, keys, slots, extra_info=None: zero(
        [PoolTransfer("kv", slots)], get_v1(self, keys, slots, extra_info)
    )
    OrbitKVStorage.batch_get_v2 = lambda self, transfers, extra_info=None: zero(
        transfers, get_v2(self, transfers, extra_info)
    )


def install_weight_faults():
    """A CPU has no memory saver, so a release keeps the weights. Only the last rank loses them."""
    import_state, load_model = weight_updater._import_static_state, ModelRunner.load_model

    def resume(model, state):
        import_state(model, state)
        if OVERWRITE.exists() and get_parallel().tp_rank == get_parallel().tp_size - 1:
            model.model.layers[0].mlp.down_proj.weight.data.zero_()

    def load_and_roll_out(self):
        load_model(self)
        if target := os.environ.get("ROLL_OUT"):
            link = Path(self.model_config.model_path)
            link.with_suffix(".new").symlink_to(target)
            link.with_suffix(".new").replace(link)

    weight_updater._import_static_state, ModelRunner.load_model = resume, load_and_roll_out


class Driver:
    def __init__(self, options):
        import sglang

        self.engine = sglang.Engine(**options)
        self.model = options["model_path"]

    def prompt(self, seed, length):
        return prompt(self.engine.tokenizer_manager.tokenizer, seed, length)

    def run(self, prompt, hint=None, salt=None, max_tokens=12):
        sampling = {"temperature": 0, "max_new_tokens": max_tokens, "ignore_eos": True}
        output = self.engine.generate(
            input_ids=prompt, sampling_params=sampling, kv_hints=envelope(hint), cache_salt=salt
        )
        details = output["meta_info"].get("cached_tokens_details") or {}
        return {"tokens": output["output_ids"], "cached": details.get("storage", 0)}

    def zero_restored(self, pool):
        ZEROED.write_text(pool)

    def reset(self):
        """Empties SGLang's device and host caches, which succeeds only while it is idle."""
        return self.engine.flush_cache().success

    def reload_weights(self):
        return self.update(self.model)

    def update(self, model, version=None, flush=True):
        request = io_struct.UpdateWeightFromDiskReqInput(
            model_path=model, weight_version=version, flush_cache=flush
        )
        return self._control("update_weights_from_disk", request, None)[0]

    def send_weights(self, model, version):
        """One call of a session, which the test begins and ends."""
        tensors = list(load_file(Path(model, "model.safetensors")).items())
        request = io_struct.UpdateWeightsFromTensorReqInput(
            serialized_named_tensors=self.engine.serialize_tensors_per_rank(tensors, None),
            weight_version=version,
        )
        return self._control("update_weights_from_tensor", request, None)[0]

    def name(self, version):
        request = io_struct.UpdateWeightVersionReqInput(
            new_version=version, abort_all_requests=False
        )
        self._control("update_weight_version", request)

    def clear(self):
        return self._control("clear_hicache_storage").success

    def invoke(self, method):
        getattr(self.engine, method)()

    def overwrite_weights(self):
        """It takes effect when the weights are resumed."""
        OVERWRITE.touch()

    def _control(self, method, *args):
        call = getattr(self.engine.tokenizer_manager, method)(*args)
        return self.engine.loop.run_until_complete(call)


last_logits.install()
install_control()
install_weight_faults()

if __name__ == "__main__":
    serve(Driver)
