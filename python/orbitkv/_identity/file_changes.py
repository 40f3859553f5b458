"""Whether a path may have led to other bytes at some time since an engine began to read it.

Engines call an adapter only after they have loaded the model, so there is no earlier state to
compare with. The change times have to do: writing, replacing or renaming a file moves them, and no
program can set them.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from pathlib import Path

# As in Linux.
MAX_LINKS = 40


def first_change(paths: Iterable[Path], since_ns: int) -> Path | None:
    """One of these files or folders that has changed, or a link or folder on the way to one."""
    for path in paths:
        if changed := _change_on_the_way(path, since_ns):
            return changed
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
