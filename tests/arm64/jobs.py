"""jobs.py FOLDER NEW [OLD...]: the main jobs of both caches, with their data in FOLDER.

It checks what earlier runs stored under the names OLD, and stores and checks more under NEW.
OC_EMULATOR is a command that runs the servers.
"""

import os
import platform
import random
import sys
import tempfile
from pathlib import Path

from kvharness import Manager
from kvssd import empty_pool, ssd, tiers
from launch import Ocache

import ocache
import orbitkv

EMULATOR = os.environ.get("OC_EMULATOR", "").split()
# No multiples of a page.
VALUE_BYTES = (0, 1, 4097, 65537, 3_000_001)
BLOCK_BYTES, BLOCKS = 70_001, 40


class Node(Ocache):
    def command(self):
        return [*EMULATOR, *super().command()]


def content(name, size):
    return random.Random(f"{name} {size}").randbytes(size)


def put_and_get(folder, work, new, old):
    node = Node(folder, work, "-max-disk-usage=256mb", "-workers=2")
    node.launch()
    node.wait_ready()
    with ocache.Client(f"127.0.0.1:{node.ports['grpc']}", timeout=600) as client:
        for size in VALUE_BYTES:
            # Bytes above 127 are negative in a char on x86-64, but not on arm64.
            client.put(f"{new}-é-{size}", content(new, size))
            for name in new, *old:
                assert client.get(f"{name}-é-{size}") == content(name, size), (name, size)
    assert node.http("PUT", "/v1/objects/greeting", new.encode())[0] < 300
    assert node.http("GET", "/v1/objects/greeting") == (200, new)
    assert node.stop() == 0, node.log()


def save_and_restore(folder, work, new, old):
    def keys(name):
        return [content(f"{name} {i}", 32) for i in range(BLOCKS)]

    def check(name):
        out = bytearray(BLOCKS * BLOCK_BYTES)
        assert blocks.restore(keys(name), out) == BLOCKS, manager.log()
        assert out == content(name, len(out)), name

    manager = Manager(work, "manager", work / "socket", ssd(folder), wrap=EMULATOR).start()
    with orbitkv.connect(manager.socket, timeout=600) as cache:
        blocks = cache.namespace("model", BLOCK_BYTES)
        assert blocks.save(keys(new), content(new, BLOCKS * BLOCK_BYTES)) == BLOCKS
        check(new)
        empty_pool(manager)
        for name in new, *old:
            check(name)
        assert tiers(manager)["ssd"] == BLOCKS * (1 + len(old))
    assert manager.stop() == 0, manager.log()
    print(manager.log())


def main(folder, new, *old):
    with tempfile.TemporaryDirectory() as work:
        put_and_get(Path(folder, "objects"), Path(work), new, old)
        save_and_restore(Path(folder, "blocks"), Path(work), new, old)
    print(f"passed on {platform.machine()} with pages of {os.sysconf('SC_PAGESIZE')} bytes")


if __name__ == "__main__":
    main(*sys.argv[1:])
