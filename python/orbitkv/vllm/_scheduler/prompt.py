"""One request as the scheduler's side sees it: its keys, and its positions."""

from __future__ import annotations

import functools
import itertools
import os
from collections.abc import Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from ..._client.cache import Namespace
from ..._client.chains import Chain
from ..._client.errors import RateLimitedLog
from .._common import request_params
from .._common.messages import Adapter
from .._common.rules import Rules
from .._internals.media import named_tokens
from .positions import Lookup, Offered, Progress, misorder
from .token_keys import TokenKeys

if TYPE_CHECKING:
    from vllm.v1.request import Request

# About as many as the socket takes at once. Later steps send the rest.
_DESCRIBED_TOKENS = 32768
# Marks the keys that depend on our name of a media item. A client could give that very name to
# another item, on an engine with orbitkv.share_multimodal.
_RENAMED = b"m"

_log = RateLimitedLog()


class Model(NamedTuple):
    """The weights that a request runs with."""

    epoch: int
    adapter: int  # vLLM's id, or 0


@dataclass
class Prompt:
    request: Request
    rules: Rules
    adapter: Future[bytes | None] | None  # the digest of its LoRA adapter
    shares_media: bool  # by vLLM's names
    generation: bytes  # the suffix of the engine's weights
    model: Model
    offers_all: bool = False  # even the stored blocks, because a handoff needs them in the pool
    lookup: Lookup = field(default_factory=Lookup)
    progress: Progress = field(default_factory=Progress)
    offered: Offered = field(default_factory=Offered)
    _described_blocks: int = 0  # The manager has been given the tokens of these.
    _misorder: str | None = None

    @property
    def has_failed_check(self) -> bool:
        return self._misorder is not None

    def check_positions(self) -> bool:
        """If they are out of order, the request has no keys from now on."""
        if self.has_failed_check:
            return False
        positions = self.lookup, self.progress, self.offered
        self._misorder = misorder(self.rules, *positions)
        if self._misorder is None:
            return True
        if os.environ.get("OC_STRICT_CHECKS"):
            raise AssertionError(f"{self._misorder}: {positions}")
        template = "a request is not cached any more, because %s (please report this bug): %s"
        _log.warn(template, self._misorder, positions)
        return False

    def awaits_adapter(self) -> bool:
        """Whether the files of its LoRA adapter are still being read."""
        return self.adapter is not None and not self.adapter.done()

    def named_adapter(self) -> Adapter | None:
        """The LoRA adapter that its keys name."""
        if self.adapter and self.adapter.done() and (digest := self.adapter.result()):
            return Adapter(self.model.adapter, digest)
        return None

    def shareable(self) -> int:
        """The longest hit whose keys other engines can trust."""
        return self.rules.floor(self.keyed())

    def longest_hit(self) -> int:
        """The most tokens that a load could leave the request with."""
        end = self.rules.last_point(self.request.num_tokens)
        return end if end <= self.keyed() else self.shareable()

    def keyed(self) -> int:
        """The leading tokens that have such keys."""
        if self.has_failed_check:
            return 0
        if self.adapter and not (self.adapter.done() and self.adapter.result()):
            return 0
        tokens = self.rules.hashed(self.request)
        # The hash of an image may be a name chosen by the client. A streaming request can gain one.
        if self.request.mm_features and not self.shares_media:
            gap = max(self.rules.lookahead, self.rules.item_gap_tokens)
            tokens = min(tokens, named_tokens(self.request) - gap)
        return max(tokens - tokens % self.rules.hash_tokens, 0)

    @functools.cached_property
    def max_load_tokens(self) -> int:
        return request_params.max_load_tokens(self.request)

    @functools.cached_property
    def max_offload_tokens(self) -> int:
        return request_params.max_offload_tokens(self.request)

    def savable(self) -> int:
        """The leading tokens that have keys, and that the request allows to be saved."""
        limit = self.max_offload_tokens
        return min(self.keyed(), limit - limit % self.rules.hash_tokens)

    def last_savable_point(self) -> int:
        """The longest hit that its saves can give to another request."""
        return self.rules.floor(self.savable())

    def is_cut_short(self) -> bool:
        """Whether an image or the request's limit ends the part that is saved."""
        return self.last_savable_point() < self.rules.reusable(self.request.num_tokens)

    def _suffix(self) -> bytes:
        adapter = self.adapter.result() if self.adapter else b""
        assert adapter is not None
        return adapter + self.generation

    def partial_keys(self, ends: Iterable[int]) -> Chain:
        """In any group, of the blocks that are filled up to so many tokens.

        They have no parent, because a manager would take each for a branch of its prompt.
        """
        hashes, size, suffix = self.request.block_hashes, self.rules.hash_tokens, self._suffix()
        plain, keys = self._unmarked_tokens(), []
        for end in ends:
            key = hashes[end // size - 1] + suffix
            keys.append(key if plain is None or end <= plain else key + _RENAMED)
        return Chain.unlinked(keys)

    def keys(self, group: int, blocks: range) -> Chain:
        suffix = self._suffix()
        if group in self.rules.tails:
            return Chain.unlinked(self._keys(group, blocks, suffix))
        if blocks.start == 0 or not blocks:
            return Chain(self._keys(group, blocks, suffix))
        with_parent = self._keys(group, range(blocks.start - 1, blocks.stop), suffix)
        return Chain(with_parent[1:], b"".join(with_parent[:1]))

    def _keys(self, group: int, blocks: range, suffix: bytes) -> list[bytes]:
        plain = self._unmarked_tokens()
        if plain is None:
            return self._with_suffix(group, blocks, suffix)
        count = max(plain // self.rules.groups[group].block_tokens - blocks.start, 0)
        marked = self._with_suffix(group, blocks[count:], suffix + _RENAMED)
        return self._with_suffix(group, blocks[:count], suffix) + marked

    def _unmarked_tokens(self) -> int | None:
        """None stands for all."""
        if self.shares_media or not self.request.mm_features:
            return None
        return self._text_tokens() - self.rules.lookahead

    def _with_suffix(self, group: int, blocks: range, suffix: bytes) -> list[bytes]:
        if self.rules.own_identity:
            return self._token_keys.keys(blocks, suffix)
        return self.rules.keys(self.request, group, blocks, suffix)

    @functools.cached_property
    def _token_keys(self) -> TokenKeys:
        return TokenKeys(self.request, self.rules)

    def keys_to_resume(self, stops: set[int], state_stops: set[int]) -> dict[int, Chain]:
        """The blocks for hits of so many tokens. States are kept at other points than windows."""
        keys = {}
        for number, group in self.rules.groups.items():
            points = (state_stops if group.rule == "state" else stops) - {0}
            if points and number in self.rules.chains:
                keys[number] = self.keys(number, group.blocks(max(points)))
            elif points:
                runs = (self.keys(number, group.blocks(tokens)) for tokens in sorted(points))
                keys[number] = Chain.unlinked([*dict.fromkeys(itertools.chain(*runs))])
        return keys

    def describe(self, namespace: Namespace, group: int, topic: str) -> None:
        """Sends the new tokens for the manager's KV events, if the hashes cover nothing else."""
        request = self.request
        if self.adapter or self.rules.lookahead or request.cache_salt:
            return
        if not request.prompt_token_ids or request.prompt_embeds is not None:
            return
        size, first = self.rules.groups[group].block_tokens, self._described_blocks
        tokens = min(self.keyed(), self._text_tokens())
        end = min(tokens // size, first + _DESCRIBED_TOKENS // size + 1)
        if end > first:
            parents = self.rules.keys(request, group, range(max(first - 1, 0), first), b"")
            self._described_blocks += namespace.describe(
                self.keys(group, range(first, end)),
                request.all_token_ids[first * size : end * size],
                size,
                parent=b"".join(parents),
                topic=topic,
                hash_bytes=len(request.block_hashes[0]),
            )

    def end_of_media(self) -> int:
        places = (feature.mm_position for feature in self.request.mm_features or ())
        return max((place.offset + place.length for place in places), default=0)

    def _text_tokens(self) -> int:
        offsets = (feature.mm_position.offset for feature in self.request.mm_features)
        tokens: int = min(offsets, default=self.request.num_tokens)
        return tokens
