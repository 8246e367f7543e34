"""Large values, on a worker's side: one memory file for each node, which its workers map. See _blobs.py.

The files have no names, so nothing is left of them whatever dies. Other workers open them through /proc.
"""

from __future__ import annotations

import mmap
import os
import threading
from typing import Any, Callable, Dict, Optional, Tuple

# A path, and the device and inode that it must lead to.
_Place = Tuple[str, int, int]


def memory_file() -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("dc-value")
    # A Python that was built for an old C library.
    return os.open("/dev/shm", os.O_TMPFILE | os.O_RDWR, 0o600)


def _open(place: _Place) -> Optional[int]:
    try:
        found = os.stat(place[0])
        return os.open(place[0], os.O_RDONLY) if (found.st_dev, found.st_ino) == place[1:] else None
    except OSError:
        return None


class Mapped:
    def __init__(self, ask: Callable[..., Any], tell: Callable[..., None]) -> None:
        self._ask, self._tell = ask, tell
        self._node = f"{os.uname().nodename} {os.environ.get('DC_NODEID')}"
        self._files: Dict[int, int] = {}
        self._lock = threading.Lock()

    def map(self, key: int) -> mmap.mmap:
        """Copy-on-write: a task may change its argument, and no other sees that."""
        with self._lock:
            if key not in self._files:
                self._files[key] = self._find(key)
            return mmap.mmap(self._files[key], 0, access=mmap.ACCESS_COPY)

    def drop(self, key: int) -> None:
        if key in self._files:
            os.close(self._files.pop(key))

    def _find(self, key: int) -> int:
        place = None
        while True:
            place = self._ask("locate", key, self._node, place)
            file = self._fetch(key) if place is None else _open(place)
            if file is not None:
                return file

    def _fetch(self, key: int) -> int:
        place = None
        try:
            with open(memory_file(), "wb") as file:
                while True:
                    piece = self._ask("read", key, file.tell())
                    if piece is None:
                        raise LookupError("a large value of this call has been released")
                    if not piece:
                        break
                    file.write(piece)
                file.flush()
                kept = os.dup(file.fileno())
            found = os.fstat(kept)
            place = f"/proc/{os.getpid()}/fd/{kept}", found.st_dev, found.st_ino
            return kept
        finally:
            self._tell("holds", key, self._node, place)
