"""docs/design/acceptance.md names, for every promised behaviour, the tests that prove it: they must exist."""

import os
import re
import subprocess
import sys

from harness import ROOT

TEST = r"`(\S+?)::([\w*]+)`"


def document():
    with open(os.path.join(ROOT, "docs", "design", "acceptance.md"), encoding="utf-8") as f:
        return f.read()


def defined(path, name):
    """Whether the file has the function; one in C must be used as well, as its main does."""
    with open(os.path.join(ROOT, "tests", path), encoding="utf-8") as f:
        text = f.read()
    name = name.replace("*", r"\w+")
    if path.endswith(".py"):
        return re.search(rf"^(async )?def {name}\(", text, re.M) is not None
    found = re.findall(rf"^static .*\b({name})\(", text, re.M)
    return found and all(len(re.findall(rf"\b{n}\b", text)) > 1 for n in found)


def test_every_row_has_its_tests():
    rows = re.findall(r"^\|.*", "".join(re.findall(r"^\|---.*\n((?:\|.*\n)+)", document(), re.M)), re.M)
    assert len(rows) >= 30
    for row in rows:
        tests = re.findall(TEST, row)
        assert tests, f"no test in {row}"
        for path, name in tests:
            assert defined(path, name), f"{path} has no {name}"


def test_mutants_are_told_and_their_lines_are_there():
    """That they are noticed takes minutes: ./check mutants. A line that was changed meanwhile is found here."""
    done = subprocess.run([sys.executable, os.path.join(ROOT, "tools", "mutants"), "--list"], capture_output=True, text=True,
                          timeout=60, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stdout + done.stderr
    tests = re.findall(TEST, done.stdout)
    assert len(tests) == 10 and set(tests) <= set(re.findall(TEST, document()))
