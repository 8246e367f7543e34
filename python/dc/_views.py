"""Pickles a view of an array as a place in its base, so that both share their memory in a worker too."""

from __future__ import annotations

import importlib
import sys
from typing import Any, Container, List, Set

from ._frames import PIECE

# An exact answer can take exponential time, so numpy gives up after so many candidates.
_WORK_MAX = 1000


def base_of(array: Any) -> Any:
    """The array that has all of this one's memory."""
    base = array
    while array is not None:
        if isinstance(array, sys.modules["numpy"].ndarray):
            base = array
        array = getattr(array, "base", None)
    return base


def must_travel(base: Any, arrays: List[Any]) -> bool:
    """Whether workers get the base of these arrays. A large one is not sent for small views that do not overlap."""
    numpy = sys.modules["numpy"]
    if type(base) is not numpy.ndarray or base.dtype.hasobject or not base.flags.forc or not base.flags.writeable:
        return False
    if base.nbytes <= max(PIECE, 2 * max(array.nbytes for array in arrays)):
        return True
    # Only neighbours in memory are compared, to bound the time.
    ordered = sorted(arrays, key=lambda array: int(array.ctypes.data))
    return any(one is not other and numpy.may_share_memory(one, other, _WORK_MAX) for one, other in zip(ordered, ordered[1:]))


def views_among(arrays: List[Any], base: Any) -> Set[int]:
    """Their ids. An array of a subclass that is not NumPy's has unknown state, and so is copied."""
    return {id(array) for array in arrays if array is not base and (type(array) is type(base) or _is_numpys_subclass(array)) and array.size}


def _is_numpys_subclass(array: Any) -> bool:
    kind = type(array)
    return kind.__module__.partition(".")[0] == "numpy" and kind.__name__ in ("MaskedArray", "matrix", "recarray")


def reduce(array: Any) -> Any:
    base = base_of(array)
    if is_mapped(array):
        return reduce_mapped(array)
    place = base, array.ctypes.data - base.ctypes.data, array.shape, array.strides, array.dtype, array.flags.writeable
    return (subclass_view, (type(array), vars(array), *place)) if _is_numpys_subclass(array) else (view, place)


def subclass_view(kind: type, state: Any, *place: Any) -> Any:
    array = view(*place).view(kind)
    vars(array).update(state)
    return array


def view(base: Any, offset: int, shape: Any, strides: Any, dtype: Any, is_writable: bool) -> Any:
    array = importlib.import_module("numpy").ndarray(shape, dtype, base.ravel("A"), offset, strides)
    array.flags.writeable = is_writable
    return array


def is_mapped(array: Any, modes: Container[str] = ("r",)) -> bool:
    base = base_of(array)
    return getattr(base, "mode", "") in modes and bool(base.filename)


def reduce_mapped(array: Any) -> Any:
    """A mapped file may be larger than the memory, so it goes by its name."""
    base = base_of(array)
    return mapped, (str(base.filename), base.offset + array.ctypes.data - base.ctypes.data, array.shape, array.strides, array.dtype)


def mapped(path: str, offset: int, shape: Any, strides: Any, dtype: Any) -> Any:
    return view(importlib.import_module("numpy").memmap(path, "u1", "r"), offset, shape, strides, dtype, False)
