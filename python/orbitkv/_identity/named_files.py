"""Files that an engine's settings name, such as FP8 scales. An identity has their contents.

A path would stay the same when its file is rewritten, and old blocks would then hit.
"""

from __future__ import annotations

import dataclasses
import logging
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .file_changes import first_change
from .file_digests import file_digest
from .unknown import Unknown, unknown


@dataclasses.dataclass(frozen=True)
class NamedFiles:
    # A wall-clock time before the engine began to read the files, if one is known.
    read_after_ns: int | None = None

    def contents_of(self, name: str) -> object:
        """Describes a file or folder. If what the engine read is unknown, nothing matches this."""
        path = Path(name)
        try:
            if path.is_file():
                sources = [path]
                contents: object = file_digest(path)
            elif path.is_dir():
                sources = list(_tree(path))
                files = filter(Path.is_file, sources)
                contents = {str(file.relative_to(path)): file_digest(file) for file in files}
            else:
                return _unknown(name, "is not a local file or folder")
            if self.read_after_ns and first_change(sources, self.read_after_ns):
                return _unknown(name, "has changed since the engine began to start")
        except OSError as error:
            return _unknown(name, f"cannot be read ({error.strerror})")
        return {"contents": contents}

    def replace_paths(self, value: Any) -> Any:
        """Replaces each text within a JSON value that is the path of a regular file."""
        if isinstance(value, dict):
            return {key: self.replace_paths(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.replace_paths(item) for item in value]
        if isinstance(value, str) and os.path.isfile(value):
            return self.contents_of(value)
        return value


def _tree(path: Path, above: tuple[Path, ...] = ()) -> Iterator[Path]:
    """The path and all below it, also through links, but not around a loop of them."""
    yield path
    if path.is_dir() and path.resolve() not in above:
        for entry in sorted(path.iterdir()):
            # Hidden entries, such as .git and a downloader's locks, differ between equal copies.
            if not entry.name.startswith("."):
                yield from _tree(entry, (*above, path.resolve()))


def _unknown(name: str, reason: str) -> str:
    logging.getLogger("orbitkv").warning(
        "a setting names %r, which %s, so the engine shares no blocks with other engines "
        "(restart it with a local path that stays unchanged)",
        name,
        reason,
    )
    return unknown(Unknown.FILES)
