"""Arrays that are stored as pieces in files, and read one box at a time: the results and the rearranged input of `map_blocks`."""

from __future__ import annotations

import importlib
import itertools
import math
import mmap
import os
import zlib
from pathlib import Path
from typing import Any, BinaryIO, Callable, Iterator, NamedTuple, Sequence, Tuple

from ._block_task import numpy, xarray

_indexing: Any = importlib.import_module("xarray.core.indexing")

# How much of an array is read, computed or written at once.
SLAB_BYTES = 16 << 20
Box = Tuple[slice, ...]


def whole_box(shape: Sequence[int]) -> Box:
    return tuple(slice(0, length) for length in shape)


def box_shape(box: Box) -> Tuple[int, ...]:
    return tuple(span.stop - span.start for span in box)


def relative(box: Box, outer: Box) -> Box:
    """The box as an index into the values of `outer`."""
    return tuple(slice(span.start - origin.start, span.stop - origin.start) for span, origin in zip(box, outer))


def bounding_box(cells: Any, box: Box) -> Box:
    """The smallest box around the effective cells of `box`, which must have some."""
    spans = []
    for axis, span in enumerate(box):
        lines = numpy.flatnonzero(cells[box].any(tuple(other for other in range(len(box)) if other != axis)))
        spans.append(slice(span.start + int(lines[0]), span.start + int(lines[-1]) + 1))
    return tuple(spans)


def tiles(box: Box, steps: Sequence[int]) -> Iterator[Box]:
    """Cuts a box at the multiples of `steps`."""
    axes = []
    for span, step in zip(box, steps):
        starts = range(span.start - span.start % step, span.stop, step)
        axes.append([slice(max(start, span.start), min(start + step, span.stop)) for start in starts])
    return itertools.product(*axes)


def slab_shape(shape: Sequence[int], unit: Sequence[int], values_max: int) -> Tuple[int, ...]:
    """The largest multiple of `unit` with at most so many values. The last axes grow first."""
    slab = list(unit)
    for axis in reversed(range(len(slab))):
        slab[axis] = max(1, min(shape[axis], slab[axis] * max(1, values_max // math.prod(slab))))
    return tuple(slab)


def sync(path: Path) -> None:
    """Waits until a file, or the names in a directory, are on disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class Piece(NamedTuple):
    dims: Tuple[Any, ...]
    box: Box
    dtype: Any
    # The values, unless they are in a file of the job's directory.
    values: Any = None
    file: str = ""
    offset: int = 0
    checksum: int = 0

    @classmethod
    def write(cls, file: BinaryIO, dims: Tuple[Any, ...], box: Box, values: Any, *, with_checksum: bool) -> Piece:
        if values.dtype.hasobject or not values.nbytes:
            return cls(dims, box, values.dtype, values.copy())
        raw = values.ravel().view("u1")
        offset = file.tell()
        file.write(raw)
        return cls(dims, box, values.dtype, None, Path(file.name).name, offset, zlib.crc32(raw) if with_checksum else 0)

    def read(self, directory: Path) -> Any:
        """Maps the values, so that only those that are used are read."""
        if not self.file:
            return self.values
        shape = box_shape(self.box)
        skipped = self.offset % mmap.ALLOCATIONGRANULARITY
        length = skipped + math.prod(shape) * self.dtype.itemsize
        with open(directory / self.file, "rb", 0) as file:
            mapped = mmap.mmap(file.fileno(), length, access=mmap.ACCESS_READ, offset=self.offset - skipped)
        return numpy.ndarray(shape, self.dtype, mapped, skipped)

    def is_intact(self, directory: Path) -> bool:
        try:
            return not self.file or zlib.crc32(self.read(directory).ravel().view("u1")) == self.checksum
        except (FileNotFoundError, ValueError):
            return False


class PiecedArray:
    """An array that consists of pieces, and of zeros between them."""

    def __init__(self, directory: Path, dims: Tuple[Any, ...], dtype: Any, pieces: Sequence[Piece]) -> None:
        self._directory = directory
        self._dims = dims
        self._dtype = dtype
        self._pieces = pieces
        boxes = [[piece.box[piece.dims.index(dim)] for dim in dims] for piece in pieces]
        self._starts = numpy.array([[span.start for span in box] for box in boxes])
        self._stops = numpy.array([[span.stop for span in box] for box in boxes])

    def read(self, box: Box) -> Any:
        values = numpy.zeros(box_shape(box), self._dtype)
        starts = numpy.maximum(self._starts, [span.start for span in box])
        stops = numpy.minimum(self._stops, [span.stop for span in box])
        for at in numpy.flatnonzero((starts < stops).all(axis=1)):
            piece = self._pieces[at]
            order = [piece.dims.index(dim) for dim in self._dims]
            shared = tuple(map(slice, starts[at].tolist(), stops[at].tolist()))
            stored = piece.read(self._directory).transpose(order)
            values[relative(shared, box)] = stored[relative(shared, tuple(piece.box[axis] for axis in order))]
        return values


class _BoxBackend(xarray.backends.BackendArray):  # type: ignore[misc]
    def __init__(self, shape: Sequence[int], dtype: Any, read: Callable[[Box], Any]) -> None:
        self.shape = tuple(shape)
        self.dtype = numpy.dtype(dtype)
        self._read = read

    def __getitem__(self, key: Any) -> Any:
        return _indexing.explicit_indexing_adapter(key, self.shape, _indexing.IndexingSupport.BASIC, self._take)

    def _take(self, keys: Sequence[Any]) -> Any:
        spans = [range(length)[key] for key, length in zip(keys, self.shape)]
        box = [slice(span, span + 1) if isinstance(span, int) else slice(span.start, max(span.start, span.stop)) for span in spans]
        steps = [0 if isinstance(span, int) else slice(None, None, span.step) for span in spans]
        return self._read(tuple(box))[(*steps, ...)]


def lazy_array(shape: Sequence[int], dtype: Any, read: Callable[[Box], Any]) -> Any:
    """Data for a variable of xarray, which calls `read` for the values that are asked for."""
    return _indexing.LazilyIndexedArray(_BoxBackend(shape, dtype, read))
