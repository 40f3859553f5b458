"""Reads the debug line that an engine logs for each request."""

import re
from typing import NamedTuple

from kvharness import wait_for

LINE = re.compile(
    r"OrbitKV request id=(\S*) prompt_tokens=(\d+) engine_hit=(\d+) loaded=(\d+) ram=(\d+) "
    r"ssd=(\d+) remote=(\d+) wait_ms=(\d+\.\d) stop=([a-z_]+)$",
    re.M,
)


class Line(NamedTuple):
    """Without the id and the wait."""

    prompt_tokens: int
    stop: str
    engine_hit: int = 0
    ram: int = 0
    ssd: int = 0
    remote: int = 0


def logged(text):
    """The id, the Line and the wait in milliseconds of each request."""
    requests = []
    for name, *counts, wait_ms, stop in LINE.findall(text):
        prompt_tokens, engine_hit, loaded, *sources = map(int, counts)
        assert loaded == sum(sources), (name, counts)
        requests.append((name, Line(prompt_tokens, stop, engine_hit, *sources), float(wait_ms)))
    assert len(requests) == text.count("OrbitKV request id=")
    return requests


def lines(text):
    return [line for _, line, _ in logged(text)]


def line_of(server, request_id):
    """The only line of that request. A server may reply before it logs."""

    def find():
        return [line for name, line, _ in logged(server.log()) if name == request_id]

    (line,) = wait_for(find, f"the line of {request_id}")
    return line
