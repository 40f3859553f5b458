"""Compares the sums that audited_connector.py has written into a folder."""

import collections
import json
from typing import NamedTuple


class Verdict(NamedTuple):
    right: int  # blocks of hits
    wrong: list[tuple[str, int, int]]  # the file, the admission, and the block's position
    discarded: int  # admissions


def _records(path):
    """An engine may be writing its last line."""
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]]


def audit(folder):
    """A hit's block is right if any pass of any engine has written those bytes for its tokens."""
    written, reads, discarded = collections.defaultdict(set), [], 0
    for path in folder.iterdir():
        records = _records(path)
        void = {each["admission"] for each in records if each["kind"] == "discarded"}
        discarded += len(void)
        for record in records:
            if record["admission"] in void:
                continue
            for position, (key, total) in enumerate(record["blocks"]):
                if record["kind"] == "written":
                    written[key].add(total)
                else:
                    reads.append((key, total, (path.name, record["admission"], position)))
    wrong = [place for key, total, place in reads if total not in written[key]]
    return Verdict(len(reads) - len(wrong), wrong, discarded)
