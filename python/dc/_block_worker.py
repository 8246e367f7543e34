"""The kernel of `map_blocks`, and the files by which it gets its task and returns its results."""

from __future__ import annotations

import importlib
import mmap
import os
import pickle
import struct
import sys
import time
import traceback
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Any, Callable, Dict, Iterator, List, NamedTuple, Optional, Tuple

try:
    numpy: Any = importlib.import_module("numpy")
    xarray: Any = importlib.import_module("xarray")
except ImportError as error:
    raise ImportError(f"dc.map_blocks needs the package xarray: {sys.executable} -m pip install xarray") from error

# A rectangle is divided if its cells outside the mask take as long as so many calls of the function.
_CALLS_PER_DIVISION = 4
# The first calls are on at most so many cells, until the time of a cell is known.
_FIRST_CELLS = 64
_ALIGNMENT = 64
# Before each pickled result: its length and checksum.
RESULT_HEAD = struct.Struct("<QI")
Rectangle = Tuple[slice, slice]


class BlockTask(NamedTuple):
    function: Callable[..., Any]
    dataset: Any
    args: Tuple[Any, ...]
    kwargs: Dict[str, Any]
    # The axes that are cut. With one, the mask has a single row.
    dims: Tuple[str, ...]

    def as_dataset(self) -> Any:
        return _as_dataset(self.dataset)


def _as_dataset(data: Any) -> Any:
    return data.to_dataset(name=BlockResult.ARRAY) if isinstance(data, xarray.DataArray) else data


class BlockResult:
    """What the function has returned for the cells of one subtask."""

    ARRAY = "__array__"

    def __init__(self, returned: Any, given: Any, dims: Tuple[str, ...]) -> None:
        if not isinstance(returned, (xarray.Dataset, xarray.DataArray)):
            raise TypeError(f"the function must return a Dataset or a DataArray, not {type(returned).__name__}")
        # For a DataArray: its name.
        self.array_name: Optional[Tuple[Any]] = (returned.name,) if isinstance(returned, xarray.DataArray) else None
        returned, given = _as_dataset(returned), _as_dataset(given)
        self.attributes, self.coordinate_names = returned.attrs, list(returned.coords)
        # Variables on the cells, without cells; those that are the same for all; and the attributes of those that the
        # input has whole.
        self.empty_fields: Dict[Any, Any] = {}
        self.constants: Dict[Any, Any] = {}
        self.unchanged: Dict[Any, Any] = {}
        # For each call and field: the indices of its cells, and its values with those as the last axis.
        self.pieces: List[Dict[Any, Tuple[Any, Any]]] = []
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
                self.empty_fields[name] = variable.isel({dim: slice(0) for dim in shared}).compute()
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


def _unsendable(error: Exception) -> TypeError:
    return TypeError(f"function and data cannot be sent to workers ({error}): load() data that no file name opens")


def write_task(directory: Path, task: BlockTask, cells: Any) -> None:
    """Arrays in memory are written beside the pickle, so that a worker maps them and reads only its blocks."""
    buffers: List[pickle.PickleBuffer] = []
    try:
        pickled = importlib.import_module("dc._pack").dumps_by_value(task, buffers.append)
    except Exception as error:
        raise _unsendable(error) from error
    spans = []
    with open(directory / "arrays", "wb") as file:
        for buffer in buffers:
            file.write(bytes(-file.tell() % _ALIGNMENT))
            spans.append((file.tell(), file.write(buffer.raw())))
        file.write(b"\0")
    (directory / "task").write_bytes(pickle.dumps((pickled, spans)))
    numpy.save(directory / "mask.npy", cells)


def _read_task(directory: Path) -> BlockTask:
    pickled, spans = pickle.loads((directory / "task").read_bytes())
    with open(directory / "arrays", "rb") as file:
        arrays = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
    try:
        task: BlockTask = pickle.loads(pickled, buffers=[arrays[at:at + length] for at, length in spans])
    except AttributeError as error:
        raise _unsendable(error) from error
    return task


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


