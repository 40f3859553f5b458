"""Lets a request wait for another's load of the same blocks, so that they enter the engine once.

vLLM adds loaded blocks to its prefix cache just before their request's first step. The waiting
request then finds them in its own hit. If the load fails or is aborted, the next request loads.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from .._internals.scheduling import keep_state_at
from .prompt import Prompt
from .request import TrackedRequest


def _hash_at(prompt: Prompt, tokens: int) -> bytes:
    """It covers all tokens up to there, the adapter and the salt."""
    found: bytes = prompt.request.block_hashes[tokens // prompt.rules.hash_tokens - 1]
    return found


def first_hash(prompt: Prompt, load: range) -> bytes:
    return _hash_at(prompt, min(load.start + prompt.rules.step, load.stop))


def _with_same_start(
    prompt: Prompt, tokens: range, loaders: Sequence[TrackedRequest]
) -> list[TrackedRequest]:
    first = first_hash(prompt, tokens)
    return [each for each in loaders if each.first_loaded_hash == first]


def is_second(prompt: Prompt, tokens: range, loaders: Sequence[TrackedRequest]) -> bool:
    """Whether a load of the same whole blocks cannot be shared, because of its partial block.

    This request should then leave out its own, so that further ones can wait for its load.
    """
    whole = prompt.rules.floor(tokens.stop)
    if not tokens.start < whole < tokens.stop:
        return False
    rivals = [
        each
        for each in _with_same_start(prompt, tokens, loaders)
        if prompt.rules.floor(each.load.stop) == whole
        and _hash_at(each.prompt, whole) == _hash_at(prompt, whole)
    ]
    return bool(rivals) and not any(_supplies(each, prompt, tokens) for each in rivals)


def should_wait(
    request: TrackedRequest, tokens: range, loaders: Sequence[TrackedRequest], timeout_s: float
) -> bool:
    """Whether another load brings the first of the tokens that this request would load."""
    prompt = request.prompt
    loaders = _with_same_start(prompt, tokens, loaders)
    loader = next((each for each in loaders if _supplies(each, prompt, tokens)), None)
    if loader is None:
        return False
    request.awaited_loader = loader
    if prompt.rules.sparse:  # Otherwise vLLM would not cache the loaded windows and states.
        keep_state_at(loader.prompt.request, loader.load.stop)
    if request.shared_load_deadline_s is None:
        request.shared_load_deadline_s = time.monotonic() + timeout_s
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
