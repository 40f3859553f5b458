"""Probes for what a host may deny, also to root in a container.

A test has the mark `needs("network", ...)`, or calls `require`. It skips with the reason, and
tools/check-results turns that skip into a failure in CI.
"""

import functools
import subprocess
import sys

import pytest


def succeeds(*command):
    return subprocess.run(command, capture_output=True, timeout=60, check=False).returncode == 0


def may_mount(*unshare):
    """A security module can allow the namespace and still deny the mount."""
    return succeeds(*unshare, "mount", "-t", "tmpfs", "probe", "/tmp")


def may_configure_networks():
    return succeeds("unshare", "--net", "ip", "link", "set", "lo", "up")


def has_pidfds():
    open_own = "import ctypes, os; exit(ctypes.CDLL(None).syscall(434, os.getpid(), 0) < 0)"
    return succeeds(sys.executable, "-c", open_own)


def can_load_mooncake():
    libraries = ["libibverbs.so.1", "libnuma.so.1", f"libpython3.{sys.version_info.minor}.so.1.0"]
    load = f"import ctypes; [ctypes.CDLL(name) for name in {libraries}]"
    return sys.version_info < (3, 14) and succeeds(sys.executable, "-c", load)


PROBES = {
    "network": ("network namespaces", may_configure_networks),
    "mounts": ("mount namespaces", lambda: may_mount("unshare", "--mount")),
    "user_mounts": ("mounts in a user namespace", lambda: may_mount("unshare", "-rm")),
    "users": ("acting as another user", lambda: succeeds("setpriv", "--reuid=54321", "true")),
    "pidfd": ("pidfd_open, of Linux 5.3", has_pidfds),
    "mooncake": ("a Mooncake wheel for this Python, or `tools/deps mooncake`", can_load_mooncake),
}


@functools.cache
def has(name):
    return PROBES[name][1]()


def skip(what):
    pytest.skip(f"unavailable here: {what}")


def require(*names):
    for name in names:
        if not has(name):
            skip(PROBES[name][0])


def private_mounts():
    """The command that runs another in a new mount namespace, as root or as a user."""
    if has("mounts"):
        return ["unshare", "--mount", "--"]
    require("user_mounts")
    return ["unshare", "--map-root-user", "--mount", "--"]
