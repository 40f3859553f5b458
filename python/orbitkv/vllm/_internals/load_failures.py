"""Makes vLLM compute the blocks of a load that has failed."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from .callers import transfer_configs

if TYPE_CHECKING:
    from vllm.config import KVTransferConfig


def recompute_failed_loads(own: KVTransferConfig) -> None:
    """With vLLM's default, "fail", the loss of a manager would fail requests.

    MultiConnector gives its children copies of the configuration, and the scheduler reads the
    original after it has made them. Missing hook: a failure policy for each connector.
    """
    own.kv_load_failure_policy = "recompute"
    for outer in transfer_configs():
        if outer.kv_load_failure_policy != "recompute":
            outer.kv_load_failure_policy = "recompute"
            logging.getLogger("orbitkv").warning(
                "OrbitKV sets the kv_load_failure_policy of %s to recompute", outer.kv_connector
            )
