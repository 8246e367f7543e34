"""Reads packed values; _pack.py writes them. Without cloudpickle, which most workers never need to import.

A packed value is a plain pickle, or `ENVELOPE` and a pickle of (definitions, body).

A definition is a global of the caller's `__main__`, as a part of the graph that _globals.py keeps. A worker's `__main__`
mirrors these, and takes a definition only when it differs from the last one of that name. So the functions of a script
share their globals as after a fork, what an initializer or a task assigns stays, and what a notebook assigns later arrives.
"""

from __future__ import annotations

import importlib
import io
import marshal
import pickle
import sys
import threading
import types
import weakref
from typing import Any, Callable, Container, Dict, List, Optional, Sequence, Set, Tuple, Union

ENVELOPE = b"E"

# A pickle, or the key of a blob that holds it; and the keys of its out-of-band buffers. The body of an envelope has a third
# element if its pickle has references.
Body = Tuple[Union[bytes, int], Tuple[int, ...]]
# Its number, its body, and the parts that the body refers to.
Part = Tuple[int, Body, Tuple[Any, ...]]
# The number of a part, and a position in the memo of its pickle or the attribute that has the part's value.
Reference = Tuple[int, Union[int, str]]
# In place of a part, a text says why the global could not be pickled.
Definitions = Dict[str, Union[Part, str]]


def _no_blobs(key: int) -> Any:
    raise pickle.UnpicklingError("only workers can map large values")


map_blob: Callable[[int], Any] = _no_blobs
# In a worker: the name of its node, and the function that sends the caller a note and returns the reply.
node = ""
ask: Optional[Callable[..., Any]] = None
# In a worker: the function that returns an attribute of one of the user's modules.
attribute: Callable[[str], Any]
defined: Dict[str, Union[LoadedPart, str]] = {}
# The names that the initializer has used.
initialized: Set[str] = set()
_parts: weakref.WeakValueDictionary[int, LoadedPart] = weakref.WeakValueDictionary()
# cloudpickle has one class for all its pickles. This is the state that each has been given last.
_class_states: weakref.WeakKeyDictionary[type, int] = weakref.WeakKeyDictionary()
# The script's classes and sentinels, by keys that are the same in all processes.
_classes: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()
sentinels: Dict[bytes, Any] = {}
# Functions by their packed form, valid until a definition changes.
functions: Dict[bytes, Any] = {}
_local = threading.local()


def owner_of(key: str) -> Tuple[Any, str]:
    """The object that has an attribute such as "module:name" or "module:Class.name", and the attribute's name there."""
    module, _, path = key.partition(":")
    *steps, name = path.split(".")
    owner: Any = importlib.import_module(module)
    for step in steps:
        if step.isdecimal():
            owner = owner[int(step)]
        else:
            owner = vars(owner)[step] if isinstance(owner, type) and step in vars(owner) else getattr(owner, step)
    return owner, name


class _Unpickler(pickle.Unpickler):
    def __init__(self, body: Body) -> None:
        data = map_blob(body[0]) if isinstance(body[0], int) else body[0]
        super().__init__(io.BytesIO(data), buffers=[map_blob(key) for key in body[1]])

    def persistent_load(self, reference: Any) -> Any:
        number, place = reference
        return attribute(place) if isinstance(place, str) else _parts[number].objects[place]


class LoadedPart:
    """It lives for as long as a global has its value, or a later part refers to it."""

    def __init__(self, part: Part) -> None:
        self.number, body, lenders = part
        self._lenders = [_loaded(lender) for lender in lenders]
        self._classes: Dict[type, Tuple[Any, Any]] = {}
        outer = getattr(_local, "classes", None)
        _local.classes = self._classes
        try:
            unpickler: Any = _Unpickler(body)
            self.value = unpickler.load()
        finally:
            _local.classes = outer
        self.objects = {position: value for position, value in unpickler.memo.copy().items() if type(value) is not bytes}
        _class_states.update(dict.fromkeys(self._classes, self.number))

    def restore_class(self, kind: type) -> None:
        """Another part may have brought an earlier or a later state of the class."""
        if kind not in self._classes:
            for lender in self._lenders:
                if kind in lender._classes:
                    return lender.restore_class(kind)
        elif _class_states[kind] != self.number:
            fill, state = self._classes[kind]
            fill(kind, state)
            _class_states[kind] = self.number
            functions.clear()


def _loaded(part: Part) -> LoadedPart:
    return _parts.get(part[0]) or _parts.setdefault(part[0], LoadedPart(part))


