"""What the bytes of an SGLang engine's pages depend on.

SGLang's page hashes add the tokens, the cache salt and the LoRA adapter (_lora.py). An entry that
most engines do not need is left out for them, so that their stored pages stay valid.
"""

from __future__ import annotations

import functools
import importlib.metadata
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import torch
from sglang.srt import runtime_context
from sglang.srt.mem_cache.pool_host.mha import MHATokenToKVPoolHost

from .._adapter.options import Options
from .._client.errors import Error
from .._identity.checkpoints import other_checkpoint
from .._identity.code_identity import describe_code, identity_of_ranks
from .._identity.label import Label
from .._identity.model import (
    digest,
    identify_weights,
    model_digest,
    model_folder,
    portable_config,
    rope_depends_on_length,
)
from .._identity.named_files import NamedFiles
from .._portable.format import EXACT
from ._device import DevicePool
from ._process import FILE_FORMATS, environment, identity_of_packages
from ._settings import ARGUMENTS, ENVIRONMENT
from ._weights import WEIGHTS


def engine_identity(
    config: Any, pool: Any, options: Options, loaded_after_ns: int | None = None
) -> dict[str, object]:
    """The identity of the first pool, if it is the only one. See also model_digest()."""
    model, kernel = runtime_context.get_model(), runtime_context.get_exec().kernel
    options.label.model = model.model_path
    weights = _weights(
        model.model_path, model.revision, model.load_format, options, loaded_after_ns, options.label
    )
    files = NamedFiles(loaded_after_ns)
    scales = model.quantization_param_path
    settings = portable_config(runtime_context.process_model_config().hf_config.to_dict())
    # The pool holds all 8-bit types as uint8. The real one ends the model's name.
    logical_dtype = str(config.model_name).rpartition("dtype_")[2]
    identity: dict[str, object] = {
        "engine": f"sglang {importlib.metadata.version('sglang')}",
        "weights": [weights, runtime_context.get_serving().weight_version],
        "config": digest(settings),
        "max_tokens": model.context_length if rope_depends_on_length(settings) else None,
        "implementation": [model.model_impl, runtime_context.get_device().device],
        "dtype": [model.dtype, model.kv_cache_dtype, pool.dtype, logical_dtype],
        "quantization": [model.quantization, scales and files.contents_of(scales)],
        "attention": [
            kernel.attention_backend,
            kernel.prefill_attention_backend,
            kernel.decode_attention_backend,
        ],
        "draft": _draft(options, loaded_after_ns),
        "layout": _layout(pool),
        "layers": [pool.start_layer, pool.layer_num],
        # Where all ranks hold the same bytes, only the first one saves them.
        "tensor_rank": None if config.is_rank_replicated else [config.tp_rank, config.tp_size],
        "pipeline_rank": [config.pp_rank, config.pp_size],
        "context_rank": [config.attn_cp_rank, config.attn_cp_size],
    }
    if changed := _changed_settings(files, known={}):
        identity["settings"] = changed
    return identity | _code(config, options.label, loaded_after_ns)


def _code(config: Any, label: Label, loaded_after_ns: int | None) -> dict[str, str]:
    models = WEIGHTS.scheduler.target_models() if WEIGHTS.scheduler else []
    is_built_in = not any(type(each).__module__.endswith(".transformers") for each in models)
    # Decode servers and later pipeline stages build no encoder, but their pages depend on it.
    has_encoder = runtime_context.process_model_config().is_multimodal
    is_later = config.pp_rank > 0 or runtime_context.get_disagg().disaggregation_mode == "decode"
    code = describe_code(models, is_built_in, has_encoder, has_encoder and is_later)
    return identity_of_ranks([code], 1, label) | identity_of_packages(label, loaded_after_ns)


def settings_with_pools(identity: dict[str, Any], loaded_after_ns: int | None) -> dict[str, str]:
    """The settings of engine_identity(), and those that matter only with several pools."""
    return _changed_settings(NamedFiles(loaded_after_ns), identity.get("settings", {}), "pools")


def pool_identity(config: Any, name: str, pool: Any, settings: dict[str, str]) -> dict[str, object]:
    """The entries that each pool of an engine with several adds to engine_identity()."""
    entries: dict[str, object] = {
        "pool": [name, *_layout(pool), pool.dtype],
        "settings": settings,
        # A pool's count of layers does not tell which ones its stage has.
        "stages": os.environ.get("SGLANG_PP_LAYER_PARTITION") if config.pp_size > 1 else None,
    }
    if name == "mamba" and not isinstance(pool, DevicePool):
        state = pool.buffer_info
        entries["state"] = [[t.dtype, t.shape[2:]] for t in (state.temporal, *state.conv)]
    if is_of_deepseek_v4(pool):
        # These pools hold plain bytes, whose format SGLang also chooses by the GPU.
        entries["rows"] = [pool.layer_num, pool.size_per_token, bool(torch.version.hip)]
        entries["state"] = [[s.dtype, s.ring_size] for s in getattr(pool, "state_infos", ())]
    # Every rank has its own part of these and saves it, even beside a pool that is replicated.
    if name == "mamba" or (name.startswith("draft") and _has_heads(pool)):
        entries["tensor_rank"] = [config.tp_rank, config.tp_size]
    return entries


