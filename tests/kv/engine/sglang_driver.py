"""An SGLang engine that a test controls."""

import ctypes
import tempfile
from pathlib import Path

import sglang_on_cpu  # noqa: F401
from driver import envelope, prompt, serve
from sglang.srt.mem_cache.hicache_storage import PoolTransfer

from orbitkv.sglang import OrbitKVStorage

# It names the pool whose restored pages are zeroed. The ranks are other processes, which read it.
ZEROED = Path(tempfile.gettempdir(), "zeroed")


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


class Driver:
    def __init__(self, options):
        import sglang

        self.engine = sglang.Engine(**options)
        self.model = options["model_path"]

    def prompt(self, seed, length):
        return prompt(self.engine.tokenizer_manager.tokenizer, seed, length)

    def run(self, prompt, hint=None):
        sampling = {"temperature": 0, "max_new_tokens": 12, "ignore_eos": True}
        output = self.engine.generate(
            input_ids=prompt, sampling_params=sampling, kv_hints=envelope(hint)
        )
        details = output["meta_info"].get("cached_tokens_details") or {}
        return {"tokens": output["output_ids"], "cached": details.get("storage", 0)}

    def zero_restored(self, pool):
        ZEROED.write_text(pool)

    def reset(self):
        """Empties SGLang's device and host caches, which succeeds only while it is idle."""
        return self.engine.flush_cache().success

    def reload_weights(self):
        return self.engine.update_weights_from_disk(self.model)[0]


install_control()

if __name__ == "__main__":
    serve(Driver)
