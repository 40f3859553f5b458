"""The `orbitkv` command."""

from __future__ import annotations

import argparse
import importlib.metadata
import os
import sys
from collections.abc import Sequence

from .._client.errors import Error
from . import _bench, _doctor, _drain, _drop, _gpu_check, _home, _placement, _run, _status, _stop
from ._manager import DEFAULT_ADDRESS, Failure, printable


def _version() -> str:
    try:
        return importlib.metadata.version("orbitkv")
    except importlib.metadata.PackageNotFoundError:
        return "(not installed)"


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="orbitkv",
        description="Run, inspect, test and benchmark a KV cache.",
        epilog="Exit status: 0 on success, 1 if a problem is found, 2 for a usage error.",
    )
    parser.add_argument("--version", action="version", version=f"orbitkv {_version()}")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)
    commands.add_parser("run", help=(_run.__doc__ or "").splitlines()[0])
    modules = {"status": _status, "doctor": _doctor, "bench": _bench, "drop": _drop}
    modules |= {"placement": _placement, "drain": _drain}
    for name, module in modules.items():
        about = (module.__doc__ or "").splitlines()[0]
        command = commands.add_parser(name, help=about, description=module.__doc__)
        command.add_argument(
            "--manager",
            metavar="HOST:PORT",
            default=os.environ.get("ORBITKV_HTTP_ADDR"),
            help="the manager's --http-addr (default: $ORBITKV_HTTP_ADDR, or that of the manager "
            f"at the engine socket, or {DEFAULT_ADDRESS})",
        )
        command.add_argument(
            "--token-file",
            metavar="FILE",
            default=os.environ.get("ORBITKV_HTTP_TOKEN_FILE"),
            help="send the first token of this file (default: $ORBITKV_HTTP_TOKEN_FILE)",
        )
        command.add_argument(
            "--ca",
            metavar="FILE",
            default=os.environ.get("ORBITKV_HTTP_CA"),
            help="use HTTPS and trust these CA certificates (default: $ORBITKV_HTTP_CA)",
        )
        command.add_argument("--json", action="store_true", help="print the result as JSON")
        module.add_arguments(command)
        command.set_defaults(run=module.run)
    about = (_stop.__doc__ or "").splitlines()[0]
    command = commands.add_parser("stop", help=about, description=_stop.__doc__)
    _stop.add_arguments(command)
    command.set_defaults(run=_stop.run)
    commands.add_parser("gpu-check", help=_gpu_check.__doc__)
    return parser


def _find_manager(args: argparse.Namespace) -> str:
    try:
        return _home.http_address(getattr(args, "socket", None)) or DEFAULT_ADDRESS
    except Failure:
        if getattr(args, "engine", None):  # These checks need no manager.
            return DEFAULT_ADDRESS
        raise


def main(argv: Sequence[str] | None = None) -> int:
    words = sys.argv[1:] if argv is None else list(argv)
    if words[:1] == ["gpu-check"]:
        return _gpu_check.main(words[1:])
    try:
        if words[:1] == ["run"]:
            return _run.main(words[1:])
        args = _parser().parse_args(words)
        if "manager" in args and not args.manager:
            args.manager = _find_manager(args)
        return int(args.run(args))
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    except (Failure, Error) as error:
        print(f"orbitkv: {printable(error)}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
