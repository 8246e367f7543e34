"""Files that the user names in a directory where others can make names too. crates/sys/src/files has the same rules."""

from __future__ import annotations

import errno
import os
import shutil
import stat
from pathlib import Path
from typing import Optional

_LINKS_MAX = 40


def _is_planted(path: Path) -> bool:
    """Whether a stranger has made this name in a public directory."""
    if not os.path.lexists(path):
        return False
    parent = path.parent.stat()
    is_public = parent.st_mode & stat.S_IWOTH or parent.st_mode & stat.S_ISVTX and parent.st_mode & stat.S_IWGRP
    return bool(is_public) and path.lstat().st_uid not in (os.geteuid(), 0, parent.st_uid)


def _is_planted_link(path: Path) -> bool:
    """Whether this is a stranger's link at or below a planted name, which does not lead to that user's own file."""
    if not path.is_symlink():
        return False
    owner = path.lstat().st_uid
    if owner in (os.geteuid(), 0) or path.exists() and path.stat().st_uid == owner:
        return False
    directory = path.parent.resolve()
    return any(map(_is_planted, (path, *path.parents, directory, *directory.parents)))


def follow_trusted(path: Path) -> Path:
    """Resolves a path. Refuses it if its last name is planted, or one to which that leads, or a link on their way."""
    end = path
    for _ in range(_LINKS_MAX):
        if _is_planted(end) or any(map(_is_planted_link, (end, *end.parents))):
            raise PermissionError(f"another user has made {end} in a shared directory: choose another name")
        if not end.is_symlink():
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
