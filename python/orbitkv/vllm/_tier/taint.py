"""Stops the tier's stores once the engine has computed blocks that do not match their hashes.

Any later request may build on such blocks in vLLM's own caches, and the tier's hooks do not show
which requests do.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from .._internals.media import has_shifted_positions
from .._internals.scheduling import has_streaming_input
from .._start.identity import has_recurrent_state


class TaintWatch:
    def __init__(self, model_config: Any) -> None:
        self._may_shift = model_config.uses_mrope
        self._has_state = has_recurrent_state(model_config)
        self.is_tainted = False

    def check(self, running: Sequence[Any]) -> None:
        """Call it with vLLM's requests in every step, before that step's chunks can be stored."""
        if self.is_tainted:
            return
        if self._may_shift and any(map(has_shifted_positions, running)):
            self._taint("mrope_position_delta but no images", "send the images too")
        elif self._has_state and any(map(has_streaming_input, running)):
            self._taint("streaming input to a recurrent state", "send each turn as its own request")

    def _taint(self, cause: str, cure: str) -> None:
        self.is_tainted = True
        logging.getLogger("orbitkv").warning(
            "OrbitKVTier stores nothing until the engine restarts, because a request has %s "
            "(%s, or use OrbitKVConnector)",
            cause,
            cure,
        )
