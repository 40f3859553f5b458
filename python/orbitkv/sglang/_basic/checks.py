"""The engines that basic mode recognizes. It must be safe on a release that nobody has seen, so it
refuses any setting or pool that it does not know to be harmless.

Each check raises with the cause, and does so alike on all ranks.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from typing import Any

from ..._client.errors import Error
from ..._client.layout import Piece
from ..._identity.model import portable
from ..._portable.format import EXACT, SHARE
from .._exact import pieces_of
from .._internals.inputs import model_config, page_keys, server_arguments
from .._options import SGLangOptions
from .._process import FILE_FORMATS
from .._settings import ARGUMENTS

# With these, a page holds more than its tokens decide, the weights can change unseen, or the ranks
# do not read a message in the same step. One that a release has renamed is an unknown setting.
_MUST_BE_OFF = """
    decrypted_config_file dllm_algorithm elastic_ep_backend enable_dp_attention enable_hisparse
    enable_kv_cache_sharding enable_mis enable_paged_experts enable_pd_role_switch enable_prefill_cp
    enable_unified_memory forward_hooks is_embedding speculative_algorithm use_ray
"""
_MUST_BE_ONE = "attn_cp_size attn_dp_size dcp_size moe_dp_size nnodes pp_size"
_MUST_BE_DEFAULT = "disaggregation_mode hicache_storage_key_scheme weight_cache_mode"
_CACHE_DTYPES = ("auto", "bf16", "bfloat16", "fp8_e4m3", "fp8_e5m2")
_POOLS = ("MHATokenToKVPoolHost", "MLATokenToKVPoolHost")
_CALLED_METHODS = ("batch_exists", "batch_get_v1", "batch_set_v1")
# SGLang requires these, but does not call them once interface_v1 is set.
_UNCALLED_METHODS = ("batch_get", "batch_set", "exists", "get", "set")


def arguments() -> Iterator[tuple[str, Any, Any]]:
    """The name, the resolved value and the default of each."""
    given = server_arguments()
    defaults = type(given)(model_path="")
    for name, value in given.resolved_dict().items():
        if hasattr(defaults, name):  # Any other is derived from these.
            yield name, value, getattr(defaults, name)


def _is_supported(name: str, value: Any, default: object) -> bool:
    if name in _MUST_BE_OFF.split():
        return not value
    if name in _MUST_BE_ONE.split():
        return value in (None, 1)
    if name in _MUST_BE_DEFAULT.split():
        return bool(value == default)
    return True


def _obstacles(options: SGLangOptions) -> Iterator[str]:
    given, model = server_arguments(), model_config()
    for name, value, default in arguments():
        is_known = name in ARGUMENTS.kinds or name.startswith("_")
        if not _is_supported(name, value, default):
            yield f"the setting {name}"
        # What SGLang derives for an unknown one by itself only enters the identity.
        elif not is_known and portable(getattr(given, name)) != portable(default):
            yield f"the unknown setting {name}"
    resolved = given.resolved_dict()
    others = {
        "a multimodal model": model.is_multimodal,
        "an encoder-decoder model": model.is_encoder_decoder,
        "a pooling model": not model.is_generation,
        f"the load format '{resolved['load_format']}'": resolved["load_format"] not in FILE_FORMATS,
        f"a cache in {resolved['kv_cache_dtype']}": resolved["kv_cache_dtype"] not in _CACHE_DTYPES,
        SHARE: options.share != EXACT,
    }
    yield from (name for name, is_present in others.items() if is_present)


def check_settings(options: SGLangOptions) -> None:
    if obstacles := ", ".join(_obstacles(options)):
        raise Error(f"basic mode does not support {obstacles}")


def check_interface() -> None:
    from sglang.srt.mem_cache.hicache_storage import HiCacheStorage

    if unknown := sorted(
        HiCacheStorage.__abstractmethods__ - {*_CALLED_METHODS, *_UNCALLED_METHODS}
    ):
        raise Error(f"basic mode lacks the methods {', '.join(unknown)}")
    if missing := [name for name in _CALLED_METHODS if not hasattr(HiCacheStorage, name)]:
        raise Error(f"basic mode needs the methods {', '.join(missing)}")


def check_keys() -> None:
    """Before 0.5.20, SGLang's storage keys had only the tokens."""
    prompt = array("q", [1, 2])
    pairs = (None, None), ("a", None), ("b", None), (None, "a"), (None, "b")
    if len({page_keys(prompt, key, salt, len(prompt))[0] for key, salt in pairs}) < len(pairs):
        raise Error("basic mode needs storage keys that cover extra_key and cache_salt")


def pieces_of_only_pool(pools: list[Any]) -> list[Piece]:
    kinds = [type(each).__name__ for each in pools]
    if len(kinds) != 1 or kinds[0] not in _POOLS:
        raise Error(f"basic mode does not support the host pools {', '.join(kinds)}")
    (pool,) = pools
    pieces = pieces_of(kinds[0], pool, pool.page_size)
    if sum(each.nbytes for each in pieces) != pool.get_dummy_flat_data_page().nbytes:
        raise Error(f"basic mode does not know where {kinds[0]} keeps all bytes of a page")
    return pieces
