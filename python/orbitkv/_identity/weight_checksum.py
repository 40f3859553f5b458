"""A checksum of a model's weights as they are in memory.

It is computed on the device, because copying a large model to the host for SHA-256 takes a minute.
It detects accidents and is no defence against someone who can choose the weights.
"""

from __future__ import annotations

import functools
import hashlib
import logging
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import torch

from .._client.errors import Error

# The temporary memory is 16 bytes for each of these 32-bit words.
_CHUNK_WORDS = 1 << 20
_SLOW_S = 10
# A layer's attributes that hold no weights, or only those that state_checksum() covers.
_NO_WEIGHTS = re.compile("kv_cache|workspace|scratch|^_parameters$|^_modules$|hooks|vllm_config")
_MAX_DEPTH = 8


class _Adder:
    def __init__(self, device: Any) -> None:
        self._multipliers = _multipliers().to(device)
        self._products = torch.empty_like(self._multipliers)

    def add_up(self, words: Any) -> Any:
        count = len(words)
        return self._products[:count].copy_(words).mul_(self._multipliers[:count]).sum()


def checksum(models: Iterable[Any], covers: Callable[[str], object] = bool) -> bytes:
    """Covers the parameters of these torch modules, and the scales of a quantized KV cache.

    Each chunk gives the sum of its words times fixed random 64-bit numbers. A changed chunk keeps
    its sum with a probability between 2^-64 and 2^-32. `covers` selects tensors by name.
    """
    return _checksum(each for each in named_weights(models) if covers(each[0]))


def state_checksum(models: Iterable[Any]) -> bytes:
    """Covers the persistent buffers too, and weights that a layer keeps in plain attributes."""
    return _checksum(entry for model in models for entry in _state(model))


def tensor_checksums(tensors: Iterable[Any]) -> list[bytes]:
    """Pass all at once: each call first copies 8 MiB to the device."""
    adders: dict[Any, _Adder] = {}
    return [_checksum(plain_tensors("", each), adders) for each in tensors]


def state_dict_checksum(model: Any) -> bytes:
    """Covers all buffers, and what a layer only exports, as bitsandbytes does."""
    entries = {**dict(model.named_buffers()), **model.state_dict()}
    return _checksum(each for item in entries.items() for each in _stored(model, *item))


def _stored(model: Any, name: str, entry: object) -> list[tuple[str, Any]]:
    """A layer that `device_map` has offloaded, or one above it, gets its weights from a hook."""
    path = name
    while getattr(entry, "is_meta", False) and path:
        path = path.rpartition(".")[0]
        hook = getattr(model.get_submodule(path), "_hf_hook", None)
        if (weights := getattr(hook, "weights_map", None)) is not None:
            entry = weights[name.removeprefix(f"{path}.")]
    parts = list(plain_tensors(name, entry)) if torch.is_tensor(entry) else []
    if not parts or any(each.numel() > 0 and not is_readable(each) for _, each in parts):
        raise Error(f"cannot identify the weights: {name} is offloaded, or no plain tensor")
    return parts


def quantized_checksum(models: Sequence[Any]) -> bytes:
    """Covers what the kernels of quantized layers keep outside the model's state too.

    A scratch tensor that is not recognized gives equal weights different checksums, which is safe.
    """
    sha256 = hashlib.sha256(state_checksum(models))
    for model in models:
        for name, module in model.named_modules():
            if _is_quantized(module):
                numbers = [item for item in vars(module).items() if type(item[1]) is float]
                sha256.update(repr(sorted(numbers)).encode())
                sha256.update(_checksum(_reachable(name, vars(module), set())))
    return sha256.digest()


def loaded_checksum(models: Sequence[Any], quantized: bool) -> tuple[bytes, str | None]:
    """One of the two for weights without files, or else what it may miss. It does not raise."""
    try:
        if (hidden := hidden_weight(models, quantized)) is not None:
            return b"", hidden
        return quantized_checksum(models) if quantized else state_checksum(models), None
    except Exception as error:  # A model can have layers and tensors of any kind.
        return b"", f"a tensor that cannot be read ({error})"


def _checksum(tensors: Iterable[tuple[str, Any]], adders: dict[Any, _Adder] | None = None) -> bytes:
    sha256 = hashlib.sha256()
    if adders is None:
        adders = {}
    log_at_s = time.monotonic() + _SLOW_S
    with torch.inference_mode():
        for name, holder in tensors:
            tensor = holder.data
            sha256.update(f"{name} {tensor.dtype} {tuple(tensor.shape)}".encode())
            if not is_readable(tensor):
                continue
            if tensor.device not in adders:
                adders[tensor.device] = _Adder(tensor.device)
            sums = []
            for words in _chunks(tensor):
                sums.append(adders[tensor.device].add_up(words))
                if time.monotonic() >= log_at_s:
                    log_at_s = time.monotonic() + _SLOW_S
                    _log_slow(name, tensor)
            sha256.update(repr(torch.stack(sums).tolist()).encode())
    return sha256.digest()


def _log_slow(name: str, tensor: Any) -> None:
    logging.getLogger("orbitkv").info(
        "OrbitKV is still computing the checksum of the weights, now of %s (%d MiB). This is slow "
        "for weights in host memory (keep them on the GPU, or allow the start more time)",
        name,
        tensor.nbytes >> 20,
    )


