"""Keeps the tier from sharing chunks that vLLM's keys do not describe.

Those keys have only the names of media items and LoRA adapters. A client can choose an item's name,
and an adapter can be retrained in place, so in another engine a name can stand for other contents.
The tier's hooks show neither, so the requests are taken from vLLM's scheduler.
"""

from __future__ import annotations

import logging
from typing import Any

from .._common.media_keys import item_gap_tokens
from .._internals.engine import Engine


class ContentGuard:
    def __init__(self, vllm_config: Any, engine: Engine | None) -> None:
        self._config, self._engine = vllm_config, engine
        self._is_needed = bool(
            vllm_config.model_config.multimodal_config or vllm_config.lora_config
        )
        self._gap_tokens = item_gap_tokens(vllm_config)
        self._arrived: set[str] = set()  # vLLM's scheduler lists a request only after its hook.
        self._requests: dict[str, Any] = {}  # It forgets one before its last store.
        if self._is_needed:
            logging.getLogger("orbitkv").info(
                "OrbitKVTier caches no request with a LoRA adapter, and a prompt only up to its "
                "first image, audio or video (OrbitKVConnector keys those by their contents)"
            )

    def add(self, request_id: str) -> None:
        if self._is_needed:
            self._arrived.add(request_id)

    def remove(self, request_id: str) -> None:
        self._arrived.discard(request_id)
        self._requests.pop(request_id, None)

    def find_requests(self) -> None:
        """Call it in every step."""
        while self._engine and self._arrived:
            request_id = self._arrived.pop()
            self._requests[request_id] = self._engine.scheduler.requests.get(request_id)

    def may_share(self, key: bytes, context: Any) -> bool:
        if not self._is_needed:
            return True
        self.find_requests()
        request, end = self._requests.get(context.req_id), context.get_offload_key_position(key)
        if request is None or end is None or request.lora_request:
            return False
        config = self._config  # A draft's cache depends on the tokens after a chunk.
        lookahead = max(config.num_hash_lookahead_tokens, config.num_prefill_lookahead_tokens)
        end += max(lookahead, self._gap_tokens)
        return all(end <= item.mm_position.offset for item in request.mm_features)
