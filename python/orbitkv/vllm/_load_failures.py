"""Makes vLLM compute the blocks of a load that has failed."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from .._adapter.frames import of_callers

if TYPE_CHECKING:
    from vllm.config import KVTransferConfig


def recompute_failed_loads(own: KVTransferConfig) -> None:
    """With vLLM's default, "fail", the loss of a manager would fail requests.

    MultiConnector gives its children copies of the configuration, and the scheduler reads the
    original after it has made them.
    """
    own.kv_load_failure_policy = "recompute"
    for config in of_callers("vllm_config"):
        outer: Any = getattr(config, "kv_transfer_config", None)
        if outer and outer.kv_load_failure_policy != "recompute":
            outer.kv_load_failure_policy = "recompute"
            logging.getLogger("orbitkv").warning(
                "OrbitKV sets the kv_load_failure_policy of %s to recompute", outer.kv_connector
            )
