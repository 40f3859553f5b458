"""Builds and controls the fake NVIDIA driver of tests/fakecuda."""

import collections
import contextlib
import subprocess

from kvharness import ROOT, wait_for


def cuda_include(major):
    found = sorted(ROOT.glob(f".deps/cuda-{major}/nvidia/*/include"))
    assert found, f"the headers of CUDA {major} are missing: run tools/deps test"
    return found[0]


def compile_c(major, *arguments):
    warnings = ["-Wall", "-Wextra", "-Wconversion", "-Wmissing-prototypes", "-Werror"]
    command = ["cc", "-std=gnu17", "-D_GNU_SOURCE", f"-isystem{cuda_include(major)}", *warnings]
    done = subprocess.run([*command, *arguments], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def build_driver(folder, major=13, *options, source="libcuda.c"):
    """Returns the folder, which then holds libcuda.so.1."""
    library = ["-shared", "-fPIC", "-pthread", "-Wl,-soname,libcuda.so.1"]
    source = ROOT / "tests/fakecuda" / source
    compile_c(major, *library, *options, source, "-o", folder / "libcuda.so.1")
    return folder


class SystemDriver:
    """Stands for the installed driver, which has no switches and no counters."""

    def __init__(self, folder, *switches):
        folder.mkdir()
        self.folder, self.env = folder, {}
        self.set(*switches)

    def set(self, *switches):
        assert not switches, "this test needs the fake driver"


class Driver:
    """The driver as the processes see it that are started with `env`."""

    def __init__(self, library_folder, folder, *switches):
        folder.mkdir()
        self.folder = folder
        self.env = {
            "LD_LIBRARY_PATH": str(library_folder),
            "FAKE_CUDA_DIR": str(folder),
            "CUDA_VISIBLE_DEVICES": "0,1",
        }
        self.set(*switches)

    def set(self, *switches):
        for switch in switches:
            (self.folder / switch).touch()

    def set_times(self, call_ns, copy_ns, bytes_per_s):
        """A process reads them when it initializes the driver."""
        (self.folder / "times").write_text(f"{call_ns} {copy_ns} {bytes_per_s}")

    def count(self, event):
        return self.counts()[event]

    def counts(self):
        log = self.folder / "log"
        return collections.Counter(log.read_text().split() if log.exists() else ())

    def open_handles(self):
        counts = self.counts()
        return counts["open"] - counts["close"]

    @contextlib.contextmanager
    def holding(self):
        """No copy runs. It gives a function that returns once a thread waits for one."""
        before = self.count("held")
        self.set("hold")
        try:
            yield lambda: wait_for(lambda: self.count("held") > before, "a copy to start")
        finally:
            (self.folder / "hold").unlink()
