"""The lines that tools/mutants breaks, and the tests that it names, exist."""

import os
import re
import subprocess
import sys

from harness import ROOT

TEST = r"`(\S+?)::([\w*]+)`"


def defined(path, name):
    """Whether the file has the function; one in C must be used as well, as its main does."""
    with open(os.path.join(ROOT, "tests", path), encoding="utf-8") as f:
        text = f.read()
    name = name.replace("*", r"\w+")
    if path.endswith(".py"):
        return re.search(rf"^(async )?def {name}\(", text, re.M) is not None
    found = re.findall(rf"^static .*\b({name})\(", text, re.M)
    return found and all(len(re.findall(rf"\b{n}\b", text)) > 1 for n in found)


def test_mutants_are_told_and_their_lines_are_there():
    """That they are noticed takes minutes: ./check mutants. A line that was changed meanwhile is found here."""
    done = subprocess.run([sys.executable, os.path.join(ROOT, "tools", "mutants"), "--list"], capture_output=True, text=True,
                          timeout=60, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stdout + done.stderr
    tests = re.findall(TEST, done.stdout)
    assert len(tests) == 14 and all(defined(*test) for test in tests)
