"""Why the vLLM connector declines to load or save tokens. `orbitkv doctor` prints these too."""

from __future__ import annotations

import enum

# With this entry of kv_transfer_params set to true, a request loads even a slow hit. In SGLang,
# its id begins with it instead.
ALWAYS_LOAD = "orbitkv.always_load"


class Reason(enum.Enum):
    """Each value has the cause and the cure."""

    ROLE = "this engine's kv_role excludes it (kv_both loads and saves)"
    UNSAFE_ENGINE = (
        "this engine cannot tell whether its blocks are right (see its warning at the start)"
    )
    SHORT_PROMPT = "the prompt does not fill a block (only longer prompts can hit)"
    MEDIA = (
        "they begin with an image, audio or video, and orbitkv.share_multimodal is false (leave it "
        "out)"
    )
    PRUNED_MEDIA = (
        "they begin with an image or video, and with pruning a hit would change this model's "
        "positions (leave out --video-pruning-rate)"
    )
    UNSEEN_MEDIA = (
        "they begin with an image, audio or video whose tensors or encoder adapter the connector "
        "cannot see (send its data, leave out --mm-processor-cache-type shm, and give an adapter "
        "that is loaded again a new name; or see the warning at the start)"
    )
    MEDIA_NAMES_IN_USE = (
        "they begin with an image, audio or video, and KV events or another connector need vLLM's "
        "name for it, which a client can choose (if you trust all clients, set "
        "orbitkv.share_multimodal)"
    )
    NUMBERED_MEDIA = (
        "they begin with an image, audio or video, which vLLM numbers instead of hashing it (leave "
        "out --no-enable-prefix-caching or --mm-processor-cache-gb 0)"
    )
    ADAPTER = (
        "the files of their LoRA adapter are still being read, have changed or are not local "
        "(load adapters before their first request, and a changed one with a new id)"
    )
    UNKNOWN_ORIGIN = (
        "they follow blocks of older weights, a replaced adapter, another connector, shifted "
        "positions or a recurrent state with streaming input (reset vLLM's prefix cache after an "
        "update, put OrbitKV first in a MultiConnector, send a decode engine the images, and send "
        "each turn as its own request)"
    )
    REQUEST = (
        "the request needs them computed (leave out prompt_logprobs and skip_reading_prefix_cache)"
    )
    UNALIGNED_HIT = "vLLM's own hit ends inside a block (leave out --prefix-match-unit)"
    MIN_LOAD_TOKENS = "they are fewer than orbitkv.min_load_tokens (lower it)"
    SLOW_SOURCE = (
        "a prefill was faster than a read from their SSD, peer or shared tier (use a faster link "
        "or disk; to load them anyway, set orbitkv.recompute_slow_hits to false)"
    )
    SHORT_HIT = (
        "their prefill was faster than the steps that a load would have waited (to load them "
        "anyway, set orbitkv.recompute_slow_hits to false)"
    )
    REQUEST_LIMIT = (
        "the request has limited them (leave max_load_tokens and max_offload_tokens out of its "
        "kv_transfer_params)"
    )

    @property
    def label(self) -> str:
        """Its name in metrics."""
        return self.name.lower()
