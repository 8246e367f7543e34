"""Calls the function of `map_blocks` on a box of cells: adds the halo to its input, and drops it from its result."""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from typing import Any, Dict, List, NamedTuple, Tuple

from ._block_pieces import Box
from ._block_task import LABELLED, BlockTask, as_dataset, dcspool, numpy, xarray

# The rising positions of some cells on each cut axis. On a periodic axis they may lie beyond the grid.
Window = Dict[str, Any]


class Windows:
    """Chooses the cells that the function sees."""

    def __init__(self, task: BlockTask, cells: Any) -> None:
        self._task = task
        self._cells = cells
        # On a single axis the effective cells are taken alone, unless they have neighbours.
        self._listed = numpy.flatnonzero(cells) if task.halo == (0,) else None

    def is_list(self) -> bool:
        return self._listed is not None

    def own(self, box: Box) -> Window:
        if self.is_list():
            return {self._task.dims[0]: box[0].start + numpy.flatnonzero(self._cells[box])}
        return {dim: numpy.arange(span.start, span.stop) for dim, span in zip(self._task.dims, box)}

    def around(self, box: Box, length_min: int) -> Window:
        """The box and its halo. At the grid's edge it is as long as the stencil too, which some functions insist on."""
        if self._listed is not None:
            start, stop = self._listed.searchsorted([box[0].start, box[0].stop])
            return {self._task.dims[0]: self._listed[_clipped(start, stop, length_min, len(self._listed))]}
        window = {}
        for dim, span, halo, length in zip(self._task.dims, box, self._task.halo, self._cells.shape):
            if dim in self._task.periodic:
                window[dim] = numpy.arange(span.start - halo, span.stop + halo)
            else:
                window[dim] = _clipped(span.start - halo, span.stop + halo, max(length_min, 2 * halo + 1), length)
        return window


def _clipped(start: int, stop: int, length_min: int, length: int) -> Any:
    start = max(0, min(start, length - length_min))
    return numpy.arange(start, min(length, max(stop, start + length_min)))


class Call(NamedTuple):
    # The cells of `given` and `returned`, and those that the function has seen.
    own: Window
    seen: Window
    given: Any
    returned: Any
    seconds: float


