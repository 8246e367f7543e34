"""Large values, on a worker's side: one worker of a node fetches each into its memory file, and all map it. See _blobs.py.

The files have no names, so nothing is left of them whatever dies. Other workers open them through /proc.
"""

from __future__ import annotations

import functools
import mmap
import os
import threading
from collections import Counter, deque
from contextlib import suppress
from typing import Any, Callable, Deque, Dict, List, NamedTuple, Optional, Set, Tuple


class _Place(NamedTuple):
    path: str
    # The device and inode that the path must lead to.
    identity: Tuple[int, int]
    offset: int
    length: int


def memory_file() -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("dc-value")
    # A Python that was built for an old C library.
    return os.open("/dev/shm", os.O_TMPFILE | os.O_RDWR, 0o600)


def free_range(file: int, offset: int, length: int) -> None:
    with suppress(OSError, ValueError), mmap.mmap(file, length, offset=offset) as part:
        part.madvise(mmap.MADV_REMOVE)


def _open(place: _Place) -> Optional[int]:
    try:
        found = os.stat(place.path)
        return os.open(place.path, os.O_RDONLY) if (found.st_dev, found.st_ino) == place.identity else None
    except OSError:
        return None


@functools.lru_cache(maxsize=None)
def _libc() -> Any:
    """Python's own mmap would keep a file open for each mapping."""
    import ctypes

    libc = ctypes.CDLL(None, use_errno=True)
    libc.mmap.restype = ctypes.c_ssize_t
    libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
    libc.munmap.argtypes = [ctypes.c_ssize_t, ctypes.c_size_t]
    return libc


class Mapped:
    def __init__(self, ask: Callable[..., Any], tell: Callable[..., None]) -> None:
        self._ask, self._tell = ask, tell
        self._node = f"{os.uname().nodename} {os.environ.get('DC_NODEID')}"
        self._places: Dict[int, _Place] = {}
        self._file: Optional[int] = None
        self._fetched: Dict[int, List[_Place]] = {}
        self._lock = threading.Lock()
        # Keys with +1 for a new mapping, -1 for a removed one, and 0 for a blob that the caller has dropped.
        self._events: Deque[Tuple[int, int]] = deque()
        self._mappings: Counter[int] = Counter()
        self._dropped: Set[int] = set()

    def map(self, key: int) -> memoryview:
        """Copy-on-write: a task may change its argument, and no other sees that."""
        import ctypes
        import weakref

        with self._lock:
            place = self._places.get(key)
            while place is None or (file := _open(place)) is None:
                place = self._places[key] = self._ask("locate", key, self._node, place) or self._fetch(key)
        address = _libc().mmap(None, place.length, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE, file, place.offset)
        os.close(file)
        if address == -1:
            raise OSError(ctypes.get_errno(), f"cannot map a value of {place.length} bytes: {os.strerror(ctypes.get_errno())}")
        memory = (ctypes.c_ubyte * place.length).from_address(address)
        self._events.append((key, 1))
        weakref.finalize(memory, self._unmap, key, address, place.length).atexit = False
        return memoryview(memory).cast("B")

    def _unmap(self, key: int, address: int, length: int) -> None:
        _libc().munmap(address, length)
        self._events.append((key, -1))

    def drop(self, key: int) -> None:
        self._places.pop(key, None)
        self._events.append((key, 0))

    def report_released(self) -> None:
        """From one thread. A blob's memory is freed when no worker of the node has it mapped."""
        while self._events:
            key, change = self._events.popleft()
            self._mappings[key] += change
            self._dropped.update([] if change else [key])
            if key in self._dropped and not self._mappings[key]:
                self._dropped.remove(key)
                del self._mappings[key]
                self._tell("released", key, self._node)

    def free(self, key: int) -> None:
        for place in self._fetched.pop(key, ()):
            free_range(self._file or 0, place.offset, place.length)

    def _fetch(self, key: int) -> _Place:
        place = None
        try:
            file = self._file = self._file or memory_file()
            offset = end = -(-os.fstat(file).st_size // mmap.PAGESIZE) * mmap.PAGESIZE
            while piece := self._ask("read", key, end - offset):
                end += os.pwrite(file, piece, end)
            if piece is None:
                raise LookupError("a large value of this call has been released")
            found = os.fstat(file)
            place = _Place(f"/proc/{os.getpid()}/fd/{file}", (found.st_dev, found.st_ino), offset, end - offset)
            self._fetched.setdefault(key, []).append(place)
            return place
        finally:
            self._tell("holds", key, self._node, place)
