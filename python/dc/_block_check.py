"""Refuses a function of `map_blocks` whose values depend on the block, such as a stencil without a halo.

A few cells from within a block are computed again as a block of their own, at whose edge they then lie. Where blocks are too
small for that, a corner is computed again among its neighbours. The second values are never used.
"""

from __future__ import annotations

import itertools
import math
from pathlib import Path
from typing import Any, Optional, Tuple

from ._block_call import BlockCaller, Call, select
from ._block_pieces import Box
from ._block_task import BlockTask, as_dataset, numpy

# The file exists once the job's check is done, and has a line for each difference that was found.
_VERDICT_FILE = "checked"
_SIDE_MAX = 16
# How often a worker tries a block that is too thin or too even for agreement to mean anything.
_WEAK_CHECKS_MAX = 2
# A job of a few dear cells would take several times as long with those tries.
_WEAK_CELL_SECONDS_MAX = 0.1
# Halving a box of more cells than this leaves three on the axis that is cut, which a check within a block needs.
_ROOMY_AREA_MIN = 25
# The differences that count as rounding, relative to the largest value, by the bytes of a float.
_ROUNDING = {2: 1e-2, 4: 1e-5, 8: 1e-10}
# Rounding in large inputs explains a difference of at most this share of a small result, such as an anomaly.
_CANCELLATION_MAX = 1e-2


def refuse_difference(directory: Path, task: BlockTask) -> None:
    """Raises if the check has found one, in this run or in an earlier one."""
    verdict = directory / _VERDICT_FILE
    difference = verdict.read_text("utf-8").partition("\n")[0] if verdict.exists() else ""
    if difference and not task.is_forced:
        remedy = f"give a {'wider ' if any(task.halo) else ''}halo= for a stencil, and compute what needs the whole field beforehand"
        raise ValueError(f"the function's values depend on the block, or on chance: {difference}; {remedy}; or insist with options='--force'")


class EdgeCheck:
    def __init__(self, directory: Path, cells: Any, area_max: Optional[int]) -> None:
        self._verdict = directory / _VERDICT_FILE
        self._cells = cells
        self._weak_checks = 0
        # No larger block may ever come, so corners are tried until one has values that vary.
        self._relies_on_corners = area_max is not None and area_max < _ROOMY_AREA_MIN

    def maybe_check(self, call: Call, caller: BlockCaller) -> None:
        if self._verdict.exists():
            return
        box = self._box_within(call)
        is_conclusive = box is not None
        if box is None and (self._relies_on_corners or self._weak_checks < _WEAK_CHECKS_MAX):
            box = self._box_across_corner(call)
        if box is None:
            return
        try:
            first = call._replace(returned=call.returned.copy(deep=True))
            second = caller.call(box)
            difference = self._compare(first, second)
            # On a slope a cell alone equals the mean of its neighbours, so the corner's box is also checked as a block.
            inner = None if difference or is_conclusive else self._box_within(second)
            if inner is not None:
                call = second._replace(returned=second.returned.copy(deep=True))
                second = caller.call(inner)
                difference = self._compare(call, second)
                is_conclusive = self._relies_on_corners
            # Near the grid's edge the halos of both blocks may end at the same cell.
            for dim, length in zip(call.own, self._cells.shape):
                is_conclusive &= not len(second.seen[dim]) == len(call.seen[dim]) < length
        except Exception:
            # The job does not need this block, so a function that refuses it must not fail the job.
            difference = ""
        if difference or is_conclusive:
            with open(self._verdict, "a", encoding="utf-8") as file:
                file.write(difference)
        else:
            self._weak_checks += 1

    def _box_within(self, call: Call) -> Optional[Box]:
        effective = self._cells[numpy.ix_(*call.own.values())]
        if max(effective.shape) < 3 or any(own < 3 <= whole for own, whole in zip(effective.shape, self._cells.shape)):
            return None
        return _inner_box(call, effective & _uneven_cells(as_dataset(call.returned), tuple(call.own)))

    def _box_across_corner(self, call: Call) -> Optional[Box]:
        """A corner of the block with its neighbours on all sides, if they are effective and cheap."""
        cell_seconds = call.seconds / math.prod(map(len, call.own.values()))
        if cell_seconds > _WEAK_CELL_SECONDS_MAX and not self._relies_on_corners:
            return None
        for corner in itertools.product(*((int(positions[0]), int(positions[-1])) for positions in call.own.values())):
            box = tuple(slice(max(0, at - 1), min(length, at + 2)) for at, length in zip(corner, self._cells.shape))
            if self._cells[box].sum() == math.prod(min(3, length) for length in self._cells.shape):
                return box
        return None

    def _compare(self, first: Call, second: Call) -> str:
        dims = tuple(second.own)
        shared = {dim: numpy.intersect1d(first.own[dim], second.own[dim]) for dim in dims}
        effective = self._cells[numpy.ix_(*shared.values())]
        before, after = (as_dataset(select(call.returned, shared, call.own)) for call in (first, second))
        inputs = [field.values for field in as_dataset(second.given).data_vars.values() if field.dtype.kind == "f"]
        for name, field in after.data_vars.items():
            if not set(dims) <= set(field.dims):
                continue
            field = field.transpose(..., *dims)
            new = field.values[..., effective]
            old = before[name].transpose(*field.dims).values[..., effective]
            if new.dtype.kind in "fc":
                differs = ~numpy.isclose(old, new, 0, _tolerance(old, inputs), equal_nan=True)
            else:
                differs = (old != new) & ((old == old) | (new == new))
            if differs.any():
                what = name if hasattr(second.returned, "data_vars") else "the result"
                return f"a cell of {what} is {old[differs].item(0)!r} in one block and {new[differs].item(0)!r} in another\n"
        return _differing_attribute(before, after)


