"""Gives a `functools.lru_cache` in workers the results that the caller may have changed, and repeats its `cache_clear()`.

Clearing leaves no trace in a cache that only workers have filled, so the caller's method is wrapped to count its calls.
"""

from __future__ import annotations

import functools
import gc
import os
import sys
import types
from typing import Any, Dict, List, Tuple

from ._own_files import is_handle

# The keys are the module and the name of a cached function.
Clearings = Dict[Tuple[str, str], int]
# The count of clearings, and for each result the arguments, the keywords and the result.
Results = List[Tuple[int, Tuple[Any, ...], Dict[str, Any], Any]]
LRU_CACHE = type(functools.lru_cache()(len))
# A cached function's results count as its attribute of this name.
RESULTS = "cached_results"
_CONSTANTS = {type(None), bool, int, float, complex, str, bytes}

clearings: Clearings = {}
# What `_stand_in` returns.
result: Any = None


def watch(cached: Any) -> None:
    """Counts the clearings from here on."""
    vars(cached).setdefault("cache_clear", functools.partial(_clear, cached))


def table(cached: Any) -> Dict[Any, Any]:
    """The dict that has the cache's keys. Python shows it only to the collector, after all results."""
    found: Dict[Any, Any] = [it for it in gc.get_referents(cached) if type(it) is dict and it is not vars(cached)][-1]
    return found


def results(cached: Any) -> Results:
    """Those that can be changed in place, and that have plain arguments. A worker opens its own handles."""
    pairs: Any = list(table(cached).items())
    if cached.cache_info().maxsize is not None:
        link = type(pairs[0][1]) if pairs else None
        members = [it for it in gc.get_referents(cached) if it is not LRU_CACHE and it is not link]
        pairs = zip(members[: 2 * len(pairs) : 2], members[1::2])
    found = []
    for key, value in pairs:
        if type(value) in _CONSTANTS or type(cached.__wrapped__) is not types.FunctionType or is_handle(value):
            continue
        # A key has the arguments, a bare object, the names and values of keywords, and perhaps the types of all.
        words = list(key) if type(key) is tuple else [key]
        while is_typed(cached) and words and isinstance(words[-1], type):
            words.pop()
        mark = next((at for at, word in enumerate(words) if type(word) is object), len(words))
        args = tuple(words[:mark])
        kwargs = dict(zip(words[mark + 1 :: 2], words[mark + 2 :: 2]))
        if all(type(word) in _CONSTANTS or isinstance(word, os.PathLike) for word in (*args, *kwargs.values())):
            found.append((clearings.get(_name(cached), 0), args, kwargs, value))
    return sorted(found, key=lambda entry: repr(entry[1:3]))


def is_typed(cached: Any) -> bool:
    return sys.version_info >= (3, 9) and bool(cached.cache_parameters()["typed"])


def _stand_in(*args: Any, **kwargs: Any) -> Any:
    return __import__("dc._caches")._caches.result


def fill(cached: Any, entries: Results) -> None:
    """A cache takes only what its function returns, so the function gets other code meanwhile."""
    global result
    function = cached.__wrapped__
    code = function.__code__
    function.__code__ = _stand_in.__code__.replace(co_freevars=code.co_freevars)
    try:
        LRU_CACHE.cache_clear(cached)
        for _, args, kwargs, result in entries:
            cached(*args, **kwargs)
    finally:
        function.__code__ = code
        result = None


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
