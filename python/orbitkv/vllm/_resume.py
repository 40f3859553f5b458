"""Tells the managers which windows and states a finished request has made obsolete."""

from __future__ import annotations

from ._messages import Question
from ._prompt import Prompt

# A hit can lie a reply's length after the windows and states of the previous turn's prompt.
_REPLY_TOKENS = 2048
# With the longest suffixes, so many keys fit one request.
_MAX_KEYS = 4096


def resume_point(prompt: Prompt) -> Question | None:
    """The report for Cache.start_resume_point. None if the engine keeps windows at intervals."""
    rules, request = prompt.rules, prompt.request
    if not rules.tails or rules.retention_tokens != 0:
        return None
    end = min(rules.floor(max(prompt.saved, prompt.loaded)), prompt.shareable())
    if rules.states:
        end = min(end, max(prompt.newest_state, prompt.loaded))
    same = min(rules.reusable(request.num_prompt_tokens), end)  # where this prompt would resume
    span = max(rules.groups[number].span or 1 for number in rules.tails)

    first = same - span
    if resumed := max(prompt.own_hit, prompt.loaded):
        first = min(first, resumed - span - _REPLY_TOKENS)
    keys_in_step = sum(rules.step // group.block_tokens for group in rules.groups.values())
    first = max(first, end - _MAX_KEYS // keys_in_step * rules.step)
    branch = prompt.passed_branch or request.shared_prefix_boundary
    if branch < same:  # The other branch may be on another host.
        first = max(first, branch)
    first = rules.floor(first)
    if first >= end:
        return None

    keys, needed = {}, dict.fromkeys(rules.chains, 0)
    for number in rules.tails + rules.chains:
        group = rules.groups[number]
        size = group.block_tokens
        keys[number] = prompt.keys(number, range(first // size, end // size))
        if number in rules.tails:
            # A branch inside a step resumes from that step's beginning.
            tokens = end - same + (group.span or 1) + rules.step - size
            needed[number] = -(-tokens // size)
    return Question(keys, lease=False, needed=needed)