def hidden_weight(models: Iterable[Any], quantized: bool = False) -> str | None:
    """The name of a weight that state_checksum() may miss, or else quantized_checksum().

    This is stricter than covers_all_weights(), because no file stands behind such a checksum.
    """
    for model in models:
        places = set()
        for name, parameter in model.named_parameters():
            for _, tensor in plain_tensors(name, parameter):
                # A quantized layer has empty indices or zero points if its format needs none.
                if tensor.numel() == 0 and quantized and not name.endswith(("weight", "packed")):
                    continue
                if not is_readable(tensor):
                    return str(name)
                # Offloaded layers take turns in one buffer. A view of a weight has another name.
                if (place := (re.sub(r"\d+", "", name), tensor.data_ptr())) in places:
                    return str(name)
                places.add(place)
        for name, module in model.named_modules():
            loose = _loose_weights(module, quantized and _is_quantized(module))
            if not all(any(_reachable("", each, set())) for each in loose.values()):
                return str(name)
        for name, tensor in _state(model):
            if tensor.numel() > 0 and not is_readable(tensor):
                return name
    return None


def is_readable(tensor: Any) -> bool:
    """Whether it has numbers, in ordinary memory. A kernel may have freed that after a copy."""
    if tensor.numel() == 0 or tensor.is_meta or tensor.layout != torch.strided:
        return False
    return not tensor.is_quantized and tensor.untyped_storage().nbytes() > 0


def _loose_weights(module: Any, despite_parameters: bool = False) -> dict[str, Any]:
    """A layer may keep a constant, or a kernel's own form of its weights, in place of parameters.

    Beside parameters, such attributes are lists of those or scratch memory.
    """
    found = {
        name: value
        for name, value in vars(module).items()
        if name.endswith(("weight", "weights")) and not isinstance(value, (int, float, type(None)))
    }
    if despite_parameters or next(module.parameters(), None) is None:
        return found
    return {"weight": found["weight"]} if torch.is_tensor(found.get("weight")) else {}


def _is_quantized(module: Any) -> bool:
    """vLLM and SGLang give every such layer this attribute."""
    method = getattr(module, "quant_method", None)
    return method is not None and not type(method).__name__.startswith("Unquantized")


def _reachable(name: str, value: Any, seen: set[int], depth: int = 0) -> Iterator[tuple[str, Any]]:
    """The tensors in an object. Other layers are left out."""
    if isinstance(value, torch.Tensor):
        yield from plain_tensors(name, value)
        return
    if id(value) in seen or depth == _MAX_DEPTH or callable(value):
        return
    seen.add(id(value))
    entries = value if isinstance(value, dict) else getattr(value, "__dict__", {})
    if isinstance(value, (list, tuple)):
        entries = dict(enumerate(value))
    for key, entry in entries.items():
        if not _NO_WEIGHTS.search(str(key)):
            yield from _reachable(f"{name}.{key}", entry, seen, depth + 1)


def covers_all_weights(models: Iterable[Any]) -> bool:
    """False if a kernel library has taken a layer's weights into memory of its own."""
    return not any(
        not is_readable(tensor) and (tensor.numel() > 0 or name.endswith(".weight"))
        for name, tensor in named_weights(models)
    )


def named_weights(models: Iterable[Any]) -> Iterator[tuple[str, Any]]:
    """Other buffers hold constants, counters or scratch memory."""
    for model in models:
        scales = [
            (name, buffer) for name, buffer in model.named_buffers() if name.endswith("scale")
        ]
        for name, tensor in (*model.named_parameters(), *scales):
            yield from plain_tensors(name, tensor)


def _state(model: Any) -> Iterator[tuple[str, Any]]:
    yield from named_weights([model])
    for prefix, module in model.named_modules():
        for name, buffer in module.named_buffers(recurse=False):
            if name not in module._non_persistent_buffers_set:
                yield from plain_tensors(f"{prefix}.{name}", buffer)
        yield from _reachable(prefix, _loose_weights(module), set())


def is_wrapper(tensor: Any) -> bool:
    """Whether plain_tensors() finds others in it."""
    return hasattr(tensor, "partitions") or hasattr(tensor, "__tensor_flatten__")


def plain_tensors(name: str, tensor: Any) -> Iterator[tuple[str, Any]]:
    """Some quantized and shared parameters keep their bytes in inner tensors."""
    if hasattr(tensor, "partitions"):
        for index, part in tensor.partitions.items():
            yield from plain_tensors(f"{name}.{index}", part)
    elif hasattr(tensor, "__tensor_flatten__"):
        for attribute in tensor.__tensor_flatten__()[0]:
            yield from plain_tensors(f"{name}.{attribute}", getattr(tensor, attribute))
    else:
        yield name, tensor


def _chunks(tensor: Any) -> Iterator[Any]:
    """The tensor's bytes as integers, in the order of memory, so that a transpose needs no copy."""
    axes = sorted(range(tensor.dim()), key=tensor.stride, reverse=True)
    data = tensor.permute(axes).contiguous().as_strided([tensor.numel()], [1]).view(torch.uint8)
    if len(data) % 4 == 0 and data.storage_offset() % 4 == 0:
        data = data.view(torch.int32)
    yield from data.split(_CHUNK_WORDS)


@functools.cache
def _multipliers() -> Any:
    """torch's generators may give other numbers in another release."""
    data = hashlib.shake_128(b"orbitkv weights").digest(8 * _CHUNK_WORDS)
    return torch.frombuffer(bytearray(data), dtype=torch.int64)
