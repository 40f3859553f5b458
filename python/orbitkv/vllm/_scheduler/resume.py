"""Tells the managers which of a finished request's windows and states later prompts can use.

"Resume points" in ../README.md states the invariants, and has a worked example.
"""

from __future__ import annotations

from ..._adapter.hints import Hint
from .._common.messages import Question, Turn
from .._common.rules import TEMPLATE_TOKENS
from .prompt import Prompt
from .request import TrackedRequest

# A hit can lie a reply's length after the windows and states of the previous turn's prompt.
_REPLY_TOKENS = 2048
# With the longest suffixes, so many keys fit one request.
_MAX_KEYS = 4096


def retention(request: TrackedRequest, hint: Hint) -> Question:
    """Retains what the same prompt and a longer one need. Saves of these may still be under way."""
    prompt, rules = request.prompt, request.prompt.rules
    hit = rules.floor(request.hit.tokens) if request.hit else 0
    end = min(max(rules.floor(prompt.offered.saved_tokens), hit), prompt.shareable())
    same = min(rules.reusable(prompt.request.num_prompt_tokens), end)
    states = {
        min(tokens, end)
        for tokens in (
            prompt.offered.prompt_state_tokens or hit,
            prompt.offered.newest_state_tokens,
        )
    }
    shorter = min(rules.before_template(prompt.request.num_prompt_tokens), end)
    # A prompt without the template's last tokens, the same prompt and a longer one resume in
    # this order, each where a hit can end.
    assert 0 <= shorter <= same <= end <= prompt.shareable()
    assert shorter % rules.step == same % rules.step == end % rules.step == 0
    keys = prompt.keys_to_resume({shorter, same, end}, states)

    chain = rules.chains[0]
    repeated = min(prompt.request.num_prompt_tokens - TEMPLATE_TOKENS, end)
    blocks = repeated // rules.groups[chain].block_tokens
    if not rules.tails or blocks <= 0:
        return Question(keys, lease=True, hint=hint)
    # The chain ends the last turn, so it comes after the windows that a limit might refuse.
    keys = {number: keys[number] for number in rules.tails + rules.chains if number in keys}
    turn = Turn(chain, prompt.keys(chain, range(blocks - 1, blocks)), rules.tails)
    return Question(keys, lease=True, hint=hint, turn=turn)


def junction(prompt: Prompt) -> Question | None:
    """The report for the point where this prompt leaves an earlier one, as after a system prompt.

    A later prompt that hits there looks like a next turn, and would supersede it.
    """
    rules, request = prompt.rules, prompt.request
    if not rules.tails or rules.retention_tokens != 0:
        return None
    point = rules.floor(request.shared_prefix_boundary)
    if not 0 < point < min(rules.reusable(request.num_prompt_tokens), prompt.shareable()):
        return None
    runs = {number: rules.groups[number].blocks(point) for number in rules.tails}
    keys = {number: prompt.keys(number, run) for number, run in runs.items() if run}
    needed = {number: len(some) for number, some in keys.items()}
    if not 0 < sum(needed.values()) <= _MAX_KEYS:
        return None
    return Question(keys, lease=False, needed=needed)


def passed_partial_block(prompt: Prompt) -> list[Question]:
    """The reports that supersede the partial block and the states from which a prompt went on.

    A report needs one group as its chain, and supersedes nothing of that. So there are two.
    """
    rules = prompt.rules
    if not rules.partial_blocks or rules.retention_tokens != 0:
        return []
    old, new = prompt.progress.resumed_tokens, rules.last_point(prompt.request.num_prompt_tokens)
    if old % rules.step == 0 or not old < new <= prompt.keyed():
        return []
    # A hash names the new point, and the prompt has a token left to compute after it.
    assert new % rules.hash_tokens == 0 and new < prompt.request.num_prompt_tokens
    reports = []
    for chain, groups in (rules.chains[0], rules.states), (rules.states[0], rules.chains):
        keys = dict.fromkeys(groups, prompt.partial_keys([old, new]))
        needed = dict.fromkeys(groups, 1)
        keys[chain], needed[chain] = prompt.partial_keys([new]), 0
        reports.append(Question(keys, lease=False, needed=needed))
    return reports


def resume_point(prompt: Prompt) -> Question | None:
    """The report for Cache.start_resume_point. None if the engine keeps windows at intervals."""
    rules, request = prompt.rules, prompt.request
    if not rules.tails or rules.retention_tokens != 0:
        return None
    end = min(
        rules.floor(max(prompt.offered.saved_tokens, prompt.progress.loaded_tokens)),
        prompt.shareable(),
    )
    if rules.states:
        end = min(end, max(prompt.offered.newest_state_tokens, prompt.progress.loaded_tokens))
    # The earliest point at which this prompt, or its next turn, would resume.
    same = min(rules.before_template(request.num_prompt_tokens), end)
    span = max(rules.groups[number].span or 1 for number in rules.tails)

    first = same - span
    if resumed := max(prompt.progress.own_hit_tokens, prompt.progress.loaded_tokens):
        first = min(first, resumed - span - _REPLY_TOKENS)
    keys_in_step = sum(rules.step // group.block_tokens for group in rules.groups.values())
    longest_run = _MAX_KEYS // keys_in_step * rules.step
    first = max(first, end - longest_run)
    branch = prompt.progress.passed_branch_tokens or request.shared_prefix_boundary
    if branch < same:  # The other branch may be on another host.
        first = max(first, branch)
    first = rules.floor(first)
    if first >= end:
        return None
    # The run begins at a block's edge in every group, has keys throughout, and fits one request.
    assert first % rules.step == 0 and 0 <= first < end <= prompt.shareable()
    assert rules.floor(end) - first <= longest_run
    # It leaves out the windows and states that the other branch needs.
    assert branch >= same or first >= rules.floor(branch)

    keys, needed = {}, dict.fromkeys(rules.chains, 0)
    for number in rules.tails + rules.chains:
        group = rules.groups[number]
        size = group.block_tokens
        keys[number] = prompt.keys(number, range(first // size, end // size))
        if number in rules.tails:
            # A branch inside a step resumes from that step's beginning.
            tokens = end - same + (group.span or 1) + rules.step - size
            needed[number] = -(-tokens // size)
            # It covers the window or state at `same` and at `end`. A 0 would mean a chain.
            assert needed[number] * size >= end - same + (group.span or 1) > 0
    return Question(keys, lease=False, needed=needed)
