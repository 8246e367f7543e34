"""Reads packed values; _pack.py writes them. Without cloudpickle, which most workers never need to import.

A packed value is a plain pickle, or `ENVELOPE` and a pickle of (definitions, body).

A definition is a global of the caller's `__main__`. A worker's `__main__` mirrors these, and takes a definition only
when it differs from the last one of that name. So the functions of a script share their globals as after a fork, what an
initializer or a task assigns stays, and what a notebook assigns later arrives.
"""

from __future__ import annotations

import importlib
import marshal
import pickle
import sys
import threading
import types
from typing import Any, Callable, Dict, List, Optional, Sequence, Tuple, Union

ENVELOPE = b"E"

# A pickle, or the key of a blob that holds it; and the keys of its out-of-band buffers.
Body = Tuple[Union[bytes, int], Tuple[int, ...]]
# In place of a body, a text says why the global could not be pickled.
Definitions = Dict[str, Union[Body, str]]


def _no_blobs(key: int) -> Any:
    raise pickle.UnpicklingError("only workers can map large values")


map_blob: Callable[[int], Any] = _no_blobs
# In a worker: the name of its node, and the function that sends the caller a note and returns the reply.
node = ""
ask: Optional[Callable[..., Any]] = None
defined: Definitions = {}
# Functions by their packed form, valid until a definition changes.
functions: Dict[bytes, Any] = {}
_local = threading.local()


def _load(body: Body, find: Optional[Callable[[int], Any]] = None) -> Any:
    (data, buffers), find = body, find or map_blob
    return pickle.loads(find(data) if isinstance(data, int) else data, buffers=[find(key) for key in buffers])


def without_definitions(packed: bytes, find: Optional[Callable[[int], Any]] = None) -> Any:
    """The value of an envelope, with the globals that this process has."""
    return _load(pickle.loads(packed[1:])[1], find)


def unpack(packed: bytes) -> Any:
    if packed[:1] != ENVELOPE:
        return pickle.loads(packed)
    definitions, body = pickle.loads(packed[1:])
    for name, definition in definitions.items():
        if defined.get(name) != definition:
            functions.clear()
            if not isinstance(definition, str):
                setattr(sys.modules["__main__"], name, _load(definition))
            defined[name] = definition
    return _load(body)


def definitions_of(packed: bytes) -> Definitions:
    definitions: Definitions = pickle.loads(packed[1:])[0] if packed[:1] == ENVELOPE else {}
    return definitions


# Pickles call the functions below.


def main_function(code: bytes) -> types.FunctionType:
    loaded = marshal.loads(code)
    cells = tuple(types.CellType() for _ in loaded.co_freevars)
    return types.FunctionType(loaded, vars(sys.modules["__main__"]), None, None, cells)


def fill_function(function: types.FunctionType, state: Tuple[Dict[str, Any], Dict[int, Any], List[str]]) -> None:
    attributes, cells, submodules = state
    for name in submodules:
        importlib.import_module(name)
    for name, value in attributes.items():
        setattr(function, name, value)
    for index, value in cells.items():
        (function.__closure__ or ())[index].cell_contents = value


def cached_function(function: Callable[..., Any], maxsize: Optional[int], typed: bool) -> Any:
    import functools

    return functools.lru_cache(maxsize, typed)(function)


def with_results(packed: bytes, results: Sequence[Any]) -> Any:
    """Arguments with the results of futures in their places."""
    _local.results = results
    try:
        return unpack(packed)
    finally:
        del _local.results


def result(index: int) -> Any:
    return _local.results[index]


def identity(value: Any) -> Any:
    return value


def type_alias(name: str, parameters: List[str], value: str) -> Any:
    made: Dict[str, Any] = {}
    brackets = f"[{', '.join(parameters)}]" if parameters else ""
    exec(f"type {name}{brackets} = {value}", vars(sys.modules["__main__"]), made)
    return made[name]
