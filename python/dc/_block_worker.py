"""The kernel of `map_blocks`, and the results that it returns."""

from __future__ import annotations

import gc
import importlib
import json
import math
import os
import pickle
import struct
import sys
import time
import traceback
import uuid
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, Callable, Dict, Iterator, List, Optional, Sequence, Set, Tuple

from ._block_call import BlockCaller, Call, Windows
from ._block_check import EdgeCheck, refuse_difference
from ._block_imports import defer_dask
from ._block_pieces import SLAB_BYTES, Box, Piece, bounding_box, box_shape, sync, whole_box
from ._block_settings import follow_settings
from ._block_task import as_dataset, dcspool, numpy, read_task, xarray
from ._reads import Reported

# A rectangle is divided if its cells outside the mask take as long as so many calls of the function.
_CALLS_PER_DIVISION = 4
# The first calls are on at most so many cells, until the time of a cell is known.
_FIRST_CELLS = 64
# A cell's result is taken to be so large until the first one is known.
_FIRST_CELL_BYTES = 16 << 10
# Before each pickled result: its length and checksum.
RESULT_HEAD = struct.Struct("<QI")


class BlockResult:
    """What the function has returned for the cells of one subtask. Kept results name this class and its module."""

    def __init__(self, returned: Any, given: Any, dims: Tuple[str, ...]) -> None:
        # For a DataArray: its name.
        self.array_name: Optional[Tuple[Any]] = (returned.name,) if isinstance(returned, xarray.DataArray) else None
        returned = as_dataset(returned)
        given = as_dataset(given)
        self.attributes, self.coordinate_names = returned.attrs, list(returned.coords)
        # Variables on the cells, without cells; those that are the same for all; and the attributes of those that the
        # input has whole.
        self.empty_fields: Dict[Any, Any] = {}
        self.constants: Dict[Any, Any] = {}
        self.unchanged: Dict[Any, Any] = {}
        # For each call and field: a `Piece`. Kept results may have the arguments of `scatter` instead: indices and values.
        self.pieces: List[Dict[Any, Any]] = []
        for name, variable in returned.variables.items():
            shared = [dim for dim in dims if dim in variable.dims]
            may_be_input = name in given.variables and (name in returned.coords or len(shared) < len(dims))
            if not shared:
                self.constants[name] = variable.load()
                continue
            if name in dims and name in given.variables or may_be_input and variable.equals(given.variables[name]):
                self.unchanged[name] = variable.attrs
            # A data variable may equal the input in one block by chance, as twice zero does.
            if name not in self.unchanged or name not in returned.coords:
                self.empty_fields[name] = variable.isel({dim: slice(0) for dim in shared}).compute().copy()
        if not any(set(dims) <= set(it.dims) for it in self.empty_fields.values()):
            raise ValueError(f"the function must return a variable on the block's axes {dims}")

    def compare_with(self, other: BlockResult) -> None:
        """Checks that both have the same variables and constants. Only what neither has changed stays unchanged."""
        shapes = [{name: dict(it.sizes) for name, it in result.empty_fields.items()} for result in (self, other)]
        if shapes[0] != shapes[1] or self.constants.keys() != other.constants.keys():
            raise ValueError(f"the function must return the same variables for all blocks, not {shapes[0]} and {shapes[1]}")
        for name, variable in self.constants.items():
            if not variable.equals(other.constants[name]):
                raise ValueError(f"{name} differs between blocks, and does not lie on their cells")
        self.unchanged = {name: it for name, it in self.unchanged.items() if name in other.unchanged}


def scatter(indices: Any, values: Any, shape: Sequence[int]) -> Tuple[Box, Any]:
    """Spreads the last axis of `values` over the box around these flat indices into `shape`. Returns the box and its values."""
    positions = numpy.unravel_index(indices, shape)
    box = (*whole_box(values.shape[:-1]), *(slice(int(along.min()), int(along.max()) + 1) for along in positions))
    spread = numpy.zeros(box_shape(box), values.dtype)
    spread[(..., *(along - along.min() for along in positions))] = values
    return box, spread


class _CallTimes:
    """Estimates the time of a call and of a cell, to decide whether leaving cells out is worth more calls."""

    def __init__(self) -> None:
        self.count, self.cells, self.seconds, self.quickest = 0, 0, 0.0, float("inf")

    def add(self, cells: int, seconds: float, own_seconds: float) -> None:
        """`own_seconds` is what dc has taken around the call. The first call may load modules, and is left out."""
        self.count += 1
        if self.count > 1:
            self.cells, self.seconds = self.cells + cells, self.seconds + seconds
            self.quickest = min(self.quickest, seconds + own_seconds)

    def is_worth_dividing(self, cells: int, wasted: int) -> bool:
        if self.count < 3:
            return wasted > 0 and cells > (1, 1, _FIRST_CELLS)[self.count]
        cell_seconds = (self.seconds - (self.count - 1) * min(self.quickest, self.seconds / self.count)) / self.cells
        return wasted * cell_seconds > _CALLS_PER_DIVISION * self.quickest


