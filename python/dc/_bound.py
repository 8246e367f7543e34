"""Gives each item of a map the function as the caller sent it, whatever earlier items did to the values bound in it."""

from __future__ import annotations

import functools
import types
from typing import Any, Callable, Optional

from . import _memmaps
from ._watch import SCALARS, Watch, is_immutable_type, is_named

# Deeper values, and so those that refer to themselves, count as having state.
_DEPTH_MAX = 6


def _writes_cells(code: types.CodeType) -> bool:
    if code.co_freevars:
        from opcode import opmap

        operations = code.co_code[::2]
        if opmap["STORE_DEREF"] in operations or opmap["DELETE_DEREF"] in operations:
            return True
    return any(_writes_cells(inner) for inner in code.co_consts if isinstance(inner, types.CodeType))


def is_stateless(value: Any, depth: int = 0) -> bool:
    """Whether calls can share this copy of a function, because they can change nothing that is bound in it."""
    kind: Any = type(value)
    if is_immutable_type(kind) or is_named(value):
        return True
    if kind in (tuple, frozenset):
        bound = list(value)
    elif kind is functools.partial:
        bound = [value.func, *value.args, *value.keywords.values()]
    elif kind in (types.MethodType, types.BuiltinMethodType):
        bound = [value.__self__]
    elif kind is types.FunctionType and not _writes_cells(value.__code__):
        bound = [value.__defaults__, *(value.__kwdefaults__ or {}).values()]
        try:
            bound += [cell.cell_contents for cell in value.__closure__ or ()]
        except ValueError:  # A cell is not assigned yet.
            return False
    else:
        return False
    return depth < _DEPTH_MAX and all(type(member) in SCALARS or is_stateless(member, depth + 1) for member in bound)


def _is_shared(value: Any) -> bool:
    """Whether unpickling the function again would give the same object, or a view of the same file."""
    return isinstance(value, type) or is_named(value) or _memmaps.is_shared(value)


class FreshFunction:
    """Uses one copy for as long as it is known to be unchanged, and after that unpickles one for each call."""

    def __init__(self, function: Callable[..., Any], load: Callable[[], Any]) -> None:
        self._function: Optional[Callable[..., Any]] = function
        self._load = load
        self._watch = Watch()
        self._watch.add([function], _is_shared)

    def call(self, *args: Any) -> Any:
        function = self._function
        if function is None:
            return self._load()(*args)
        # An item that raises may have changed it.
        self._function = None
        value = function(*args)
        if not self._watch.opaque and self._watch.holds():
            self._function = function
        else:
            self._watch = Watch()
        return value
