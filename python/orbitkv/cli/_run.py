"""Start a vLLM or SGLang server with the cache, and a manager if this host has none.

usage: orbitkv run [MANAGER_FLAG...] -- vllm serve MODEL [FLAG...]
       orbitkv run [MANAGER_FLAG...] -- python -m sglang.launch_server --model-path MODEL [FLAG...]

It adds the adapter's flags, prints them, and replaces itself with the engine. The manager outlives
the engine, until `orbitkv stop`. In a container, its blocks migrate when the last engine ends.
None is started if you name only a socket, or if the manager is installed as a service.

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
from typing import NoReturn

from .._client.cache import DEFAULT_SOCKET
from .._client.errors import Error
from . import _container, _host_manager, _last_engine
from ._engine_flags import Command
from ._host_manager import HostManager, say
from ._local import SOCKET_VARIABLE
from ._log_relay import LogRelay
from ._manager import Failure, printable

_HELP = {"-h", "--help"}


class _TerminatedError(BaseException):
    """SIGTERM has come before the engine's start."""


def _split(words: list[str]) -> tuple[list[str], list[str]]:
    """The manager's flags, and the engine's command."""
    if words and not words[0].startswith("-"):
        return [], words
    if "--" not in words:
        return words, []
    return words[: words.index("--")], words[words.index("--") + 1 :]


def _choose_manager(flags: list[str], command: Command) -> HostManager | None:
    """None if the user provides it."""
    has_options = any(flag.startswith("-") and "bootstrap-socket" not in flag for flag in flags)
    if given := _host_manager.flag_value(flags, "bootstrap-socket"):
        os.environ[SOCKET_VARIABLE] = given
    socket = os.environ.get(SOCKET_VARIABLE)
    # Options beside a socket are for a manager, unless the environment names another's socket.
    wants_manager = not socket or (has_options and (given or socket == DEFAULT_SOCKET))
    if command.names_socket or not wants_manager:
        say("starting no manager, because the engine is given a socket")
        if has_options:
            say(_host_manager.UNUSED_FLAGS)
        return None
    if not socket or socket == DEFAULT_SOCKET:
        socket = _host_manager.choose_socket()
    if socket != DEFAULT_SOCKET:
        os.environ[SOCKET_VARIABLE] = socket
    return HostManager(flags, socket)


def _ensure(manager: HostManager) -> None:
    try:
        manager.ensure()
    except (Failure, Error, OSError) as error:
        say(f"warning: {error}")
        say("warning: the engine runs WITHOUT the cache until a manager answers")


def _become(command: Command) -> NoReturn:
    say(f"adding {shlex.join(command.added) or 'no flags'}")
    for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_by_python, signal.SIG_DFL)
    try:
        os.execvp(command.words[0], command.words)
    except OSError as error:
        print(f"orbitkv run: cannot run {command.words[0]!r}: {error.strerror}", file=sys.stderr)
        sys.exit(1)


def _on_sigterm(*_: object) -> None:
    _container.hold_signals()
    raise _TerminatedError


def _run_in_container(manager: HostManager, command: Command) -> int:
    presence, relay = _last_engine.Presence(manager.home), LogRelay(manager.home)
    try:
        signal.signal(signal.SIGTERM, _on_sigterm)
        _ensure(manager)
        if not manager.is_ours and not manager.home.state():  # It runs elsewhere, if at all.
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            _become(command)
        _container.hold_signals()
        code = _container.run_engine(lambda: _become(command), relay.start, presence.end)
    except _TerminatedError:
        code = 128 + signal.SIGTERM
    try:
        _last_engine.prepare_for_the_end(manager, presence)
    except (Failure, OSError) as error:
        say(f"warning: {error}")
    relay.finish()
    return code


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
    asks_for_help = _HELP & {word.partition("=")[0] for word in engine}
    if not asks_for_help and (manager := _choose_manager(flags, command)):
        if _container.may_end_with_us():
            return _run_in_container(manager, command)
        _ensure(manager)
        if manager.home.state():
            say("the manager outlives the engine; `orbitkv stop` stops it")
    _become(command)
