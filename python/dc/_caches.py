"""Repeats in workers the caller's `cache_clear()` of a `functools.lru_cache`.

Clearing leaves no trace in a cache that only workers have filled, so the caller's method is wrapped to count its calls.
"""

from __future__ import annotations

import functools
import gc
import types
from typing import Any, Dict, Tuple

from ._watch import LRU_CACHE

# The keys are the module and the name of a cached function.
Clearings = Dict[Tuple[str, str], int]
_DECORATORS_MAX = 8

clearings: Clearings = {}


def watch(value: Any) -> None:
    """Counts the clearings from here on, if the value is a cached function or decorates one."""
    for _ in range(_DECORATORS_MAX):
        kind = type(value)
        if kind is LRU_CACHE:
            vars(value).setdefault("cache_clear", functools.partial(_clear, value))
        if kind in (staticmethod, classmethod):
            value = value.__func__
        elif kind is property:
            value = value.fget
        elif kind is types.FunctionType:
            value = vars(value).get("__wrapped__")
        else:
            return


def _name(cached: Any) -> Tuple[str, str]:
    return cached.__module__, getattr(cached, "__qualname__", "")


def _clear(cached: Any) -> None:
    LRU_CACHE.cache_clear(cached)
    name = _name(cached)
    clearings[name] = clearings.get(name, 0) + 1


def apply(counts: Clearings, before: Clearings) -> None:
    """Clears a worker's caches whose counts differ. The collector also finds those in closures and behind decorators."""
    names = {name for name, _ in counts.items() ^ before.items()}
    for value in gc.get_objects():
        if type(value) is LRU_CACHE and _name(value) in names:
            value.cache_clear()
