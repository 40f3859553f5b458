"""Runs a command under the restrictions of a default Docker container. Needs root.

Process 1 reaps no orphans, like `sleep infinity`, and /dev/shm has 64 MB. The capabilities are
Docker's. io_uring, namespaces, mounts and NUMA policies are denied. Without --network there is
only an IPv4 loopback. All processes and mounts end with the command.
"""

import argparse
import ctypes
import errno
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

# Put the options, "--" and a command after this.
CONTAINER = ["setpriv", "--pdeathsig=KILL", sys.executable, __file__]

DENIED_CALLS = """io_uring_setup io_uring_enter io_uring_register unshare setns mount umount2
    pivot_root open_tree move_mount fsopen mbind set_mempolicy get_mempolicy migrate_pages
    move_pages userfaultfd perf_event_open bpf kcmp pidfd_getfd process_madvise sethostname
    keyctl"""
CAPABILITIES = """chown dac_override fowner fsetid kill setgid setuid setpcap net_bind_service
    net_raw sys_chroot mknod audit_write setfcap"""
MEMLOCK_BYTES = 8 << 20
CLONE_NEWUSER = 0x10000000
# From seccomp.h.
ACT_ALLOW, ACT_ERRNO, FLTATR_CTL_NNP, CMP_MASKED_EQ = 0x7FFF0000, 0x50000, 3, 7


class Comparison(ctypes.Structure):
    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("mask", ctypes.c_uint64),
        ("value", ctypes.c_uint64),
    )


def filter_system_calls():
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ACT_ALLOW))

    def deny(name, code, *conditions):
        number = library.seccomp_syscall_resolve_name(name.encode())
        array = (Comparison * len(conditions))(*conditions)
        added = library.seccomp_rule_add_array(rules, ACT_ERRNO | code, number, len(array), array)
        assert added == 0, f"cannot deny {name}"

    for name in DENIED_CALLS.split():
        deny(name, errno.EPERM)
    # The other kinds of namespace need a capability that is dropped.
    deny("clone", errno.EPERM, Comparison(0, CMP_MASKED_EQ, CLONE_NEWUSER, CLONE_NEWUSER))
    deny("clone3", errno.ENOSYS)
    assert library.seccomp_attr_set(rules, FLTATR_CTL_NNP, 0) == 0  # sudo works in Docker.
    assert library.seccomp_load(rules) == 0


def mount(*words):
    subprocess.run(["mount", *words], check=True)


def prepare(args):
    root = args.root or Path("/")
    if args.root:
        mount("--rbind", "/dev", root / "dev")
        mount("--bind", "-o", "ro", "/sys", root / "sys")
    mount("-t", "proc", "proc", root / "proc")
    mount("-t", "tmpfs", "-o", "size=64m,noexec", "shm", root / "dev/shm")
    for source, target in args.bind:
        inside = root / target.lstrip("/")
        inside.mkdir(parents=True, exist_ok=True)
        mount("--bind", source, inside)
    if not args.network:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        subprocess.run(["ip", "-6", "address", "flush", "dev", "lo"], check=True)
    _, hard = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    if hard == resource.RLIM_INFINITY or hard > MEMLOCK_BYTES:
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (MEMLOCK_BYTES, MEMLOCK_BYTES))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--root", type=Path)
    parser.add_argument("--user", type=int, default=0)
    parser.add_argument("--bind", nargs=2, action="append", default=[], metavar=("FROM", "TO"))
    parser.add_argument("--network", action="store_true", help="the host's, to install packages")
    parser.add_argument("command", nargs="+")
    args = parser.parse_args()
    if os.getpid() != 1:
        spaces = ["--mount", "--pid", "--kill-child", *([] if args.network else ["--net"])]
        os.execvp("unshare", ["unshare", *spaces, sys.executable, *sys.argv])

    prepare(args)
    filter_system_calls()
    command = ["setpriv", "--bounding-set=" + ",+".join(["-all", *CAPABILITIES.split()])]
    if args.root:
        command += ["chroot", args.root]
    command += ["setpriv", f"--reuid={args.user}", f"--regid={args.user}", "--clear-groups"]
    with subprocess.Popen([*command, *args.command]) as child:
        signal.signal(signal.SIGTERM, lambda *_: child.terminate())
    sys.exit(child.returncode)


if __name__ == "__main__":
    main()
