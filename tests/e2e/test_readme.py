"""The commands that README.md, docs/reference/object/performance.md and tests/sim/README.md show are run: as they stand, but with the ports of a test's
node and smaller numbers. A command that no rule here knows fails the test."""

import os
import re
import subprocess
import sys

import pytest

from cli import clean_env
from harness import ROOT, binary

FILES = (
    "README.md",
    "CONTRIBUTING.md",
    "docs/how-to/install.md",
    "docs/reference/object/performance.md",
    "tests/sim/README.md",
    "bench/README.md",
)


def commands():
    """[(document, command)] of all indented and ``` blocks that call something of ours, or curl."""
    found = []
    for path in FILES:
        with open(os.path.join(ROOT, path), encoding="utf-8") as f:
            for line in f:
                m = re.match(
                    r"^    (?:sudo )?((?:\./|build[-/]|tools/|bench/|curl |meson |ninja )[^#\n]*)",
                    line,
                )
                if m:
                    found.append((path, m.group(1).strip()))
    return found


def shell(command, cwd, env):
    done = subprocess.run(
        ["bash", "-c", command],
        cwd=cwd,
        env=env,
        capture_output=True,
        text=True,
        timeout=120,
        stdin=subprocess.DEVNULL,
    )
    assert done.returncode == 0, (command, done.stdout[-500:], done.stderr[-500:])
    return done.stdout


@pytest.fixture
def place(tmp_path):
    """A folder where build/ is the build under test."""
    build = os.path.dirname(os.path.dirname(os.path.dirname(binary())))
    for name in ("bench", "tools", "check", "quickstart", "tests"):
        os.symlink(os.path.join(ROOT, name), tmp_path / name)
    os.symlink(build, tmp_path / "build")
    return tmp_path


@pytest.mark.parametrize("simulators", [False, pytest.param(True, marks=pytest.mark.long)])
def test_commands_of_the_documents(place, new_node, simulators):
    node = new_node(directory=place / "data")
    env = clean_env(OCACHECLI_ADDR=f"127.0.0.1:{node.grpc_port}")
    stages = re.findall(
        r"^(\w+) +(?:short|all|long|named) ", shell("./check --help", place, env), re.M
    )
    seen = commands()
    assert {path for path, _ in seen} >= {
        "README.md",
        "docs/reference/object/performance.md",
        "tests/sim/README.md",
    }
    for path, command in seen:
        words = command.split()
        if words[0].startswith("build/tests/sim/") != simulators:
            continue
        if "/v1/completions" in command:
            pass  # It needs an engine; tests/kv/engine/test_one_command.py has those.
        elif words[0] == "curl" or words[0] == "build/src/apps/ocachecli":
            small = re.sub(
                r"--num-ops \d+", "--num-ops 500", command.replace(":9001", f":{node.http_port}")
            )
            shown = shell(small.replace("curl ", "curl --fail ", 1), place, env)
            assert shown or "-X PUT" in command, command
        elif words[0].startswith("build/tests/sim/"):
            command = command.replace("--capacity 1000", "--capacity 32")
            seeds = 1 if "--scripts" in words else 3  # each seed runs every script
            shell(
                re.sub(r"--seeds \d+", f"--seeds {seeds}", command)
                if "--planted" not in command
                else f"ninja -C build -t query {words[0].removeprefix('build/')}",
                place,
                env,
            )  # ./check --long sim builds and runs it
        elif words[0] == "build/bench/index/index_bench":
            shell(re.sub(r"-n \d+", "-n 1000", command), place, env)
        elif words[0] in ("bench/run", "bench/versus", "bench/headline"):
            usage = shell(f"{words[0]} --help", place, env)
            for option in re.findall(r"--[a-z]+", command):
                assert option in usage, command
        elif words[0].startswith("bench/kv/"):
            usage = shell(f"{sys.executable} {words[0]} --help", place, env)
            assert all(option in usage for option in re.findall(r"--[a-z-]+", command)), command
        elif words[0] == "./check":
            options = re.findall(r"--[a-z-]+", shell("./check --help", place, env))
            assert all(w in stages + options + ["kv", "object"] for w in words[1:]), command
        elif words[0] in ("./quickstart", "tools/deps"):
            usage = re.findall(rf"^#   {words[0]} (\S+)", (place / words[0]).read_text(), re.M)
            assert set(words[1:]) <= set("|".join(usage).split("|")), command
            shell(f"test -x {words[0]} && bash -n {words[0]}", place, env)
        elif words[0] == "tools/engines":  # ./check engines runs it
            assert all(w in (place / words[0]).read_text() for w in words[1:]), command
        elif words[0] == "tools/gendocs":
            shell(f"{command} --help", place, env)  # test_docs.py runs it
        elif words[0] == "tools/package":  # tests/packages runs it, and the rest of the quick start
            usage = shell("tools/package --help", place, env)
            assert all(w in usage for w in words[1:]), command
        elif words[0] in ("meson", "ninja"):
            pass  # building and installing: what test_install.py does
        else:
            raise AssertionError(f"{path}: nobody runs '{command}'")
