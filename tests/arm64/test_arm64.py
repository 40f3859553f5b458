"""Data goes from x86-64 to arm64 and back. Run these with `./check arm64`."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from launch import ROOT, binary

DEPS = ROOT / ".deps/arm64"
BUILD = Path(binary()).parents[3] / "arm64"
JOBS = "tests/arm64/jobs.py"
MODULES = ("python", "tests/kv", "tests/support")
ENV = {"PYTHONPATH": ":".join(MODULES), "KV_TEST_DEADLINE_S": "600"}
PROGRAMS = ("src/apps/ocache", "src/apps/orbitkv-cache-manager")
LIBRARIES = ("src/client/libocache.so", "src/kv/client/liborbitkv.so")
BOOT = "console=ttyAMA0 quiet panic=-1 root=/dev/vda rw init=/init random.trust_bootloader=on"
INIT = """#!/bin/busybox sh
export PATH=/usr/bin:/bin OCACHE_BUILD=/build {env}
busybox mkdir -p /proc /sys /tmp
busybox mount -t proc proc /proc
busybox mount -t sysfs sysfs /sys
busybox ip link set lo up
busybox date -s @{now}
status=0
{commands}
echo "guest status: $status"
busybox mount -o remount,ro /
busybox poweroff -f
"""


def run(*command, **env):
    env = os.environ | ENV | {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"} | env
    done = subprocess.run(
        command, cwd=ROOT, env=env, input="", capture_output=True, text=True, check=False
    )
    print(done.stdout, done.stderr)
    assert done.returncode == 0, command
    return done.stdout


class Guest:
    """An emulated machine with 64 KiB pages, whose disk is a copy of `root`. It has no network."""

    def __init__(self, folder, programs):
        self.root, self.disk = folder / "root", folder / "disk"
        shutil.copytree(DEPS / "root", self.root, symlinks=True)
        (self.root / "dev").mkdir(exist_ok=True)
        for name in *MODULES, "tests/arm64":
            shutil.copytree(ROOT / name, self.root / name, symlinks=True)
        for name in programs:
            (self.root / "build" / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(BUILD / name, self.root / "build" / name)

    def run(self, *commands):
        env = " ".join(f"{name}={value}" for name, value in ENV.items())
        lines = "\n".join(f"{command} || status=1" for command in commands)
        init = self.root / "init"
        init.write_text(INIT.format(env=env, now=int(time.time()), commands=lines))
        init.chmod(0o755)
        run("mkfs.ext4", "-q", "-b", "4096", "-d", self.root, self.disk, "16G")
        console = run(
            DEPS / "bin/qemu-system-aarch64",
            *("-machine", "virt", "-cpu", "cortex-a72", "-m", "3G", "-nic", "none", "-no-reboot"),
            *("-display", "none", "-monitor", "none", "-serial", "stdio"),
            *("-drive", f"file={self.disk},format=raw,if=none,id=disk,cache=unsafe"),
            *("-device", "virtio-blk-device,drive=disk", "-kernel", DEPS / "Image"),
            *("-append", BOOT),
        )
        assert "guest status: 0" in console
        return console


def test_main_jobs_with_4_kib_pages(tmp_path):
    run(sys.executable, JOBS, tmp_path, "x86")
    python = DEPS / "bin/emulate", DEPS / "root/usr/bin/python3"
    said = run(*python, JOBS, tmp_path, "arm", "x86", OC_EMULATOR=python[0], OCACHE_BUILD=BUILD)
    assert "passed on aarch64 with pages of 4096 bytes" in said
    run(sys.executable, JOBS, tmp_path, "back", "x86", "arm")


def test_main_jobs_with_64_kib_pages(tmp_path):
    guest = Guest(tmp_path, PROGRAMS + LIBRARIES)
    run(sys.executable, JOBS, guest.root / "data", "x86")
    said = guest.run(f"python3 {JOBS} /data arm x86")
    assert "passed on aarch64 with pages of 65536 bytes" in said
    run("debugfs", "-R", f"rdump /data {tmp_path}", guest.disk)
    run(sys.executable, JOBS, tmp_path / "data", "back", "x86", "arm")


def test_unit_tests_with_64_kib_pages(tmp_path):
    programs = run("tools/meson-tests", BUILD, "--print=program", "--any-of=kernel").split()
    assert programs
    Guest(tmp_path, programs).run(*(f"/build/{name}" for name in programs))
