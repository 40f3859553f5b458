"""The messages to SGLang's scheduler that basic mode knows, by the names of their classes."""

from __future__ import annotations

import functools
from typing import Any

import msgspec

from ..._adapter.modes import is_unset

FLUSH = "FlushCacheReqInput"
_REQUEST, _BATCH = "TokenizedGenerateReqInput", "BatchTokenizedGenerateReqInput"
# These change neither the weights nor what a plain request computes from them. A pause is missing
# on purpose: an update can follow it, and a paused engine ends no transfer.
_HARMLESS_MESSAGES = f"""
    {FLUSH} {_REQUEST} {_BATCH} AbortReq CloseSessionReqInput ConfigureLoggingReq
    ContinueGenerationReqInput DestroyWeightsUpdateGroupReqInput ExpertDistributionReq FreezeGCReq
    GetHiCacheL3LayoutReq GetInternalStateReq GetWeightsByNameReqInput
    InitWeightsSendGroupForRemoteInstanceReqInput InitWeightsUpdateGroupReqInput
    LoadLoRAAdapterFromTensorsReqInput LoadLoRAAdapterReqInput OpenSessionReqInput ProfileReq
    SendWeightsToRemoteInstanceReqInput ShutdownReq SlowDownReqInput UnloadLoRAAdapterReqInput
""".split()
# These fields of a request, and of its parameters, are in its keys or do not change its pages.
_HARMLESS_FIELDS = """
    bootstrap_host bootstrap_port bootstrap_room cache_salt disagg_prefill_dp_rank extra_key
    filler_seed http_worker_ipc initial_reasoning_state input_ids input_text kv_hints
    logprob_start_len no_logs priority require_reasoning return_flat_raw_top_logprobs return_logprob
    return_sampling_logprobs return_sampling_mask rid routed_dp_rank routing_key
    sampling_logprobs_mode sampling_params session_id stream time_stats token_ids_logprob
    token_ids_logprob_rows top_logprobs_num
"""
_HARMLESS_PARAMETERS = """
    custom_params ebnf ebnf_full_assistant frequency_penalty ignore_eos ignore_stop_in_reasoning
    is_normalized json_schema logit_bias max_new_tokens min_new_tokens min_p n no_stop_trim
    presence_penalty regex repetition_penalty sampling_seed skip_special_tokens
    spaces_between_special_tokens stop stop_regex stop_regex_max_len stop_regex_strs
    stop_str_max_len stop_strs stop_token_ids stop_token_ids_only stream_interval structural_tag
    temperature top_k top_p watermark
"""
# A model can read the other keys of custom_params.
_HARMLESS_CUSTOM_PARAMETERS = (
    "__sglang_reasoning_end_token_ids",
    "__sglang_reasoning_in_grammar",
    "__sglang_reasoning_open",
    "thinking_budget",
)
_MARKER = "|orbitkv-uncached|"


def is_harmless(message: object) -> bool:
    return type(message).__name__ in _HARMLESS_MESSAGES


def requests_in(message: Any) -> list[Any]:
    if type(message).__name__ == _BATCH:
        return list(message.batch)
    if type(message).__name__ == _REQUEST:
        return [message]
    return []


def unusual_field(request: Any) -> str | None:
    """None for a plain request. A field that a later release adds must have its default."""
    parameters = request.sampling_params
    for owner, harmless in (request, _HARMLESS_FIELDS), (parameters, _HARMLESS_PARAMETERS):
        for name, default in _other_fields(owner.__class__, harmless).items():
            if not is_unset(getattr(owner, name), default):
                return name
    if any(key not in _HARMLESS_CUSTOM_PARAMETERS for key in parameters.custom_params or ()):
        return "custom_params"
    if _MARKER in (request.extra_key or ""):
        return "extra_key"
    return None


def set_apart(request: Any) -> None:
    """It then has no key of a plain request, neither in the radix tree nor in storage."""
    request.extra_key = f"{request.extra_key or ''}{_MARKER}"


@functools.cache
def _other_fields(kind: type, harmless: str) -> dict[str, object]:
    """With their defaults. One without a default must be None."""
    defaults: dict[str, object] = {}
    for field in msgspec.structs.fields(kind):
        if field.name in harmless.split():
            continue
        if field.required:
            defaults[field.name] = None
        elif field.default is msgspec.NODEFAULT:
            defaults[field.name] = field.default_factory()
        else:
            defaults[field.name] = field.default
    return defaults
