"""Managers with an SSD tier, and disks that misbehave."""

import os
import struct
import subprocess
from pathlib import Path

from kvharness import wait_for

IDLE_GAUGES = [
    "pool_pinned_bytes",
    "inflight_bytes",
    "query_reserved_bytes",
    "transfer_reserved_bytes",
    "transfer_lock_active",
    "transfer_completion_outstanding",
    "ssd_write_queue_pending",
    "ssd_write_inflight",
    "ssd_prefetch_inflight",
]


def ssd(*directories, capacity="256mb", timeout_ms=60000):
    """Flags. With the long timeout, a loaded machine causes no misses."""
    paths = [f"--ssd-cache-path={directory}" for directory in directories]
    return [*paths, f"--ssd-cache-capacity={capacity}", f"--ssd-read-timeout-ms={timeout_ms}"]


def wait_idle(*managers):
    """Waits until every block has been written or skipped, and nothing is pinned."""

    def idle(manager):
        metrics = manager.metrics()
        return not any(metrics[f"orbitkv_{gauge}"] for gauge in IDLE_GAUGES)

    wait_for(lambda: all(map(idle, managers)), "every gauge to be zero")


def empty_pool(manager):
    wait_idle(manager)
    assert manager.post("/cache/memory/cleanup")[0] == 200
    assert manager.metric("orbitkv_pool_used_bytes") == 0


def tiers(manager):
    name = "orbitkv_cache_tier_block_requests_total"
    return {tier: manager.metric(name, tier=tier) for tier in ("ram", "ssd", "remote", "miss")}


def record(magic, version, body):
    """A record of the SSD format, with its CRC32C."""
    rest, crc = struct.pack("<II", 16 + len(body), version) + body, 0xFFFFFFFF
    for byte in rest:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return magic + struct.pack("<I", crc ^ 0xFFFFFFFF) + rest


def build_fault_library(directory):
    library = directory / "ssd_faults.so"
    source = Path(__file__).with_name("ssd_faults.c")
    subprocess.run(["cc", "-D_GNU_SOURCE", "-shared", "-fPIC", "-o", library, source], check=True)
    return library


class Faults:
    """Switches the faults of ssd_faults.c in the managers that have `env`."""

    def __init__(self, library, directory):
        self.directory = directory
        directory.mkdir()
        self.env = {
            "LD_PRELOAD": str(library),
            "SSD_FAULTS": str(directory),
            "ASAN_OPTIONS": os.environ.get("ASAN_OPTIONS", "") + ":verify_asan_link_order=0",
        }

    def on(self, fault):
        (self.directory / fault).touch()

    def off(self):
        for path in self.directory.iterdir():
            path.unlink()

    def journal(self):
        """(action, path) for each change or sync of a file since on("journal")."""
        lines = (self.directory / "journal").read_text().splitlines()
        return [(action, Path(path)) for action, path in (line.split(" ", 1) for line in lines)]

    def wait_stalled(self):
        wait_for((self.directory / "stalled").exists, "a request to stall")


def slow_manager(kv, bytes_per_s, *flags):
    """Its SSD reads at that rate."""
    faults = Faults(build_fault_library(kv.directory), kv.directory / "slow-faults")
    env = {**faults.env, "SSD_READ_BYTES_PER_S": str(bytes_per_s)}
    return kv.manager("--ssd-backend=threads", *ssd(kv.directory / "slow-ssd"), *flags, env=env)
