"""What differs between the releases of vLLM.

Importing this module does not import vLLM.
"""

from __future__ import annotations

import contextlib
import importlib
import logging
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from ..._adapter.startup import name_the_sender
from ..._client.errors import Error, InvalidArgumentError

if TYPE_CHECKING:
    from vllm.v1.kv_cache_interface import KVCacheConfig
    from vllm.v1.request import Request

_OLDEST, _NEWEST = (0, 33), (0, 36)
_OLDEST_FOR_BASIC_MODE = (0, 24)

# vLLM's kinds of cache that are served, each with the manager that it had before vLLM 0.35.
# A subclass may mean anything, so only these very classes count.
MANAGER_OF_SPEC = {
    "AttentionSpec": "FullAttentionManager",
    "FullAttentionSpec": "FullAttentionManager",
    "MLAAttentionSpec": "FullAttentionManager",
    "SlidingWindowSpec": "SlidingWindowManager",
    "SlidingWindowMLASpec": "SlidingWindowManager",
    "ChunkedLocalAttentionSpec": "ChunkedLocalAttentionManager",
    "MambaSpec": "MambaManager",
}
KNOWN_KINDS = {
    *MANAGER_OF_SPEC,
    *MANAGER_OF_SPEC.values(),
    # These came with 0.35 or later.
    "DFlashSlidingWindowManager",
    "NVFP4AttentionSpec",
    "SelfAddressedMLASpec",
}
# The keyword by which a secondary tier gets the primary one: until 0.35, and from 0.36 on.
PRIMARY_TIER_KEYWORDS = ("primary_kv_view", "parent_ctx")


class ReleaseError(Error):
    """The installed vLLM differs from the releases that we know."""


class _ToVllm(logging.Handler):
    """vLLM's handlers print only the loggers below its own."""

    def emit(self, record: logging.LogRecord) -> None:
        target = logging.getLogger("vllm.orbitkv")
        if target.isEnabledFor(record.levelno):
            target.handle(record)


def join_vllms_log() -> None:
    logger = logging.getLogger("orbitkv")
    logging.getLogger("vllm.orbitkv").addFilter(name_the_sender)
    logger.addHandler(_ToVllm())
    logger.setLevel(logger.level or logging.INFO)
    logger.propagate = False


def check_version() -> None:
    """Refuses an older vLLM. A newer one, or a build without a version, is tried."""
    # A checkout without tags calls itself 0.1.dev.
    if (0, 1) < _version() < _OLDEST:
        raise ReleaseError(supported_releases())


def check_version_for_basic_mode() -> None:
    if (0, 1) < _version() < _OLDEST_FOR_BASIC_MODE:
        raise ReleaseError("it needs vLLM {}.{} or later".format(*_OLDEST_FOR_BASIC_MODE))


def is_supported() -> bool:
    return _OLDEST <= _version() <= _NEWEST


def explains(error: Exception) -> bool:
    """Whether a failure at the start may be due to the release, and not to the user."""
    if isinstance(error, InvalidArgumentError):
        return False
    return isinstance(error, ReleaseError) or not is_supported()


def is_within(releases: str) -> bool:
    """For a range of names.py. A later release is held to the newest that we know."""
    if not releases:
        return True
    first, last = releases.split("-")
    oldest = (0, int(first)) if first else _OLDEST
    newest = (0, int(last)) if last else _NEWEST
    return oldest <= min(_version(), _NEWEST) <= newest


@contextlib.contextmanager
def naming_the_releases() -> Iterator[None]:
    """For the start. A name can exist and still have another form than we expect."""
    try:
        yield
    except (ImportError, AttributeError, TypeError) as error:
        raise ReleaseError(f"{error} ({supported_releases()})") from error


def _version() -> tuple[int, ...]:
    text = importlib.import_module("vllm").__version__
    return tuple(map(int, re.findall(r"\d+", text)[:2]))


def supported_releases() -> str:
    text = importlib.import_module("vllm").__version__
    return "orbitkv supports vLLM {}.{} to {}.{}, but this is vLLM {}".format(
        *_OLDEST, *_NEWEST, text
    )


# Groups of layers. Before 0.35 a group has one spec, which may hold one for each layer. The class
# of that spec decides on the manager, and its fields are the manager's parameters.


class CacheGroup(NamedTuple):
    """One of vLLM's groups of layers, in a form that is the same for every supported release."""

    layers: list[str]
    specs: list[Any]  # of all pipeline stages
    manager: str
    policy: Any  # has the manager's parameters


def cache_groups(kv_cache_config: KVCacheConfig) -> dict[int, CacheGroup]:
    """The groups to transfer. vLLM rebuilds the others after any hit."""
    groups = {}
    for number in kv_cache_config.prefix_cacheable_group_ids:
        group: Any = kv_cache_config.kv_cache_groups[number]
        specs = _specs_of_all_stages(kv_cache_config, number)
        if config := manager_config(group):
            manager, policy = config.manager_cls.__name__, config.params
        else:
            manager, policy = MANAGER_OF_SPEC.get(type(specs[0]).__name__, ""), specs[0]
        groups[number] = CacheGroup(group.layer_names, specs, manager, policy)
    return groups


def _specs_of_all_stages(kv_cache_config: Any, number: int) -> list[Any]:
    group = kv_cache_config.kv_cache_groups[number]
    if hasattr(group, "distinct_specs"):  # 0.35
        return list(group.distinct_specs)
    if manager_config(group):
        whole = (kv_cache_config.global_kv_cache_groups or kv_cache_config.kv_cache_groups)[number]
        return list(dict.fromkeys(whole.kv_cache_specs.values()))
    return list(getattr(group.kv_cache_spec, "kv_cache_specs", {"": group.kv_cache_spec}).values())