def _rectangles(cells: Any, times: _CallTimes) -> Iterator[Rectangle]:
    """Covers the effective cells. Each rectangle is chosen after the one before was timed."""
    waiting = [(0, cells.shape[0], 0, cells.shape[1])]
    while waiting:
        y0, y1, x0, x1 = waiting.pop()
        rows, columns = (numpy.flatnonzero(cells[y0:y1, x0:x1].any(axis)) for axis in (1, 0))
        if not len(rows):
            continue
        y0, y1, x0, x1 = y0 + int(rows[0]), y0 + int(rows[-1]) + 1, x0 + int(columns[0]), x0 + int(columns[-1]) + 1
        area = (y1 - y0) * (x1 - x0)
        if not times.is_worth_dividing(area, area - int(cells[y0:y1, x0:x1].sum())):
            yield slice(y0, y1), slice(x0, x1)
        elif y1 - y0 > x1 - x0:
            waiting += [((y0 + y1) // 2, y1, x0, x1), (y0, (y0 + y1) // 2, x0, x1)]
        else:
            waiting += [(y0, y1, (x0 + x1) // 2, x1), (y0, y1, x0, (x0 + x1) // 2)]


def _part(value: Any, keys: Dict[str, Any]) -> Any:
    is_labelled = isinstance(value, (xarray.Dataset, xarray.DataArray))
    return value.isel(keys, missing_dims="ignore") if is_labelled else value


def _read_block(task: BlockTask, value: Any, keys: Dict[str, Any]) -> Any:
    """The block of the data, or of an argument on the same axes."""
    if not isinstance(value, (xarray.Dataset, xarray.DataArray)):
        return value
    labels = {dim: task.dataset[dim][keys[dim]] for dim in keys if dim in value.indexes and dim in task.dataset.indexes}
    if all(value.indexes[dim].equals(task.dataset.indexes[dim]) for dim in labels):
        return _part(value, keys).compute(scheduler="synchronous")
    return _part(value.reindex(labels), {dim: keys[dim] for dim in keys if dim not in labels}).compute(scheduler="synchronous")


def _compute(task: BlockTask, mask: Any, block: Any, times: _CallTimes, report: Callable[[int], None]) -> BlockResult:
    cells, dims = mask[block.y0:block.y1, block.x0:block.x1], task.dims
    keys = dict(zip(dims[::-1], (slice(block.x0, block.x1), slice(block.y0, block.y1))))
    inputs = [_read_block(task, it, keys) for it in (task.dataset, *task.args)]
    result, done = None, 0
    # On a single axis the effective cells are taken alone.
    for rows, columns in _rectangles(cells, times) if len(dims) == 2 else [(slice(0, 1), numpy.flatnonzero(cells))]:
        begun, here = time.perf_counter(), cells[rows, columns]
        given = [_part(it, dict(zip(dims[::-1], (columns, rows)))) for it in inputs]
        called = time.perf_counter()
        # A function may assign to its block.
        returned = task.function(given[0].copy(deep=False), *given[1:], **task.kwargs)
        seconds = time.perf_counter() - called
        if isinstance(returned, (xarray.Dataset, xarray.DataArray)):
            returned = _aligned(returned, given[0], dims)
        own = BlockResult(returned, given[0], dims)
        result = result or own
        result.compare_with(own)
        lines = numpy.arange(block.y0, block.y1)[rows], numpy.arange(block.x0, block.x1)[columns]
        index, variables, piece = numpy.add.outer(lines[0] * mask.shape[1], lines[1])[here], _as_dataset(returned).variables, {}
        for name in own.empty_fields:
            shared = [dim for dim in dims if dim in variables[name].dims]
            values = variables[name].transpose(..., *shared).values
            piece[name] = (index, values[..., here]) if len(shared) == 2 else (lines[-len(dims):][dims.index(shared[0])], values)
        result.pieces.append(piece)
        done += int(here.sum())
        report(done)
        times.add(here.size, seconds, time.perf_counter() - begun - seconds)
    assert result is not None
    return result


def _aligned(returned: Any, given: Any, dims: Tuple[str, ...]) -> Any:
    """The function's result in the order of its block."""
    for dim in dims:
        if dim in returned.indexes and dim in given.indexes and not returned.indexes[dim].equals(given.indexes[dim]):
            if not returned.indexes[dim].isin(given.indexes[dim]).all():
                raise ValueError(f"the function has changed the coordinates of {dim}")
            returned = returned.reindex({dim: given.indexes[dim]})
        if returned.sizes.get(dim, given.sizes[dim]) != given.sizes[dim]:
            raise ValueError(f"the function has changed the length of {dim}")
    return returned


def main() -> None:
    dcspool, directory = importlib.import_module("dcspool"), Path(sys.argv[1])
    try:
        task, mask, times = _read_task(directory), numpy.load(directory / "mask.npy", mmap_mode="r"), _CallTimes()
        while dcspool.next():
            pickled = pickle.dumps(_compute(task, numpy.asarray(mask), dcspool.block(), times, dcspool.progress), 5)
            dcspool.result(RESULT_HEAD.pack(len(pickled), zlib.crc32(pickled)) + pickled)
    except Exception as error:
        text, pickled = traceback.format_exc(), b""
        with suppress(Exception):
            pickled = importlib.import_module("cloudpickle").dumps(error)
        name = f"{os.uname().nodename}-{os.getpid()}"
        (directory / name).write_bytes(pickle.dumps((pickled, text)))
        (directory / name).rename(directory / "error")
        sys.exit(1)
