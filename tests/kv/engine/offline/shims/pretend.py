"""A pretended H200: vLLM's CUDA platform, GPU worker and model runner, with tensors on the CPU.

The compiled ops get stand-ins in plain torch, and any other compiled op raises. Triton's kernels
run in its interpreter, and CUDA graphs do not run.
"""

import contextlib
import ctypes
import inspect
import sys
import time
import types

import torch

TOTAL = 143771 << 20


def returning(value):
    return lambda *args, **kwargs: value


def nvml(module):
    memory = types.SimpleNamespace(total=TOTAL, free=TOTAL, used=0)
    answers = {
        "Init": None,
        "Shutdown": None,
        "DeviceGetCount": 1,
        "DeviceGetHandleByIndex": 0,
        "DeviceGetCudaComputeCapability": (9, 0),
        "DeviceGetName": "NVIDIA H200",
        "DeviceGetUUID": "GPU-pretended",
        "DeviceGetMemoryInfo": memory,
    }
    for name, answer in answers.items():
        setattr(module, "nvml" + name, returning(answer))


class Idle(contextlib.ContextDecorator):
    """A stream, an event or a graph whose work is always done."""

    cuda_stream = cuda_event = native_handle = 0
    device = torch.device("cpu")
    __init__ = __enter__ = __exit__ = returning(None)
    wait_stream = wait_event = synchronize = wait = replay = reset = returning(None)
    capture_begin = capture_end = register_generator_state = instantiate = returning(None)
    query, pool, priority_range = (
        returning(True),
        returning((0, 1)),
        staticmethod(returning((0, -5))),
    )
    at = 0

    def record(self, *_):
        self.at = time.monotonic()

    def elapsed_time(self, end):
        return (end.at - self.at) * 1000

    def record_event(self, event=None):
        return event or Idle()


def checked(real, stand_in):
    """The stand-in refuses the arguments that this release of torch would refuse."""

    def call(*args, **kwargs):
        signature.bind(*args, **kwargs)
        return stand_in(*args, **kwargs)

    try:
        signature = inspect.signature(real)
    except ValueError:
        return stand_in
    return call


def torch_cuda(_):
    stream = Idle()
    properties = types.SimpleNamespace(
        name="NVIDIA H200",
        major=9,
        minor=0,
        total_memory=TOTAL,
        is_integrated=0,
        multi_processor_count=132,
        shared_memory_per_block_optin=232448,
        L2_cache_size=60 << 20,
        warp_size=32,
        uuid="pretended",
        regs_per_multiprocessor=65536,
        shared_memory_per_multiprocessor=233472,
        max_threads_per_multi_processor=2048,
    )
    answers = {
        "is_available": False,
        "device_count": 1,
        "current_device": 0,
        "current_device_index": 0,
        "current_stream": stream,
        "default_stream": stream,
        "mem_get_info": (TOTAL, TOTAL),
        "get_memory_info": (TOTAL, TOTAL),
        "get_device_properties": properties,
        "get_device_capability": (9, 0),
        "memory_stats": {},
        "get_device_name": "NVIDIA H200",
        "is_current_stream_capturing": False,
        "graph_pool_handle": (0, 1),
        "stream": Idle(),
        "graph": Idle(),
        "device_index": Idle(),
        "memory_snapshot": [],
        **dict.fromkeys(["memory_reserved", "max_memory_reserved"], 0),
        **dict.fromkeys(["memory_allocated", "max_memory_allocated"], 0),
        **dict.fromkeys(["set_device", "set_device_index", "set_stream", "synchronize"]),
        **dict.fromkeys(["empty_cache", "reset_peak_memory_stats"]),
    }
    for module in torch.cuda, torch.accelerator:
        for name, answer in answers.items():
            if hasattr(module, name):
                setattr(module, name, checked(getattr(module, name), returning(answer)))
    for name in "Stream", "Event", "CUDAGraph":
        setattr(torch.cuda, name, type(name, (Idle,), {}))
    torch.Tensor.record_stream = returning(None)
    torch.Tensor.is_cuda = property(
        lambda _: sys._getframe(1).f_globals["__name__"].startswith("vllm.v1.sample")
    )
    mend_interpreter()