def manager_config(group: Any) -> Any:
    """None before 0.35."""
    return getattr(group, "manager_config", None)


def context_ranks(vllm_config: Any, group: Any) -> int:
    """Among how many ranks the tokens of each block are divided. Before 0.35 only 1 is served."""
    ranks: int = vllm_config.parallel_config.decode_context_parallel_size
    return ranks if ranks > 1 and group.dcp_sharded else 1


def block_tokens(vllm_config: Any, group: Any) -> int:
    """Those of all ranks together, as the scheduler counts them."""
    tokens: int = getattr(group, "kv_cache_spec", group).block_size
    return tokens * context_ranks(vllm_config, group)


def replay_tokens(group: Any) -> int:
    """The last tokens of every hit that vLLM computes again to rebuild this group."""
    tokens: int = getattr(group, "kv_cache_spec", group).prefix_replay_tokens
    return tokens


def layer_specs(group: Any) -> dict[str, Any]:
    spec = getattr(group, "kv_cache_spec", group)
    if hasattr(spec, "kv_cache_specs"):
        return {name: spec.kv_cache_specs[name] for name in group.layer_names}
    return dict.fromkeys(group.layer_names, spec)


def is_full_attention(group: Any) -> bool:
    """Whether each layer has keys and values for every token, in the usual form."""
    kinds = {type(spec).__name__ for spec in layer_specs(group).values()}
    if config := manager_config(group):
        return config.manager_cls.__name__ == "FullAttentionManager" and kinds <= {"AttentionSpec"}
    return kinds <= {"FullAttentionSpec"}


def max_shards(spec: Any) -> int | None:
    """Among how many tensor ranks a layer's cache can be divided, if vLLM says."""
    return getattr(spec, "max_tp_shards", None)


# The rest.


def skips_reading(request: Request) -> bool:
    """0.33 has only the second attribute."""
    names = ("skip_reading_external_kv", "skip_reading_prefix_cache")
    return any(getattr(request, name, False) for name in names)


def has_lora_embeddings(lora_config: Any) -> bool:
    """The setting came with 0.35."""
    return bool(getattr(lora_config, "enable_embedding_modules", False))


def chunk_ends(context: Any) -> dict[Any, int]:
    """The last token of each key of a tier's request. Each group's first chunk comes first."""
    if hasattr(context, "get_prefix_keys"):  # 0.36
        return {key: context.get_offload_key_position(key) for key in context.get_prefix_keys(None)}
    # Earlier releases have no public way to list the keys.
    return dict(context._offload_key_positions)


def allocate_chunks(job: Any) -> bool:
    """Whether a tier's load has room in the primary tier. Before 0.36 it comes with that room."""
    return not hasattr(job, "materialize") or bool(job.materialize())


def primary_memory(tier: Any) -> memoryview:
    """The chunks of the primary tier, which the manager copies. Missing hook: a public property."""
    view: memoryview = tier._primary_kv_view
    return view


def drops_steps_of_failed_loads() -> bool:
    """Whether vLLM preempts a running request whose load has failed, and drops its steps under way.

    Earlier releases keep the result of the next step. Add a later one after you have read its
    _handle_invalid_blocks(), and tests/kv/engine/test_vllm_step_loads.py has passed with it.
    """
    return _version() == (0, 36)


def is_reviewed() -> bool:
    """Whether the answer above is known to be true of this release, and is not just caution."""
    return (0, 1) < _version() <= (0, 36)


def has_load_limit(scheduler_config: Any) -> bool:
    """The setting came with 0.34."""
    return bool(getattr(scheduler_config, "max_num_inflight_kv_loads", None))


def max_running_requests(scheduler_config: Any) -> int:
    """Only later releases have the first setting."""
    lower_limit = getattr(scheduler_config, "max_num_active_seqs", None)
    return int(lower_limit or scheduler_config.max_num_seqs)


def takes_hits_at(vllm_config: Any, kv_cache_config: Any, tokens: int) -> bool:
    """Whether a load may end at any multiple of so many tokens. It is tested from 0.35 on."""
    if not all(map(manager_config, kv_cache_config.kv_cache_groups)):
        return False
    if vllm_config.aux_output_config.enabled:  # vLLM would refuse the whole hit.
        return False
    return bool(kv_cache_config.cache_hit_alignment_tokens == tokens)


def own_hit_of(block_manager: Any, request: Request) -> int:
    """The tokens that vLLM's prefix cache has now. It takes no references."""
    if hasattr(block_manager, "get_num_cached_tokens"):  # 0.34
        return int(block_manager.get_num_cached_tokens(request))
    find = block_manager.coordinator.find_longest_cache_hit
    return int(find(request.block_hashes, request.num_tokens - 1)[1])


def numbers_media(vllm_config: Any) -> bool:
    """Whether vLLM names media items by a counter of each process, instead of hashing them."""
    media = vllm_config.model_config.multimodal_config
    if media is None or media.mm_processor_cache_gb > 0:
        return False
    encoders = vllm_config.ec_transfer_config
    if _version() >= (0, 36) and encoders and encoders.is_ec_transfer_instance:
        return False
    return not vllm_config.cache_config.enable_prefix_caching


def has_encoder_events(vllm_config: Any) -> bool:
    """0.33 has none."""
    events = getattr(vllm_config, "ec_events_config", None)
    return events is not None and getattr(events, "enable_ec_cache_events", True)