def _differing_attribute(before: Any, after: Any) -> str:
    """Texts are not compared, because they often have the time of day."""
    for old, new in [(before, after), *((before[name], after[name]) for name in after.data_vars)]:
        for name, value in new.attrs.items():
            other = old.attrs.get(name, value)
            if numpy.asarray(value).dtype.kind in "iuf" and not numpy.array_equal(other, value, equal_nan=True):
                return f"the attribute {name} is {other} in one block and {value} in another\n"
    return ""


def _uneven_cells(returned: Any, dims: Tuple[str, ...]) -> Any:
    """The cells whose value differs from the one before. Where all is missing or dry, any stencil agrees with itself."""
    uneven = numpy.zeros([returned.sizes[dim] for dim in dims], bool)
    for field in returned.data_vars.values():
        if set(dims) <= set(field.dims) and field.dtype.kind != "O":
            values = field.variable.transpose(..., *dims).values
            for axis in range(-len(dims), 0):
                before = numpy.roll(values, 1, axis)
                differs = (values != before) & (values == values) & (before == before)
                uneven |= differs.reshape(-1, *uneven.shape).any(axis=0)
    return uneven


def _inner_box(call: Call, candidates: Any) -> Optional[Box]:
    """A small box within the block, whose corner is the candidate nearest to the middle.

    It reaches the block's far edge rather than be one cell wide: on a slope, a mean of neighbours equals the cell alone.
    """
    margins = [int(length > 2) for length in candidates.shape]
    inner = candidates[tuple(slice(margin, length - margin) for margin, length in zip(margins, candidates.shape))]
    if not inner.any():
        return None
    box = []
    for positions, margin in zip(call.own.values(), margins):
        side = min(_SIDE_MAX, max(2, len(positions) // 3))
        lines = numpy.flatnonzero(inner.reshape(len(inner), -1).any(axis=1))
        corner = lines[abs(lines - (len(inner) - side) // 2).argmin()]
        chosen = positions[margin + corner:margin + corner + side]
        box.append(slice(int(chosen[0]), int(chosen[-1]) + 1))
        inner = inner[corner]
    return tuple(box)


def _tolerance(result: Any, inputs: list[Any]) -> float:
    def largest(values: Any) -> float:
        return float(abs(values[numpy.isfinite(values)]).max(initial=0))

    rounding = max(_ROUNDING[min(8, values.real.itemsize)] for values in (result, *inputs))
    return min(rounding * max(map(largest, (result, *inputs))), _CANCELLATION_MAX * largest(result))