def mend_interpreter():
    """The interpreter of Triton 3.6 calls int() on an array, which NumPy 2.5 refuses."""
    from triton.runtime import interpreter

    patch = interpreter._patch_lang_tensor

    def with_index(tensor, scope):
        patch(tensor, scope)
        scope.set_attr(tensor, "__index__", lambda self: int(self.handle.data.item()))

    interpreter._patch_lang_tensor = with_index


def stand_in(name):
    def register(function):
        libraries.append(torch.library.Library(name.split("::")[0], "IMPL"))
        libraries[-1].impl(name.split("::")[1], function, "CPU", allow_override=True)

    return register


libraries = []


def platform(module):
    base = module.CudaPlatformBase
    base.device_type, base.dispatch_key, base.dist_backend = "cpu", "CPU", "gloo"
    base.is_pin_memory_available = classmethod(returning(False))
    base.is_arch_support_pdl = classmethod(returning(False))
    base.device_count = classmethod(returning(1))
    base.__getattr__ = lambda _, name: getattr(torch.cuda, name, None)

    @stand_in("_C_cache_ops::swap_blocks_batch")
    def _(sources, targets, sizes, *_):
        for source, target, size in zip(
            sources.tolist(), targets.tolist(), sizes.tolist(), strict=True
        ):
            ctypes.memmove(target, source, size)

    @stand_in("_C_cache_ops::reshape_and_cache_flash")
    def _(key, value, keys, values, slots, *_):
        live = (slots >= 0).nonzero()[:, 0]
        place = slots[live] // keys.shape[1], slots[live] % keys.shape[1]
        keys[place], values[place] = key[live], value[live]

    def normalize(out, values, weight, epsilon):
        out.copy_(
            torch.nn.functional.rms_norm(values.float(), values.shape[-1:], weight.float(), epsilon)
        )

    stand_in("_C::rms_norm")(normalize)

    @stand_in("_C::fused_add_rms_norm")
    def _(values, residual, weight, epsilon):
        normalize(values, residual.add_(values), weight, epsilon)

    @stand_in("_C::silu_and_mul")
    def _(out, both):
        gate, up = both.chunk(2, -1)
        out.copy_(torch.nn.functional.silu(gate) * up)

    @stand_in("_C::weak_ref_tensor")
    def _(tensor):
        return tensor.detach()


def worker(module):
    class Torch:
        device = staticmethod(returning(torch.device("cpu")))

        def __getattr__(self, name):
            return getattr(torch, name)

    init_device = module.Worker.init_device

    def on_the_cpu(self):
        module.torch, self.device_config.device_type = Torch(), "cuda"
        init_device(self)
        module.torch, self.device_config.device_type = torch, "cpu"

    module.Worker.init_device = on_the_cpu
    torch.Stream, torch.Event = torch.cuda.Stream, torch.cuda.Event
    # That kernel is sized by its compiled form.
    sys.modules["vllm.v1.sample.ops.topk_topp_sampler"].HAS_TRITON = False


def flash_attention(_):
    @stand_in("_vllm_fa3_C::get_scheduler_metadata")
    def _(*_):
        return torch.zeros(1, dtype=torch.int32)

    @stand_in("_vllm_fa3_C::fwd")
    def _(q, k, v, *rest):
        out, starts, lengths, table, scale = (
            rest[3],
            rest[4].tolist(),
            rest[8].tolist(),
            rest[11],
            rest[20],
        )
        out = torch.empty_like(q) if out is None else out
        for row, length in enumerate(lengths):
            if length and (count := starts[row + 1] - starts[row]):
                blocks = table[row, : -(-length // k.shape[1])].long()
                keys, values = (
                    part[blocks].flatten(0, 1)[:length].transpose(0, 1).float() for part in (k, v)
                )
                mask = torch.ones(count, length, dtype=torch.bool).tril(length - count)
                tokens = slice(starts[row], starts[row + 1])
                out[tokens] = torch.nn.functional.scaled_dot_product_attention(
                    q[tokens].transpose(0, 1).float(),
                    keys,
                    values,
                    mask,
                    scale=scale,
                    enable_gqa=True,
                ).transpose(0, 1)
        return [out, *(torch.empty(0) for _ in range(3))]
