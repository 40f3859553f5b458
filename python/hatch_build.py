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
(MESON_VERSION,) = re.findall(r"meson_version: '>=(.+)'", (ROOT / "meson.build").read_text())


def system_env() -> dict[str, str]:
    """pip isolates a build through PYTHONPATH, which would hide a tool's own modules from it."""
    return {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}


def numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]


def system_has(tool: str, version: str) -> bool:
    try:
        found = subprocess.check_output(
            [tool, "--version"], env=system_env(), text=True, stderr=subprocess.DEVNULL
        )
    except (OSError, subprocess.CalledProcessError):
        return False
    return numbers(found) >= numbers(version)


def system_has_tools() -> bool:
    return system_has("meson", MESON_VERSION) and system_has("ninja", "1.8.2")


def run_meson(build: Path, targets: list[str]) -> None:
    if not shutil.which("meson"):
        raise SystemExit("Without build isolation, run `pip install meson ninja` first.")
    env = system_env() if system_has_tools() else dict(os.environ)
    variables = subprocess.check_output(["bash", ROOT / "tools/cache-env"], text=True)
    for line in variables.splitlines():
        name, _, value = line.partition("=")
        env[name] = value
    setup = ["meson", "setup", "-Dtests=disabled", str(build), str(ROOT)]
    done = subprocess.run(setup, env=env, stdout=subprocess.PIPE, text=True, check=False)
    if ours := re.search(r"ERROR: Problem encountered: (.*)", done.stdout):
        raise SystemExit(ours[1])
    print(done.stdout, flush=True)
    if done.returncode != 0:
        raise SystemExit("`meson setup` failed. `tools/deps build` installs what it needs.")
    jobs = subprocess.check_output(["bash", ROOT / "tools/jobs"], text=True).strip()
    if subprocess.call(["meson", "compile", "-C", str(build), "-j", jobs, *targets], env=env):
        raise SystemExit("The C code did not compile. The compiler's messages are above.")


class NativeParts(BuildHookInterface):  # type: ignore[misc]
    """Adds the files of a folder with the subfolders `package`, `scripts` and `licenses`."""

    def dependencies(self) -> list[str]:
        """pip fetches these for the build. With the system's tools, an offline build needs none."""
        if system_has_tools():
            return []
        return [f"meson>={MESON_VERSION}", "ninja"]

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
        build = files / "build"
        run_meson(build, self.config["targets"])
        for folder in ("package", "scripts"):
            (files / folder).mkdir()
            for path in self.config.get(folder, []):
                shutil.copy(build / path, files / folder)
        return files
