"""The build hook of both Python packages: compiles their C parts with Meson."""

import os
import re
import shutil
import subprocess
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).resolve().parents[1]


def meson(*args: str | Path) -> None:
    # pip isolates a build through PYTHONPATH, which would hide Meson's own modules from it.
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    if not shutil.which("meson") or subprocess.call(["meson", *args], env=env):
        raise SystemExit(f"`meson {args[0]}` failed. `tools/deps build` installs what it needs.")


class NativeParts(BuildHookInterface):  # type: ignore[misc]
    """Adds the files of a folder with the subfolders `package`, `scripts` and `licenses`."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":  # The package then finds its library in the folder `build`.
            return
        # tools/package brings its own files.
        files = Path(os.environ.get("OC_WHEEL_FILES") or self.compile())
        build_data["pure_python"] = False
        # The library is loaded with ctypes, so one wheel serves every version of Python.
        build_data["tag"] = "py3-none-" + re.sub(r"[-.]", "_", sysconfig.get_platform())
        build_data["force_include"][str(files / "package")] = self.metadata.name
        for script in files.glob("scripts/*"):
            build_data["shared_scripts"][str(script)] = script.name
        for text in files.glob("licenses/*"):
            name = f"{self.metadata.name}-{self.metadata.version}.dist-info/licenses/{text.name}"
            build_data["force_include"][str(text)] = name

    def compile(self) -> Path:
        self.work = tempfile.TemporaryDirectory(prefix="ocache-wheel-")  # Deleted at exit.
        files = Path(self.work.name)
        build, jobs = files / "build", str(len(os.sched_getaffinity(0)))
        meson("setup", "-Dtests=disabled", build, ROOT)
        meson("compile", "-C", build, "-j", jobs, *self.config["targets"])
        for folder in ("package", "scripts"):
            (files / folder).mkdir()
            for path in self.config.get(folder, []):
                shutil.copy(build / path, files / folder)
        return files
