"""An engine that registers GPU memory and then waits to be killed. Arguments: socket, action."""

import ctypes
import signal
import sys

import orbitkv
from orbitkv.cli._cuda import Gpu, GpuBuffer

BLOCK_BYTES = 4096

if __name__ == "__main__":
    cache = orbitkv.connect(sys.argv[1], instance="engine", timeout=60)
    pages = GpuBuffer(Gpu(0), BLOCK_BYTES)
    registration = cache.register(pages)
    if sys.argv[2] == "touch":
        ctypes.string_at(pages.address, 1)
    elif sys.argv[2] != "idle":
        blocks = cache.namespace("model", BLOCK_BYTES)
        getattr(blocks, sys.argv[2])([sys.argv[2].encode()], pages)
    signal.pause()
