"""Passes a writable `numpy.memmap` so that the writes of tasks arrive.

On the caller's machine a worker maps the same file. Elsewhere it gets a copy, and sends back the bytes that a call has
changed: network file systems write whole pages, so two nodes would undo each other's writes.
"""

from __future__ import annotations

import functools
import importlib
import mmap
import os
from typing import Any, Callable, List, Optional, Tuple

from . import _unpack
from ._frames import PIECE

# The machine, and the device and inode of a file.
_Identity = Tuple[str, int, int]


class _Copy:
    def __init__(self, path: str, start: int, values: Any, used: Callable[[], Any]) -> None:
        """`used` is a weak reference to what the arrays of tasks refer to."""
        self.path, self.start, self.values, self.used = path, start, values, used
        # As the caller has them.
        self.original = values.copy()


copies: List[_Copy] = []


@functools.lru_cache(maxsize=None)
def machine() -> str:
    with open("/proc/sys/kernel/random/boot_id") as file:
        return file.read()


@functools.lru_cache(maxsize=None)
def _mapped_files() -> Any:
    return importlib.import_module("weakref").WeakValueDictionary()


def _identity(path: Any) -> Optional[_Identity]:
    try:
        found = os.stat(path)
    except (OSError, TypeError):
        return None
    return machine(), found.st_dev, found.st_ino


def reduce(array: Any) -> Any:
    """NotImplemented unless the array is a view of a file that it can write."""
    root = array
    while hasattr(getattr(root, "base", None), "strides"):
        root = root.base
    if not isinstance(getattr(root, "base", None), mmap.mmap) or getattr(root, "mode", "") not in ("r+", "w+"):
        return NotImplemented
    if not array.flags.writeable or not array.size:
        return NotImplemented
    identity = _identity(root.filename)
    if identity is None:
        return read_only, (importlib.import_module("numpy").array(array),)
    spans = [stride * (length - 1) for stride, length in zip(array.strides, array.shape)]
    before, after = -sum(min(it, 0) for it in spans), sum(max(it, 0) for it in spans) + array.itemsize
    start = root.offset + array.ctypes.data - root.ctypes.data - before
    layout = array.shape, array.dtype, before, array.strides
    return open_shared, (str(root.filename), identity, start, before + after, type(array), layout)


def is_shared(value: Any) -> bool:
    """In a worker: whether this is an array whose writes go to the caller's file."""
    if type(value).__name__ not in ("ndarray", "memmap") or value.base is None:
        return False
    return any(value.base is copy.used() for copy in copies) or reduce(value) is not NotImplemented


def read_only(array: Any) -> Any:
    """For a file without a name, to which no write could get."""
    array.flags.writeable = False
    return array


def open_shared(path: str, identity: _Identity, start: int, length: int, kind: Any, layout: Any) -> Any:
    numpy, (shape, dtype, offset, strides) = importlib.import_module("numpy"), layout
    ask = _unpack.ask
    if ask is None or _identity(path) == identity:
        # Each mapping keeps a file open, so views share one.
        root = _mapped_files().get(identity)
        if root is None or len(root) < start + length:
            root = _mapped_files()[identity] = numpy.memmap(path, "u1", "r+")
        array = numpy.ndarray.__new__(kind, shape, dtype, root, start + offset, strides)
        if kind is numpy.memmap:
            array.__array_finalize__(root)
        return array
    values = numpy.empty(length, "u1")
    for at in range(0, length, 8 * PIECE):
        values[at : at + 8 * PIECE] = numpy.frombuffer(_checked(ask("read_file", path, start + at, min(8 * PIECE, length - at))), "u1")
    used = numpy.frombuffer(memoryview(values), "u1")
    copies.append(_Copy(path, start, values, importlib.import_module("weakref").ref(used)))
    return numpy.ndarray.__new__(kind, shape, dtype, used, offset, strides)


def _checked(reply: Any) -> Any:
    if isinstance(reply, Exception):
        raise reply
    return reply


def write_back(ask: Callable[..., Any]) -> None:
    """After a call."""
    for copy in list(copies):
        for at in range(0, len(copy.values), PIECE):
            values, original = copy.values[at : at + PIECE], copy.original[at : at + PIECE]
            changed = values != original
            if changed.any():
                _checked(ask("write_file", copy.path, copy.start + at, changed.tobytes(), values[changed].tobytes()))
                original[...] = values
    copies[:] = [copy for copy in copies if copy.used() is not None]


class FileServer:
    """The caller's side."""

    def __init__(self, tell: Callable[..., None]) -> None:
        self._tell = tell

    def _serve(self, worker: int, request: int, place: Tuple[str, int, int], use: Callable[[Any], Any]) -> None:
        try:
            reply = use(importlib.import_module("numpy").memmap(place[0], "u1", "r+", *place[1:]))
        except Exception as error:
            reply = OSError(f"the caller cannot map {place[0]}: {error}")
        self._tell(worker, "reply", request, reply)

    def on_read_file(self, worker: int, request: int, path: str, start: int, length: int) -> None:
        self._serve(worker, request, (path, start, length), lambda mapped: mapped.tobytes())

    def on_write_file(self, worker: int, request: int, path: str, start: int, changed: bytes, values: bytes) -> None:
        def write(mapped: Any) -> None:
            numpy = importlib.import_module("numpy")
            mapped[numpy.frombuffer(changed, bool)] = numpy.frombuffer(values, "u1")

        self._serve(worker, request, (path, start, len(changed)), write)
