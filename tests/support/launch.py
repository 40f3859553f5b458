"""Starts and ends the servers of tests and benchmarks. It needs only the standard library.

Start processes from the main thread: each is killed when the thread that started it ends.
"""

import abc
import contextlib
import functools
import os
import re
import signal
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_S = int(os.environ.get("KV_TEST_DEADLINE_S", "60"))
POLL_S = 0.01 if DEADLINE_S <= 60 else 1  # In an emulated machine, polling takes the CPU.
T = TypeVar("T")


@functools.cache
def with_parent() -> tuple[str, ...]:
    """The start of a command that is killed when the thread that started it ends."""
    setpriv = "setpriv", "--pdeathsig", "KILL"
    with contextlib.suppress(FileNotFoundError):
        if subprocess.run([*setpriv, "true"], capture_output=True, check=False).returncode == 0:
            return setpriv
    return sys.executable, "-IS", str(Path(__file__).with_name("with_parent.py"))


def bypass_proxy() -> None:
    """Clients reach our servers directly, while pip and Go keep the proxy for their downloads."""
    given = os.environ.get("no_proxy") or os.environ.get("NO_PROXY") or ""
    # urllib and older versions of curl know no address ranges.
    ours = ["localhost", "::1", "127.0.0.0/8", *(f"127.0.0.{n}" for n in range(1, 10))]
    if given != "*":
        hosts = dict.fromkeys(host for host in (*ours, *given.split(",")) if host)
        given = ",".join(hosts)
    os.environ.update(no_proxy=given, NO_PROXY=given)


bypass_proxy()


def binary(name: str = "ocache", variable: str = "OCACHE_BIN") -> str:
    """The program that the variable names, else the one in $OCACHE_BUILD, else in build/."""
    build = Path(os.environ.get("OCACHE_BUILD") or ROOT / "build")
    path = os.environ.get(variable) or str(build / "src/apps" / name)
    if not os.access(path, os.X_OK):
        raise RuntimeError(f"no {name} at {path}: build it, or set {variable} or OCACHE_BUILD")
    return path


def program_env(env: Mapping[str, str] | None = None) -> dict[str, str]:
    """The environment without the tests' variables, which ocache would take for options."""
    return {k: v for k, v in (env or os.environ).items() if k not in ("OCACHE_BIN", "OCACHE_BUILD")}


def cpu_seconds(pid: int) -> float:
    """Of the threads that the process has now, to the nanosecond."""
    total_ns = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just ended.
            total_ns += int((task / "schedstat").read_text().split()[0])
    return total_ns / 1e9


def wait_for(
    condition: Callable[[], T | None],
    what: str,
    timeout_s: float = DEADLINE_S,
    poll_s: float = POLL_S,
) -> T:
    """Returns the first true result of condition()."""
    deadline_s = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline_s, f"waited {timeout_s} s for {what}"
        time.sleep(poll_s)
    return result


def request(
    host: str,
    port: int,
    method: str,
    path: str,
    body: bytes | str | None = None,
    *,
    tls: ssl.SSLContext | None = None,
    token: str | None = None,
) -> tuple[int, str]:
    """Returns the status and the text."""
    if tls is None:
        conn = HTTPConnection(host, port, timeout=DEADLINE_S)
    else:
        conn = HTTPSConnection(host, port, timeout=DEADLINE_S, context=tls)
    with contextlib.closing(conn):
        conn.request(method, path, body, {"Authorization": f"Bearer {token}"} if token else {})
        response = conn.getresponse()
        return response.status, response.read().decode()


