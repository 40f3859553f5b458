"""memfds as engines send them. Pythons that are built for an old glibc have no os.memfd_create."""

import ctypes
import fcntl
import os

MFD_ALLOW_SEALING, F_ADD_SEALS, F_SEAL_SHRINK = 2, 1033, 2


def memfd(nbytes):
    fd = ctypes.CDLL(None, use_errno=True).memfd_create(b"engine", MFD_ALLOW_SEALING)
    assert fd >= 0, os.strerror(ctypes.get_errno())
    os.ftruncate(fd, nbytes)
    return fd


def sealed_memfd(nbytes):
    fd = memfd(nbytes)
    fcntl.fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK)
    return fd
