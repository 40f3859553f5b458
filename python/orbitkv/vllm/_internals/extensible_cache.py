"""What decides whether vLLM can keep its KV cache in CUDA's virtual memory, from 0.34 on."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from typing import Any, NamedTuple


def is_on_without_connectors(config: Any) -> bool:
    """Lets vLLM decide on a copy, so that we need not repeat its list of conflicting flags.

    Missing hook: an answer of kv_cache_access() that is a preference, and not a demand.
    """
    trial = copy.copy(config)
    trial.kv_transfer_config = None
    trial.cache_config = copy.copy(config.cache_config)
    trial.cache_config._extensible_kv_cache_resolved = False
    trial._resolve_extensible_kv_cache()
    return bool(trial.cache_config.enable_extensible_kv_cache)


def is_only_a_frontend(config: Any) -> bool:
    """Each of several API servers makes a configuration while the engine is starting.

    Missing hook: a public form of these fields.
    """
    parallel = config.parallel_config
    return bool(parallel._api_process_count > 1 and parallel._api_process_rank >= 0)


class Configured(NamedTuple):
    connector_class: Any
    transfer_config: Any
    fields: dict[str, Any]  # A change to these reaches the workers.


def connectors_in(transfer: Any, fields: dict[str, Any] | None = None) -> Iterator[Configured]:
    """The connector, or those in a MultiConnector, which makes their configurations on each use.

    Missing hook: a place for a connector's own decisions in the configuration.
    """
    from vllm.config import KVTransferConfig
    from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory

    children = transfer.get_from_extra_config("connectors", ())
    for child in children:
        yield from connectors_in(KVTransferConfig(**child), child)
    if not children:
        connector_class = KVConnectorFactory.get_connector_class(transfer)
        yield Configured(connector_class, transfer, fields or vars(transfer))