class Launcher(abc.ABC):
    """A program with a log file. It can be started again after it has ended."""

    inside: Sequence[str] = ()  # A command that runs its arguments, such as nsenter or taskset.
    poll_s: float = POLL_S

    def __init__(self, log_path: str | Path):
        self.log_path = log_path
        self.process: subprocess.Popen[bytes] | None = None

    @abc.abstractmethod
    def invocation(self) -> tuple[list[str], dict[str, str]]:
        """The command line and the environment of the next start."""

    def _child(self) -> subprocess.Popen[bytes]:
        assert self.process is not None, "it is not running"
        return self.process

    @property
    def pid(self) -> int:
        return self._child().pid

    def spawn(self, **options: Any) -> None:
        """The options are those of subprocess.Popen."""
        assert self.process is None, "it is already running"
        command, env = self.invocation()
        command = [*self.inside, *with_parent(), *command]
        with open(self.log_path, "ab") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **options}
            self.process = subprocess.Popen(command, env=env, **options)

    def spawn_and_read_ports(self, path: Path, timeout_s: float = DEADLINE_S) -> dict[str, int]:
        """Returns the contents of its ports file, which it writes once it listens."""

        def read() -> dict[str, int] | None:
            if not path.exists():
                return None
            ports = {name: int(n) for name, n in re.findall(r"(\w+)=(\d+)\n", path.read_text())}
            return ports if {"http", "pid"} <= ports.keys() else None

        path.unlink(missing_ok=True)
        self.spawn()
        return self.wait_until(read, f"the ports file {path}", timeout_s)

    def log(self) -> str:
        path = Path(self.log_path)
        return path.read_text(errors="replace") if path.exists() else ""

    def check_running(self, before: str) -> None:
        code = self._child().poll()
        assert code is None, f"exit status {code} before {before}:\n{self.log()[-16000:]}"

    def wait_until(
        self, condition: Callable[[], T | None], what: str, timeout_s: float = DEADLINE_S
    ) -> T:
        """Like wait_for, but fails at once if the process exits."""

        def check() -> T | None:
            self.check_running(what)
            with contextlib.suppress(ConnectionError):
                return condition()
            return None

        return wait_for(check, what, timeout_s, self.poll_s)

    def pause(self) -> None:
        """Sends SIGSTOP and returns once all threads have stopped."""
        self._child().send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        self._child().send_signal(signal.SIGCONT)

    def wait(self, timeout_s: float = DEADLINE_S) -> int:
        """Waits for an exit that the caller expects, and returns the status."""
        code = self._child().wait(timeout_s)
        self.process = None
        return code

    def stop(self, timeout_s: float = DEADLINE_S) -> int:
        """Sends SIGTERM and returns the exit status."""
        self.resume()  # A SIGCONT during the exit can hang LeakSanitizer, which stops the threads.
        self._child().terminate()
        return self.wait(timeout_s)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.wait()

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.pid)


class Process(Launcher):
    """Any command. `env` is added to this process's environment."""

    def __init__(
        self, log_path: Path, command: Sequence[object], env: dict[str, str] | None = None
    ):
        super().__init__(log_path)
        self.command = [str(word) for word in command]
        self.env = env or {}

    def invocation(self) -> tuple[list[str], dict[str, str]]:
        return self.command, {**os.environ, **self.env}


class Ocache(Launcher):
    """An ocache node with its data in `directory`, and its log and ports file in `work`."""

    host = "127.0.0.1"
    port = 0  # For gRPC. With 0, each start picks a free one.
    program: str | None = None  # None: binary()
    env: Mapping[str, str] | None = None  # None: this process's environment

    def __init__(self, directory: str | Path, work: str | Path, *args: object):
        super().__init__(os.path.join(work, "log"))
        os.makedirs(work, exist_ok=True)
        self.directory, self.work, self.args = str(directory), str(work), list(args)
        self.ports_path = os.path.join(work, "ports")
        self.ports: dict[str, int] = {}
        self.credentials: dict[str, Any] = {}  # For request().

    def command(self) -> list[str]:
        return [
            *(self.program or binary(), "-disk", self.directory),
            *("-listen-addr", f"{self.host}:{self.port}", "-listen-http", f"{self.host}:0"),
            *("-ports-file", self.ports_path, *map(str, self.args)),
        ]

    def invocation(self) -> tuple[list[str], dict[str, str]]:
        return self.command(), program_env(self.env)

    def launch(self, timeout_s: float = DEADLINE_S) -> None:
        """Returns once it listens, which is before it is ready."""
        self.ports = self.spawn_and_read_ports(Path(self.ports_path), timeout_s)
        assert self.ports["pid"] == self.pid

    def wait_ready(self, timeout_s: float = DEADLINE_S) -> None:
        self.wait_until(lambda: self.http("GET", "/ready")[0] == 200, "readiness", timeout_s)

    def http(self, method: str, path: str, body: bytes | None = None) -> tuple[int, str]:
        return request(self.host, self.ports["http"], method, path, body, **self.credentials)

    def metric(self, name: str) -> float:
        """The sum of a metric's series, or one series if `name` has its labels."""
        status, text = self.http("GET", "/metrics")
        assert status == 200, text
        return sum(map(float, re.findall(rf"^{re.escape(name)}(?:{{.*}})? (\S+)$", text, re.M)))
