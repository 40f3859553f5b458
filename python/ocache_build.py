"""The build backend (PEP 517) of the package ocache: the Python files and libocache."""

from __future__ import annotations

from orbitkv_build import VERSION, compile_targets, write_wheel

METADATA = f"""\
Metadata-Version: 2.1
Name: ocache
Version: {VERSION}
Summary: Client of the OCache object cache, blocking and asyncio
License: Apache-2.0
Requires-Python: >=3.10
Classifier: Framework :: AsyncIO
Classifier: Operating System :: POSIX :: Linux
Classifier: Typing :: Typed
"""


class UnsupportedOperation(Exception):
    """PEP 517's name for a hook that cannot run."""


def build_wheel(
    wheel_directory: str, config_settings: object = None, metadata_directory: object = None
) -> str:
    (library,) = compile_targets({"ocache:shared_library": "src/client/libocache.so"})
    return write_wheel(
        wheel_directory, "ocache", {"ocache/libocache.so": library}, {"METADATA": METADATA}
    )


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    raise UnsupportedOperation("ocache is built from the whole source tree; build a wheel")