def _has_heads(pool: Any) -> bool:
    if isinstance(pool, DevicePool):
        return not pool.is_mla
    return isinstance(pool, MHATokenToKVPoolHost)


def is_of_deepseek_v4(pool: Any) -> bool:
    """Their subclasses serve other models."""
    return type(pool).__name__ in ("DeepSeekV4PagedHostPool", "DeepSeekV4StateHostPool")


def loaded_files(identity: dict[str, Any]) -> list[object]:
    """The entries that name files, and that all ranks must agree on."""
    settings = identity.get("settings", {})
    named = {name: value for name, value in settings.items() if name in ARGUMENTS.paths}
    code = [identity.get(name) for name in ("code", "packages")]
    return [identity["weights"], identity["quantization"], named, *code]


def _layout(pool: Any) -> list[object]:
    if isinstance(pool, DevicePool):
        return pool.layout
    return [type(pool).__name__, pool.layout, pool.storage_format_tag, pool.page_size]


def _weights(
    path: str,
    revision: str | None,
    load_format: str,
    options: Options,
    loaded_after_ns: int | None,
    label: Label | None = None,
) -> str:
    """An engine with a fingerprint spares itself the hash of the files where that loses nothing."""
    in_files = functools.partial(
        _in_files, path, revision, load_format, options, loaded_after_ns, label
    )
    ways: list[Callable[[], str]] = [in_files, WEIGHTS.identify_by_memory]
    if options.model_fingerprint and options.share == EXACT and WEIGHTS.has_plain_weights():
        ways.reverse()
    return identify_weights(path, options.model_fingerprint, *ways)


def _in_files(
    path: str,
    revision: str | None,
    load_format: str,
    options: Options,
    loaded_after_ns: int | None,
    label: Label | None,
) -> str:
    if load_format not in FILE_FORMATS:
        raise Error(f"they are loaded from elsewhere (load format '{load_format}')")
    if runtime_context.get_model().weight_cache_mode != "off":
        raise Error("a weight cache daemon has read the model's files at an unknown time")
    downloads, originals = runtime_context.get_model().download_dir, options.share == EXACT
    contents = model_digest(path, revision, downloads, loaded_after_ns, originals, label)
    if load_format not in ("mistral", "pt"):  # The others read the same files.
        return contents
    checkpoint = other_checkpoint(model_folder(path, revision, downloads), load_format, "hf")
    return digest([contents, checkpoint]) if checkpoint else contents


def _draft(options: Options, loaded_after_ns: int | None) -> list[object]:
    model, draft = runtime_context.get_model(), runtime_context.get_spec()
    path = draft.speculative_draft_model_path
    quantization = draft.speculative_draft_model_quantization
    draft_model: object = path
    # An MTP head is in the target's files, so the target's entries describe it.
    if draft.speculative_algorithm and path not in (None, model.model_path):
        revision = draft.speculative_draft_model_revision
        load_format = draft.speculative_draft_load_format or model.load_format
        # A downloaded model is told by its name and revision, and a folder by its contents.
        config = Path(path, "config.json")
        source = digest(config.read_text()) if config.is_file() else [path, revision]
        draft_model = [_weights(path, revision, load_format, options, loaded_after_ns), source]
    entry = [draft.speculative_algorithm, draft_model]
    if path and quantization not in (None, model.quantization):
        entry.append(quantization)
    other_config = runtime_context.get_context().config_leaf("decrypted_draft_config_file")
    if path and other_config and other_config.strip():
        # transformers looks for a relative name in the draft's folder.
        name = os.path.join(path, other_config.strip())
        entry.append(NamedFiles(loaded_after_ns).contents_of(name))
    return entry


def _changed_settings(files: NamedFiles, known: dict[str, str], *conditions: str) -> dict[str, str]:
    """Digests the settings that matter and are not defaults. `known` ones are not read again."""
    if runtime_context.get_spec().speculative_algorithm not in (None, "NGRAM"):
        conditions += ("draft",)
    if runtime_context.get_mm().trust_mm_content_hashes:
        conditions += ("media",)
    changed = dict(known)
    for settings, fields in ((ARGUMENTS, _arguments(conditions)), (ENVIRONMENT, environment())):
        unknown = [(name, value, default) for name, value, default in fields if name not in known]
        changed |= settings.changed(unknown, conditions, files)
    return dict(sorted(changed.items()))


def _arguments(conditions: tuple[str, ...]) -> Iterator[tuple[str, Any, Any]]:
    """The values are those that SGLang has resolved."""
    kind: Any = type(runtime_context.get_server_args())
    defaults = kind(model_path="")
    for name in defaults.__struct_fields__:
        if ARGUMENTS.matters(name, conditions):
            yield name, runtime_context.get_context().config_leaf(name), getattr(defaults, name)
