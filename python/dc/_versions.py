"""The versions of files, directories and patterns: texts that differ after a change. That of a missing one is empty."""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress
from typing import Iterable, List

from ._own_files import is_users

# What lies there is not the user's data, and differs between nodes or from moment to moment.
_SYSTEM = ("/proc/", "/sys/", "/etc/", "/bin/", "/lib/", "/usr/bin/", "/usr/lib/", "/usr/lib64/", "/usr/share/")
# A text such as "/scratch" may name a whole file system, and searching that would take hours.
_SEARCHED_MAX = 100_000


def is_users_data(path: str) -> bool:
    return is_users(f"{path}/") and not f"{path}/".startswith(_SYSTEM) and "/__pycache__/" not in f"{path}/"


def is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(directory.rstrip("/") + "/")


def of_file(path: str) -> str:
    """SQLite may commit to a log beside the file, and leave the file as it was. A reader makes an empty log."""
    version = _stamp(path)
    log = version and _stamp(f"{os.path.realpath(path)}-wal")
    return f"{version} {log}" if log and not log.startswith("0 ") else version


def _stamp(path: str) -> str:
    with suppress(OSError, ValueError):
        status = os.stat(path)
        if stat.S_ISREG(status.st_mode):
            return f"{status.st_size} {status.st_mtime_ns}"
    return ""


def of_presence(path: str) -> str:
    """The type of the entry, and that of its target if it is a link."""
    kinds = []
    with suppress(OSError, ValueError):
        kinds.append(stat.filemode(os.lstat(path).st_mode)[0])
        if kinds == ["l"]:
            kinds.append(stat.filemode(os.stat(path).st_mode)[0])
    return "".join(kinds)


def of_listing(directory: str, keep: str) -> str:
    """With the files in it, which a library may then open unseen. `keep` is the path of the kept results, here and below."""
    with suppress(OSError, ValueError):
        return _of_all((os.path.join(directory, name) for name in os.listdir(directory)), directory, keep)
    return ""


def of_name(path: str, keep: str) -> str:
    """Of a file, of all that is below a directory, or of all that a pattern matches."""
    if is_kept(path, keep):
        return ""
    if os.path.exists(path):
        return of_file(path) or _of_all(_below(path, keep), path, keep)
    if not any(sign in path for sign in "*?["):
        return ""
    import glob

    # The name of the working directory may have such signs too.
    root = os.path.dirname(path)
    while not os.path.isdir(root):
        root = os.path.dirname(root)
    if root == "/":
        return ""
    # Before Python 3.10.5 a text such as [step-1] is an invalid pattern.
    with suppress(ValueError, re.error):
        matches = glob.glob(glob.escape(root) + path[len(root) :], recursive=True)
        return _of_all([*matches, *(it for match in matches for it in _below(match, keep))], root, keep)
    return ""


def is_kept(path: str, keep: str) -> bool:
    return path in (keep, f"{keep}-journal")


def _below(top: str, keep: str) -> List[str]:
    """Leaves out a directory such as the home or /tmp, which holds much else and changes in every run."""
    found: List[str] = []
    seen = set()
    for directory, directories, files in os.walk(top, followlinks=True):
        real = os.path.realpath(directory)
        is_wide = is_within(os.getcwd(), real) or is_within(os.path.realpath(keep), real) or _is_public(real)
        if real in seen or is_wide or not is_users_data(real):
            directories.clear()
            continue
        seen.add(real)
        directories.sort()
        found += [directory, *(os.path.join(directory, name) for name in files)]
        if len(found) > _SEARCHED_MAX:
            return []
    return found


def _of_all(paths: Iterable[str], directory: str, keep: str) -> str:
    # Importing this would slow the start of a worker.
    import hashlib

    entries = sorted({(os.path.relpath(path, directory), _stamp(path)) for path in paths if not is_kept(path, keep)})
    return hashlib.sha256(ascii(entries).encode()).hexdigest()[:32] if entries else ""


def _is_public(directory: str) -> bool:
    with suppress(OSError):
        return bool(os.stat(directory).st_mode & stat.S_ISVTX)
    return False
