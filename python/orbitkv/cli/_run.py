"""Start a vLLM or SGLang server with the cache, and a manager if this host has none.

usage: orbitkv run [MANAGER_FLAG...] -- vllm serve MODEL [FLAG...]
       orbitkv run [MANAGER_FLAG...] -- python -m sglang.launch_server --model-path MODEL [FLAG...]

It adds the adapter's flags, prints them, and replaces itself with the engine. The manager outlives
the engine. None is started if you name a socket, or if the manager is installed as a service.

`orbitkv-cache-manager --help` lists the manager's flags, such as:
  --pool-size SIZE        its memory, such as 200gb or 50% (default: up to 30gb)
  --etcd-endpoints URL    join the cluster of all hosts that name this etcd
  --ssd-cache-path DIR    add an SSD tier
"""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import sys

from .._client.errors import Error
from . import _host_manager
from ._engine_flags import Command
from ._host_manager import say
from ._manager import Failure, printable

_HELP = {"-h", "--help"}


def _split(words: list[str]) -> tuple[list[str], list[str]]:
    """The manager's flags, and the engine's command."""
    if words and not words[0].startswith("-"):
        return [], words
    if "--" not in words:
        return words, []
    return words[: words.index("--")], words[words.index("--") + 1 :]


def _provide_manager(flags: list[str], command: Command) -> None:
    if socket := _host_manager.flag_value(flags, "bootstrap-socket"):
        os.environ["ORBITKV_BOOTSTRAP_SOCKET"] = socket
    if socket or command.names_socket:
        say("starting no manager, because the engine is given a socket")
        if [flag for flag in flags if flag.startswith("-") and "bootstrap-socket" not in flag]:
            say(_host_manager.UNUSED_FLAGS)
        return
    try:
        _host_manager.ensure(flags)
    except (Failure, Error, OSError) as error:
        say(f"warning: {error}")
        say("warning: the engine runs WITHOUT the cache until a manager answers")


def main(words: list[str]) -> int:
    flags, engine = _split(words)
    if _HELP & set(flags):
        print(__doc__, end="")
        return 0
    if not engine:
        print(f"{__doc__}\norbitkv run: put -- before the engine's command", file=sys.stderr)
        return 2
    try:
        command = Command(engine)
        if not shutil.which(engine[0]):
            raise Failure(f"cannot find {engine[0]!r}; activate the engine's environment")
    except Failure as error:
        print(f"orbitkv run: {printable(error)}", file=sys.stderr)
        return 2
    if not _HELP & {word.partition("=")[0] for word in engine}:
        _provide_manager(flags, command)
    say(f"adding {shlex.join(command.added) or 'no flags'}")
    for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_by_python, signal.SIG_DFL)
    try:
        os.execvp(command.words[0], command.words)
    except OSError as error:
        print(f"orbitkv run: cannot run {engine[0]!r}: {error.strerror}", file=sys.stderr)
        return 1
