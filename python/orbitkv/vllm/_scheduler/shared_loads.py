"""Lets a request wait for another's load of the same blocks, so that they enter the engine once.

vLLM adds loaded blocks to its prefix cache just before their request's first step. The waiting
request then finds them in its own hit. If the load fails or is aborted, the next request loads.
"""

from __future__ import annotations

import time

from .._internals.scheduling import keep_state_at
from .prompt import Prompt
from .request import State, TrackedRequest


def _hash_at(prompt: Prompt, tokens: int) -> bytes:
    """It covers all tokens up to there, the adapter and the salt."""
    found: bytes = prompt.request.block_hashes[tokens // prompt.rules.hash_tokens - 1]
    return found


def _first_hash(prompt: Prompt, load: range) -> bytes:
    return _hash_at(prompt, min(load.start + prompt.rules.step, load.stop))


class SharedLoads:
    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        # The requests with a load that have not run yet, by the hash of its first block.
        self._loaders: dict[bytes, list[TrackedRequest]] = {}
        self._first_hashes: dict[TrackedRequest, bytes] = {}
        self._waiters: dict[TrackedRequest, set[TrackedRequest]] = {}  # by loader

    def follow(self, request: TrackedRequest) -> None:
        """The request has entered another state."""
        if request.state is State.LOADING:
            first = _first_hash(request.prompt, request.load)
            self._first_hashes[request] = first
            self._loaders.setdefault(first, []).append(request)
        elif request.state is not State.LOAD_ENDED and request in self._first_hashes:
            first = self._first_hashes.pop(request)
            self._waiters.pop(request, None)
            self._loaders[first].remove(request)
            if not self._loaders[first]:
                del self._loaders[first]

    def waiters_of(self, loader: TrackedRequest) -> list[TrackedRequest]:
        return [each for each in self._waiters.get(loader, ()) if each.state is State.ANSWERED]

    def is_second(self, request: TrackedRequest, tokens: range) -> bool:
        """Whether a load of the same whole blocks cannot be shared, because of its partial block.

        This request should then leave out its own, so that further ones can wait for its load.
        """
        prompt, whole = request.prompt, request.prompt.rules.floor(tokens.stop)
        if not tokens.start < whole < tokens.stop:
            return False
        rivals = [
            each
            for each in self._loaders.get(_first_hash(prompt, tokens), ())
            if prompt.rules.floor(each.load.stop) == whole
            and _hash_at(each.prompt, whole) == _hash_at(prompt, whole)
        ]
        return bool(rivals) and not any(_supplies(each, prompt, tokens) for each in rivals)

    def should_wait(self, request: TrackedRequest, tokens: range) -> bool:
        """Whether another load brings the first of the tokens that this request would load."""
        prompt = request.prompt
        loaders = self._loaders.get(_first_hash(prompt, tokens), ())
        loader = next((each for each in loaders if _supplies(each, prompt, tokens)), None)
        if loader is None:
            return False
        self._waiters.setdefault(loader, set()).add(request)
        if prompt.rules.sparse:  # Otherwise vLLM would not cache the loaded windows and states.
            keep_state_at(loader.prompt.request, loader.load.stop)
        if request.shared_load_deadline_s is None:
            request.shared_load_deadline_s = time.monotonic() + self._timeout_s
        return time.monotonic() < request.shared_load_deadline_s


def _supplies(loader: TrackedRequest, prompt: Prompt, tokens: range) -> bool:
    """Whether vLLM's own hit for the prompt will grow, given that both begin with equal blocks."""
    if not prompt.rules.tails:
        return True
    # A load has the windows and states of its end only, so an earlier branch cannot resume.
    end = loader.load.stop
    if end > tokens.stop or _hash_at(prompt, end) != _hash_at(loader.prompt, end):
        return False
    if end % prompt.rules.step:  # vLLM caches a partial block only at the end of its prompt.
        return end == prompt.rules.last_point(loader.prompt.request.num_prompt_tokens)
    # vLLM keeps them at one branch point of each request, and a later one is worth more.
    branch_point = prompt.rules.floor(loader.prompt.request.shared_prefix_boundary)
    return not prompt.rules.sparse or branch_point <= end
