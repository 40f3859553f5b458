"""Recognizes the requests into which vLLM divides one API call: one for each prompt and sample.

Only their ids relate them. If vLLM changes that format, each request counts as a call of its own.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from ..._identity.model import digest

_SAMPLE = re.compile(r"([0-9]{1,9})_(.+)")
# vLLM appends a random suffix for each prompt, unless it is told not to.
_PROMPT = re.compile(r"(cmpl-.*?)-([0-9]{1,7})(-[0-9a-f]{8})?")


class Sibling(NamedTuple):
    call: str  # A client can choose its call's id, and can repeat it.
    prompt: int
    sample: int


def sibling_of(request_id: str) -> Sibling:
    call, prompt, sample = request_id, 0, 0
    if match := _SAMPLE.fullmatch(call):
        call, sample = match[2], int(match[1])
    if match := _PROMPT.fullmatch(call):
        call, prompt = match[1], int(match[2])
    return Sibling(digest(call), prompt, sample)
