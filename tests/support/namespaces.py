"""Network namespaces for tests and benchmarks. They need root."""

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Iterator

CLONE_NEWNET = 0x40000000
OWN_NAMESPACE = "/proc/thread-self/ns/net"
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int, action: str) -> None:
    if result != 0:
        code = ctypes.get_errno()
        why = os.strerror(code)
        raise OSError(code, f"cannot {action} a network namespace: {why} (it needs CAP_SYS_ADMIN)")


@contextlib.contextmanager
def _visit(fd: int | None) -> Iterator[None]:
    """Moves this thread to a namespace, or to a new one for None, and back."""
    with open(OWN_NAMESPACE) as home:
        if fd is None:
            _check(_libc.unshare(CLONE_NEWNET), "make")
        else:
            _check(_libc.setns(fd, CLONE_NEWNET), "enter")
        try:
            yield
        finally:
            _check(_libc.setns(home.fileno(), CLONE_NEWNET), "leave")


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True, timeout=60)


class Host(contextlib.ExitStack):
    """A network namespace, which ends when this is closed and its processes have ended."""

    def __init__(self) -> None:
        super().__init__()
        with _visit(None):
            _run("ip link set lo up")
            self.fd = os.open(OWN_NAMESPACE, os.O_RDONLY)
        self.callback(os.close, self.fd)
        self.path = f"/proc/{os.getpid()}/fd/{self.fd}"
        self.inside = ["nsenter", f"--net={self.path}", "--"]  # Runs its arguments on the host.

    def entered(self) -> contextlib.AbstractContextManager[None]:
        """Sockets and processes that this thread creates meanwhile belong to the host."""
        return _visit(self.fd)

    def run(self, command: str) -> None:
        with self.entered():
            _run(command)


class Bridge:
    """A bridge in this thread's namespace, where its methods must run too. Networks are /24."""

    def __init__(self, name: str, address: str):
        self.name = name
        _run(f"ip link add {name} type bridge")
        _run(f"ip addr add {address}/24 dev {name}")
        _run(f"ip link set {name} up")

    def connect(self, port: str, host: Host, interface: str, address: str) -> None:
        """`port` names the bridge's end of the link, and `interface` the host's."""
        _run(f"ip link add {port} type veth peer name {interface} netns {host.path}")
        _run(f"ip link set {port} master {self.name} up")
        host.run(f"ip addr add {address}/24 dev {interface}")
        host.run(f"ip link set {interface} up")


@contextlib.contextmanager
def private_network() -> Iterator[None]:
    """Moves this thread, and so the processes that it starts, to a namespace with only loopback."""
    with Host() as host, host.entered():
        yield
