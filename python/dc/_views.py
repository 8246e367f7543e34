"""Finds arrays among the globals that share memory. Pickle makes a separate copy of each."""

from __future__ import annotations

import sys
from typing import Any, Dict, Iterator, List, Tuple

from . import _memmaps

# An exact answer can take exponential time, so numpy gives up after so many candidates.
_WORK_MAX = 1000


def by_owner(arrays: List[Any]) -> Dict[int, List[Any]]:
    """Groups the arrays by the id of the object that owns their memory. Views of a file stay views, and are left out."""
    groups: Dict[int, List[Any]] = {}
    for array in arrays:
        owner = array
        while getattr(owner, "base", None) is not None:
            owner = owner.base
        if array.size and not _memmaps.is_shared(array):
            groups.setdefault(id(owner), []).append(array)
    return groups


def overlaps(named: List[Tuple[str, Any]]) -> Iterator[Tuple[str, str]]:
    """Yields the names of arrays of which one can change the other. Only neighbours in memory are compared, to bound the time."""
    if len(named) < 2:
        return
    ordered = sorted(named, key=lambda entry: (entry[1].ctypes.data, -entry[1].nbytes))
    for (name, array), (other_name, other) in zip(ordered, ordered[1:]):
        is_writable = array.flags.writeable or other.flags.writeable
        if array is not other and is_writable and _share_memory(array, other):
            yield name, other_name


def _share_memory(array: Any, other: Any) -> bool:
    return bool(sys.modules["numpy"].may_share_memory(array, other, _WORK_MAX))
