"""Runs a command that is killed when the thread that started it ends.

This is `setpriv --pdeathsig KILL` for hosts with util-linux before 2.33, such as RHEL 8.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1

if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)) != 0:
    sys.exit(f"prctl: {os.strerror(ctypes.get_errno())}")
for ignored_by_python in signal.SIGPIPE, signal.SIGXFSZ:
    signal.signal(ignored_by_python, signal.SIG_DFL)
os.execvp(sys.argv[1], sys.argv[1:])
