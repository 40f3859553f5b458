"""What vLLM lets its clients do only because it has a KV connector, in every mode of ours.

vLLM expects a trusted proxy in front of such an engine. OrbitKV needs none of that, so a client
gets what it would get if the other connectors were alone. _internals/frontend.py closes the inputs
that the API server accepts; this file has the rules, and the part that the scheduler enforces.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from typing import Any

REMOTE_PREFILL, SETS_REMOTE_PREFILL = "do_remote_prefill", "sets_remote_prefill"
# vLLM shifts the positions of an M-RoPE model by this, also in the blocks of its prefix cache.
_POSITION_DELTA = "mrope_position_delta"

OWN_NAMES = {"OrbitKVConnector"}  # and those of its subclasses


def other_connectors(transfer: Any) -> list[Mapping[str, Any]]:
    """The fields of each connector in this KVTransferConfig that is not ours."""
    if transfer is None:
        return []
    return [each for each in _leaves(vars(transfer)) if each.get("kv_connector") not in OWN_NAMES]


def has_own_connector(transfer: Any) -> bool:
    if transfer is None:
        return False
    return any(each.get("kv_connector") in OWN_NAMES for each in _leaves(vars(transfer)))


def _leaves(fields: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
    children = (fields.get("kv_connector_extra_config") or {}).get("connectors")
    if children is None:
        yield fields
    for child in children or ():
        yield from _leaves(child)


def has_other_consumer(transfer: Any) -> bool:
    return any(each.get("kv_role") != "kv_producer" for each in other_connectors(transfer))


def is_transfer_of_another_connector(params: object) -> bool:
    """NIXL and others mark their transfers with the flag that Announcement.to_params() may set."""
    if not isinstance(params, dict) or not params.get(REMOTE_PREFILL):
        return False
    entry = params.get("orbitkv")
    return not isinstance(entry, dict) or not entry.get(SETS_REMOTE_PREFILL)


def clean_request(request: Any, keeps_position_delta: bool) -> None:
    """Call it when a request arrives. It copies what it changes, which other samples share."""
    params = getattr(request, "kv_transfer_params", None)
    if params is None:
        return
    if not isinstance(params, dict):  # vLLM's scheduler would fail on it.
        request.kv_transfer_params = None
        return
    if _POSITION_DELTA in params and not keeps_position_delta:
        params = {name: value for name, value in params.items() if name != _POSITION_DELTA}
        sampling = request.sampling_params = copy.copy(request.sampling_params)
        sampling.extra_args = {**sampling.extra_args, "kv_transfer_params": params}
    if params.get(REMOTE_PREFILL) and not is_transfer_of_another_connector(params):
        # Our flag is for vLLM's frontend. NIXL would take it for a transfer of its own, and fail.
        params = {name: value for name, value in params.items() if name != REMOTE_PREFILL}
    request.kv_transfer_params = params
