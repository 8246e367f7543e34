"""Files that the user names in a directory where others can make names too. crates/sys/src/files has the same rules."""

from __future__ import annotations

import errno
import os
import shutil
import stat
from pathlib import Path
from typing import Optional

_LINKS_MAX = 40


def follow_trusted(path: Path) -> Path:
    """Resolves a path. Refuses it if a stranger has made its last name in a public directory, or one to which that leads."""
    end = path
    for _ in range(_LINKS_MAX):
        try:
            found = end.lstat()
        except (FileNotFoundError, NotADirectoryError):
            return end.parent.resolve() / end.name
        parent = end.parent.stat()
        is_public = parent.st_mode & stat.S_IWOTH or parent.st_mode & stat.S_ISVTX and parent.st_mode & stat.S_IWGRP
        if is_public and found.st_uid not in (os.geteuid(), 0, parent.st_uid):
            raise PermissionError(f"another user has made {end} in a shared directory: choose another name")
        if not stat.S_ISLNK(found.st_mode):
            return end.resolve()
        end = end.parent / os.readlink(end)
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))


def copy_access(old: Path, new: Path) -> None:
    """Gives a file or a tree the group, mode and ACL of the one that it will replace."""
    group = old.stat().st_gid
    try:
        for path in (new, *new.rglob("*")):
            if path.stat().st_gid != group:
                os.chown(path, -1, group)
    except OSError:
        raise PermissionError(f"you are not in group {group}, which {old} would lose: remove it, or name another") from None
    shutil.copymode(old, new)
    for name in ("system.posix_acl_access", "system.posix_acl_default", "system.nfs4_acl"):
        wanted = _acl(old, name)
        if wanted == _acl(new, name):
            continue
        if wanted is None:
            os.removexattr(new, name)
        else:
            os.setxattr(new, name, wanted)


def _acl(path: Path, name: str) -> Optional[bytes]:
    try:
        return os.getxattr(path, name)
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP):
            raise
        return None
