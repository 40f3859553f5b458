"""The build backend (PEP 517): builds liborbitkv and the manager with meson and packs a wheel.

It uses only the standard library, so an installation downloads nothing.
"""

from __future__ import annotations

import base64
import hashlib
import io
import os
import re
import shutil
import subprocess
import sysconfig
import tarfile
import tempfile
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
VERSION = re.findall(r"^  version: '(.+)'", (ROOT / "meson.build").read_text(), re.MULTILINE)[0]
NAME = f"orbitkv-{VERSION}"
METADATA = f"""\
Metadata-Version: 2.1
Name: orbitkv
Version: {VERSION}
Summary: Distributed KV cache for LLM inference: client, vLLM connector and cache manager
License: Apache-2.0
Requires-Python: >=3.9
Classifier: Operating System :: POSIX :: Linux
Classifier: Typing :: Typed
Provides-Extra: mooncake
Requires-Dist: mooncake-transfer-engine-non-cuda==0.3.13.post1; extra == "mooncake"
"""
ENTRY_POINTS = """\
[console_scripts]
orbitkv = orbitkv.cli:main
[sglang.srt.plugins]
orbitkv = orbitkv.sglang:install
"""
SOURCE_FOLDERS = ("bench", "deploy", "examples", "include", "python", "src", "tools")
SOURCE_FILES = ("LICENSE", "README.md", "meson.build", "meson_options.txt", "pyproject.toml")


def compile_targets(targets: dict[str, str]) -> list[bytes]:
    """Builds meson targets, and returns the file in the build folder that each one maps to."""
    # pip isolates a build through PYTHONPATH, which would hide meson's own modules from it.
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    jobs = str(len(os.sched_getaffinity(0)))
    with tempfile.TemporaryDirectory(prefix="orbitkv-build-") as build:
        for step in (
            ["meson", "setup", "-Dtests=disabled", build, str(ROOT)],
            ["meson", "compile", "-C", build, "-j", jobs, *targets],
        ):
            if not shutil.which("meson") or subprocess.run(step, env=env, check=False).returncode:
                raise SystemExit(
                    f"`meson {step[1]}` failed. `tools/deps build` installs what the build needs."
                )
        return [Path(build, path).read_bytes() for path in targets.values()]


def _record(dist_info: str, files: dict[str, bytes]) -> bytes:
    lines = [f"{dist_info}/RECORD,,\n"]
    for name, data in files.items():
        sha256 = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
        lines.append(f"{name},sha256={sha256},{len(data)}\n")
    return "".join(lines).encode()


def write_wheel(
    directory: str, project: str, programs: dict[str, bytes], info: dict[str, str]
) -> str:
    """Packs python/<project>, executable files and the texts of dist-info. Returns the name."""
    package = ROOT / "python" / project
    sources = [*sorted(package.rglob("*.py")), package / "py.typed"]
    dist_info = f"{project}-{VERSION}.dist-info"
    tag = "py3-none-" + re.sub(r"[-.]", "_", sysconfig.get_platform())
    wheel_info = f"Wheel-Version: 1.0\nGenerator: {project}\nRoot-Is-Purelib: false\nTag: {tag}\n"
    files = {
        **{str(path.relative_to(package.parent)): path.read_bytes() for path in sources},
        **programs,
        f"{dist_info}/LICENSE": (ROOT / "LICENSE").read_bytes(),
        **{f"{dist_info}/{name}": text.encode() for name, text in info.items()},
        f"{dist_info}/WHEEL": wheel_info.encode(),
    }
    files[f"{dist_info}/RECORD"] = _record(dist_info, files)
    wheel_name = f"{project}-{VERSION}-{tag}.whl"
    with zipfile.ZipFile(Path(directory) / wheel_name, "w") as wheel:
        for name, data in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (0o100755 if name in programs else 0o100644) << 16
            wheel.writestr(entry, data, zipfile.ZIP_DEFLATED)
    return wheel_name


def mooncake_adapter() -> bytes:
    # pip replaces this first line with the path of the Python that it installs for.
    return b"#!python\n" + (ROOT / "python/orbitkv_mooncake.py").read_bytes().partition(b"\n")[2]


def build_wheel(
    wheel_directory: str, config_settings: object = None, metadata_directory: object = None
) -> str:
    library, manager = compile_targets(
        {
            "orbitkv:shared_library": "src/kv/client/liborbitkv.so",
            "orbitkv-cache-manager:executable": "src/apps/orbitkv-cache-manager",
        }
    )
    programs = {
        "orbitkv/liborbitkv.so": library,
        f"{NAME}.data/scripts/orbitkv-cache-manager": manager,
        f"{NAME}.data/scripts/orbitkv-mooncake-adapter": mooncake_adapter(),
    }
    info = {"METADATA": METADATA, "entry_points.txt": ENTRY_POINTS}
    return write_wheel(wheel_directory, "orbitkv", programs, info)


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    def without_caches(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        return None if entry.name.endswith("__pycache__") else entry

    with tarfile.open(Path(sdist_directory) / f"{NAME}.tar.gz", "w:gz") as sdist:
        for name in SOURCE_FOLDERS + SOURCE_FILES:
            sdist.add(ROOT / name, f"{NAME}/{name}", filter=without_caches)
        info = tarfile.TarInfo(f"{NAME}/PKG-INFO")
        info.size = len(METADATA)
        sdist.addfile(info, io.BytesIO(METADATA.encode()))
    return f"{NAME}.tar.gz"