def _cover(cells: Any, box: Box, steps: Sequence[int], is_divided: Callable[[Box], bool]) -> Iterator[Box]:
    """Covers the effective cells by halving at multiples of `steps`. Each box is chosen after the one before was used."""
    if not cells[box].any():
        return
    box = bounding_box(cells, box)
    counts = [(span.stop - 1) // step - span.start // step + 1 for span, step in zip(box, steps)]
    if max(counts) == 1 or not is_divided(box):
        yield box
        return
    axis = counts.index(max(counts))
    middle = (box[axis].start // steps[axis] + counts[axis] // 2) * steps[axis]
    for half in (slice(box[axis].start, middle), slice(middle, box[axis].stop)):
        yield from _cover(cells, (*box[:axis], half, *box[axis + 1:]), steps, is_divided)


def _reporting(function: Callable[..., Any], directory: Path) -> Callable[..., Any]:
    """A report is on disk before the block's result, and the caller reads it then or at its next start."""
    reported: Set[str] = set()

    def call(*args: Any, **kwargs: Any) -> Any:
        value = function(*args, **kwargs)
        if type(value) is not Reported:
            return value
        report = value.report
        text = json.dumps([[*report.inherited.items(), *report.read.items()], sorted(report.written)])
        if text not in reported:
            reported.add(text)
            path = directory / f"unfinished-{uuid.uuid4().hex}"
            path.write_text(text)
            sync(path)
            path.rename(directory / path.name.replace("unfinished", "reads"))
            sync(directory)
        return value.value

    return call


class _Worker:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._task = read_task(directory)
        if self._task.observer is not None:
            self._task = self._task._replace(function=_reporting(self._task.observer.wrap(self._task.function), directory))
        grid = numpy.asarray(numpy.load(directory / "mask.npy", mmap_mode="r"))
        self._cells = grid if len(self._task.dims) == 2 else grid[0]
        self._windows = Windows(self._task, self._cells)
        self._caller = BlockCaller(self._task, self._windows)
        self._check = EdgeCheck(directory, self._cells, self._task.area_max)
        self._times = _CallTimes()
        self._input_cell_bytes: float = sum(field.nbytes for field in self._task.fields()) / self._cells.size
        self._result_cell_bytes: float = _FIRST_CELL_BYTES

    def compute(self, block: Any, file: BinaryIO) -> BlockResult:
        """Computes a subtask. Its values go to `file` after each call, so that they are never all in memory."""
        result = None
        done = 0
        for box in self._loaded_boxes((slice(block.y0, block.y1), slice(block.x0, block.x1))[-self._cells.ndim:]):
            begun = time.perf_counter()
            call = self._caller.call(box)
            own = BlockResult(call.returned, call.given, self._task.dims)
            result = result or own
            result.compare_with(own)
            variables = as_dataset(call.returned).variables
            result.pieces.append({name: self._write(variables[name], call, file) for name in own.empty_fields})
            done += int(self._cells[box].sum())
            dcspool.progress(done)
            area = math.prod(map(len, call.own.values()))
            self._result_cell_bytes = sum(variables[name].nbytes for name in own.empty_fields) / area
            self._times.add(area, call.seconds, time.perf_counter() - begun - call.seconds)
            self._check.maybe_check(call, self._caller)
            del call, variables
        refuse_difference(self._directory, self._task)
        assert result is not None
        return result

    def _loaded_boxes(self, block: Box) -> Iterator[Box]:
        anywhere = [1] * len(block)
        for part in _cover(self._cells, block, self._task.chunk or anywhere, self._is_too_large_to_load):
            self._caller.load(part)
            yield from _cover(self._cells, part, anywhere, self._needs_several_calls)

    def _is_too_large(self, box: Box, cell_bytes: float) -> bool:
        """To divide a box that is smaller than its halo would save little memory, and repeat much work."""
        shape = box_shape(box)
        return math.prod(shape) * cell_bytes > SLAB_BYTES and max(shape) > 4 * max(self._task.halo)

    def _is_too_large_to_load(self, box: Box) -> bool:
        return self._is_too_large(box, self._input_cell_bytes)

    def _needs_several_calls(self, box: Box) -> bool:
        cells = self._cells[box]
        if cells.size > (self._task.area_max or cells.size) or self._is_too_large(box, self._result_cell_bytes):
            return True
        return not self._windows.is_list() and self._times.is_worth_dividing(cells.size, cells.size - int(cells.sum()))

    def _write(self, field: Any, call: Call, file: BinaryIO) -> Piece:
        if self._windows.is_list():
            field = field.transpose(..., *call.own)
            box, values = scatter(call.own[field.dims[-1]], field.values, self._cells.shape)
        else:
            starts = [int(call.own[dim][0]) if dim in call.own else 0 for dim in field.dims]
            box = tuple(slice(start, start + length) for start, length in zip(starts, field.shape))
            values = field.values
        return Piece.write(file, field.dims, box, values, with_checksum=True)


def main() -> None:
    # The modules stay to the end, so no collection needs to visit them.
    gc.freeze()
    defer_dask()
    directory = Path(sys.argv[1])
    try:
        follow_settings(directory)
        worker = _Worker(directory)
        with open(directory / f"values-{uuid.uuid4().hex}", "wb") as file:
            sync(directory)
            while dcspool.next():
                pickled = pickle.dumps(worker.compute(dcspool.block(), file), 5)
                # The result refers to these values, so they are on disk first.
                file.flush()
                os.fsync(file.fileno())
                dcspool.result(RESULT_HEAD.pack(len(pickled), zlib.crc32(pickled)) + pickled)
    except Exception as error:
        text, pickled = traceback.format_exc(), b""
        with suppress(Exception):
            pickled = importlib.import_module("cloudpickle").dumps(error)
        name = f"{os.uname().nodename}-{os.getpid()}"
        (directory / name).write_bytes(pickle.dumps((pickled, text)))
        (directory / name).rename(directory / "error")
        sys.exit(1)