def define(definitions: Definitions) -> None:
    classes = []
    # A new part may refer to one that is replaced before it.
    replaced = []
    for name, part in definitions.items():
        known = defined.get(name)
        if isinstance(part, str):
            # The value that has arrived before is outdated, unless the initializer may have made it its own.
            if isinstance(known, LoadedPart) and name not in initialized and vars(sys.modules["__main__"]).get(name) is known.value:
                vars(sys.modules["__main__"]).pop(name, None)
            defined[name] = part
            continue
        if not isinstance(known, LoadedPart) or known.number != part[0]:
            functions.clear()
            replaced.append(known)
            known = defined[name] = _loaded(part)
            if ":" not in name:
                setattr(sys.modules["__main__"], name, known.value)
        if isinstance(known.value, type):
            classes.append(known)
    for known in classes:
        known.restore_class(known.value)


def value_of(key: str, definitions: Definitions) -> Any:
    define(definitions)
    return getattr(defined[key], "value")


def forget(key: str) -> None:
    """The next definition of this attribute is unpickled again."""
    _parts.pop(getattr(defined.pop(key, None), "number", -1), None)


def _load(body: Body, find: Optional[Callable[[int], Any]] = None) -> Any:
    if body[2:]:
        return _Unpickler(body).load()
    data, buffers = body
    find = find or map_blob
    return pickle.loads(find(data) if isinstance(data, int) else data, buffers=[find(key) for key in buffers])


def loader(packed: bytes) -> Callable[[], Any]:
    """A function that gives further copies of an envelope's value, with the globals that this process has."""
    body = pickle.loads(packed[1:])[1]
    return lambda: _load(body)


def without_definitions(packed: bytes, find: Optional[Callable[[int], Any]] = None) -> Any:
    """The value of an envelope, with the globals that this process has."""
    return _load(pickle.loads(packed[1:])[1], find)


def unpack(packed: bytes, settled: Container[str] = ()) -> Any:
    """The globals that are `settled` stay as they are."""
    if packed[:1] != ENVELOPE:
        return pickle.loads(packed)
    definitions, body = pickle.loads(packed[1:])
    define({name: part for name, part in definitions.items() if name not in settled} if settled else definitions)
    return _load(body)


def definitions_of(packed: bytes) -> Definitions:
    definitions: Definitions = pickle.loads(packed[1:])[0] if packed[:1] == ENVELOPE else {}
    return definitions


# Pickles call the functions below, also those that earlier releases have stored for `keep`.


def main_function(code: bytes, cells: Optional[Tuple[types.CellType, ...]] = None) -> types.FunctionType:
    loaded = marshal.loads(code)
    cells = cells or tuple(types.CellType() for _ in loaded.co_freevars)
    return types.FunctionType(loaded, vars(sys.modules["__main__"]), None, None, cells)


def fill_function(function: types.FunctionType, state: Tuple[Dict[str, Any], Dict[int, Any], List[str]]) -> None:
    attributes, cells, submodules = state
    for name in submodules:
        importlib.import_module(name)
    for name, value in attributes.items():
        setattr(function, name, value)
    for index, value in cells.items():
        (function.__closure__ or ())[index].cell_contents = value


def empty_cell() -> types.CellType:
    return types.CellType()


def fill_cell(cell: types.CellType, contents: Tuple[Any, ...]) -> None:
    if contents:
        cell.cell_contents = contents[0]


def empty_class(make: Callable[..., type], arguments: Tuple[Any, ...], hooked: List[type]) -> type:
    """What the script's hooks did when it defined the class arrives as data, so they do not run again."""
    key = arguments[-2]
    known = _classes.get(key)
    if known is not None:
        return known
    hooks = []
    for owner in hooked:
        names = ("__prepare__", "__new__", "__init__") if issubclass(owner, type) else ("__init_subclass__",)
        hooks += [(owner, name, vars(owner)[name]) for name in names if name in vars(owner)]
    for owner, name, _ in hooks:
        delattr(owner, name)
    try:
        return _classes.setdefault(key, make(*arguments))
    finally:
        for hook in hooks:
            setattr(*hook)


def add_methods(kind: type, methods: Dict[str, Any], is_global: bool) -> None:
    """They come first, because unpickling an instance among the class's own data may call them."""
    if is_global:
        vars(sys.modules["__main__"]).setdefault(kind.__name__, kind)
    for name, method in methods.items():
        setattr(kind, name, method)


def fill_class(kind: type, filling: Tuple[Any, ...]) -> None:
    fill, state = filling[-2:]
    fill(kind, state)
    if getattr(_local, "classes", None) is not None:
        _local.classes[kind] = fill, state


def sentinel(key: bytes, kind: Any, name: str, module: str) -> Any:
    if key not in sentinels:
        sentinels[key] = kind(name)
        sentinels[key].__module__ = module
    return sentinels[key]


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
