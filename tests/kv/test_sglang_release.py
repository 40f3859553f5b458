"""Importing the SGLang backend with a release that it does not support, and the startup check."""

import ast
import re
import subprocess
import sys

import pytest
from kvharness import ROOT

from orbitkv._adapter.names import missing_from

INTERNALS = ROOT / "python/orbitkv/sglang/_internals"


@pytest.mark.parametrize(
    ("version", "error"),
    [
        (None, "orbitkv.sglang needs SGLang 1.0.1 or 1.0.2; install it"),
        ("0.5.23", "orbitkv supports SGLang 1.0.1 or 1.0.2, but this is SGLang 0.5.23"),
        ("1.2.0", "(orbitkv supports SGLang 1.0.1 or 1.0.2, but this is SGLang 1.2.0)"),
    ],
)
def test_the_error_names_the_supported_release(tmp_path, version, error):
    if version:
        metadata = tmp_path / f"sglang-{version}.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text(f"Name: sglang\nVersion: {version}\n")
    command = [sys.executable, "-S", "-c", "import orbitkv.sglang"]
    env = {"PYTHONPATH": f"{ROOT / 'python'}:{tmp_path}"}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=60, check=False)
    assert done.stderr.splitlines()[-1].endswith(error)


@pytest.mark.parametrize(
    ("owner", "call", "is_present"),
    [
        ("textwrap", "indent(text,prefix)", True),
        ("textwrap", "indent(text,prefix,predicate=)", True),
        ("textwrap", "indent(text)", False),
        ("textwrap", "indent(text,prefix,cow_mamba=)", False),
        ("textwrap", "renamed()", False),
        ("textwrap", "TextWrapper(width,placeholder=)", True),
        ("textwrap:TextWrapper", "wrap(text)", True),
        ("textwrap:TextWrapper", "wrap(text,width)", False),
        ("fractions:Fraction", "from_float(number)", True),
    ],
)
def test_the_startup_check_tries_the_arguments_of_a_call(owner, call, is_present):
    assert (missing_from({owner: [call]}) == []) == is_present


def shape_of(name, arguments):
    return name, tuple(each if each.endswith("=") else "" for each in arguments if each)


def test_the_startup_check_lists_each_call_of_sglang_with_its_arguments():
    """These modules run while SGLang serves, when a TypeError would stop it."""
    calls = re.findall(r"(\w+)\(([\w,=]*)\)", (INTERNALS / "names.py").read_text())
    listed = {shape_of(name, arguments.split(",")) for name, arguments in calls}
    of_sglang = re.compile(
        r"(scheduler|tree|request|adder|budget|key|wrapper\.cache|RadixKey|unified_cache_linker)\b"
    )
    of_python = {"get", "is_set", "put", "replace", "startswith", "values"}
    found = set()
    for module in "hooks", "linking", "requests", "resave", "stale", "transfers", "workload":
        nodes = list(ast.walk(ast.parse((INTERNALS / f"{module}.py").read_text())))
        imports = [n for n in nodes if isinstance(n, ast.ImportFrom) and n.level == 0]
        imported = {a.name for n in imports if n.module.startswith("sglang") for a in n.names}
        for node in (each for each in nodes if isinstance(each, ast.Call)):
            function = ast.unparse(node.func)
            name = function.rpartition(".")[2]
            if (function in imported or of_sglang.match(function)) and name not in of_python:
                keywords = [f"{each.arg}=" for each in node.keywords]
                found.add(shape_of(name, ["position"] * len(node.args) + keywords))
    assert ("init_next_round_input", ("", "cow_mamba=")) in found
    assert found - listed == set()