class BlockCaller:
    """Holds a part of the input in memory, and calls the function on boxes of it."""

    def __init__(self, task: BlockTask, windows: Windows) -> None:
        self._task = task
        self._windows = windows
        self._loaded: Window = {}
        self._inputs: List[Any] = []
        self._length_min = 1

    def load(self, box: Box) -> None:
        self._inputs = []
        self._loaded = self._windows.around(box, self._length_min)
        self._inputs = self._read_inputs(self._loaded)

    def call(self, box: Box) -> Call:
        window = self._windows.around(box, self._length_min)
        wider = self._windows.around(box, 2)
        thin_dims = {dim for dim in window if len(window[dim]) < len(wider[dim])}
        if thin_dims:
            # squeeze() takes an axis of one cell away. Only a function that minds gets a second cell, which may be dear.
            with suppress(Exception):
                call = self._call_on(box, window)
                # rioxarray finds a block's place from two cells on each axis. With one it takes that of the whole raster.
                may_be_misplaced = len(window) == 2 and "rioxarray" in sys.modules
                if not may_be_misplaced and not _has_lost(call, thin_dims):
                    return call
            self._length_min = 2
        return self._call_on(box, wider)

    def _call_on(self, box: Box, window: Window) -> Call:
        task = self._task
        if all(self._loaded[dim][0] <= window[dim][0] and window[dim][-1] <= self._loaded[dim][-1] for dim in window):
            inputs = [select(data, window, self._loaded) for data in self._inputs]
        else:
            inputs = self._read_inputs(window)
        # A function may write into its block, whose cells other calls see too.
        copies = [data.copy(deep=True) if _is_cut(data, window) else data for data in inputs]
        begun = time.perf_counter()
        returned = task.function(*copies, **task.kwargs)
        seconds = time.perf_counter() - begun
        if not isinstance(returned, LABELLED):
            raise TypeError(f"the function must return a Dataset or a DataArray, not {type(returned).__name__}")
        for dim, positions in self._windows.around(box, 2).items():
            if len(positions) == 1 and dim not in returned.dims and dim in returned.coords:
                returned = returned.expand_dims(dim).transpose(..., *inputs[0].dims, missing_dims="ignore")
        self._check_seams(returned, inputs[0], window)
        own = self._windows.own(box)
        returned = select(_aligned(returned, inputs[0], task.dims), own, window)
        return Call(own, window, select(inputs[0], own, window), returned, seconds)

    def _check_seams(self, returned: Any, given: Any, window: Window) -> None:
        """Arithmetic with an array of the whole grid drops the cells beyond a seam, since it lacks their labels."""
        for dim, positions in window.items():
            beyond = (positions < 0) | (positions >= self._task.dataset.sizes[dim])
            if beyond.any() and dim in returned.indexes and dim in given.indexes:
                if not given.indexes[dim][beyond].isin(returned.indexes[dim]).all():
                    raise ValueError(f"the function has dropped the halo across the seam of {dim}: give it other arrays on the grid by args=")

    def _read_inputs(self, window: Window) -> List[Any]:
        return [self._read(data, window) for data in (self._task.dataset, *self._task.args)]

    def _read(self, data: Any, window: Window) -> Any:
        """A window of the data, or of an argument on the same axes."""
        if not isinstance(data, LABELLED):
            return data
        whole = self._task.dataset
        window = {dim: positions for dim, positions in window.items() if dim in data.dims}
        beyond = {dim: positions for dim, positions in window.items() if positions[0] < 0 or positions[-1] >= whole.sizes[dim]}
        part = self._read_wrapped(data, window)
        if not beyond:
            return part
        axes = {axis.name: axis for axis in dcspool._field_axes(whole)}
        return dcspool._continue_coordinates(part, [axes[dim] for dim in beyond], list(beyond.values()))

    def _read_wrapped(self, data: Any, window: Window) -> Any:
        """Reads by slices, one on each side of a seam, since files are slow at lists of positions."""
        whole = self._task.dataset
        spans = {}
        picks = {}
        for dim, positions in window.items():
            inside = positions % whole.sizes[dim]
            runs = numpy.split(inside, 1 + numpy.flatnonzero(numpy.diff(inside) <= 0))
            if len(runs) > 1:
                parts = [self._read_wrapped(data, {**window, dim: run}) for run in runs]
                how = {"data_vars": "minimal"} if isinstance(data, xarray.Dataset) else {}
                return xarray.concat(parts, dim, coords="minimal", compat="override", join="override", **how)
            spans[dim] = slice(int(inside[0]), int(inside[-1]) + 1)
            picks[dim] = dcspool._as_key(inside - inside[0])
        for dim in window:
            if data is not whole and dim in data.indexes and dim in whole.indexes and not data.indexes[dim].equals(whole.indexes[dim]):
                data = data.reindex({dim: whole[dim][spans.pop(dim)]})
        return data.isel(spans).compute(scheduler="synchronous").isel(picks)


def _is_cut(data: Any, window: Window) -> bool:
    return isinstance(data, LABELLED) and any(dim in data.dims for dim in window)


def select(data: Any, inner: Window, outer: Window) -> Any:
    """The cells `inner` of data that lies on the cells `outer`."""
    keys = {dim: dcspool._as_key(outer[dim].searchsorted(inner[dim])) for dim in inner if len(inner[dim]) < len(outer[dim])}
    return data.isel(keys, missing_dims="ignore") if _is_cut(data, keys) else data


def _has_lost(call: Call, dims: set[str]) -> bool:
    """Whether a variable of the result lacks one of these axes, and did not in the input."""
    given = as_dataset(call.given).variables
    returned = as_dataset(call.returned)
    for name in returned.data_vars:
        expected = dims.intersection(given[name].dims) if name in given else dims
        if not expected <= set(returned.variables[name].dims):
            return True
    return False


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
