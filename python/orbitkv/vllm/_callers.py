"""A setting of vLLM's scheduler that no hook reaches. It is found in the callers' frames.

If vLLM's code no longer matches, nothing is changed, and the engine tests fail.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vllm.config import KVTransferConfig


def of_callers(name: str) -> Iterator[Any]:
    """The values of the variables of this name, from the innermost frame outwards."""
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        if name in frame.f_locals:
            yield frame.f_locals[name]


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
