"""Whether a path may have led to other bytes at some time since an engine began to read it.

An adapter learns which files those are only after the load, so there is no earlier
state to compare with. The change times have to do: writing, replacing or renaming a file moves
them, and no program can set them. They can miss the renaming of a folder above the model's, so
that one is held open from before the load.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable
from pathlib import Path

# As in Linux.
MAX_LINKS = 40

# By the start's time and the path. The descriptor keeps a FUSE mount from renumbering the inode.
_held_folders: dict[tuple[int, Path], int] = {}


def hold_folder(name: str, since_ns: int) -> None:
    """Call it before the load. first_change() then reports another folder under that name."""
    path = Path(name).absolute()
    with contextlib.suppress(OSError):  # It may be a name in a hub, or a bucket.
        same = [fd for fd in _held_folders.values() if os.path.samestat(os.fstat(fd), path.stat())]
        _held_folders[since_ns, path] = same[0] if same else os.open(path, os.O_PATH)


def first_change(paths: Iterable[Path], since_ns: int) -> Path | None:
    """One of these files or folders that has changed, or a link or folder on the way to one."""
    for path in paths:
        if changed := _change_on_the_way(path, since_ns):
            return changed
        held = _held_folders.get((since_ns, path.absolute()))
        if held is not None and not os.path.samestat(os.fstat(held), path.stat()):
            return path
    return None


def _change_on_the_way(path: Path, since_ns: int) -> Path | None:
    here, names, links = Path("/"), list(path.absolute().parts), 0
    while names:
        name = names.pop(0)
        if name == "..":
            here = here.parent
            continue
        entry = here / name
        status = entry.lstat()
        if stat.S_ISDIR(status.st_mode) and names:
            if _was_moved(status, here.lstat(), since_ns):
                return entry
        elif status.st_ctime_ns >= since_ns:
            return entry
        if stat.S_ISLNK(status.st_mode):
            links += 1
            if links > MAX_LINKS:
                return entry
            names[:0] = Path(os.readlink(entry)).parts
        else:
            here = entry
    return None


def _was_moved(folder: os.stat_result, parent: os.stat_result, since_ns: int) -> bool:
    """A rename changes the parent, and moves the folder's change time without its mtime.

    A new entry moves both. That is usual in the folders above a model, such as /tmp.
    """
    return (
        parent.st_ctime_ns >= since_ns
        and folder.st_ctime_ns >= since_ns
        and folder.st_ctime_ns != folder.st_mtime_ns
    )
