"""Finds what may be the names of files among arguments and globals. See _inputs.py."""

from __future__ import annotations

import os
import pickle
import sqlite3
import types
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Iterable, Optional, Set, Tuple

from ._own_files import is_users_module
from ._pack import closure_of

_PATH_MAX = 4096


class _Texts(pickle.Pickler):
    """Finds the strings and paths at any depth of a value, but not those of code and of the globals that it uses."""

    def __init__(self, skipped: Tuple[type, ...], attributes: Optional[Set[str]]) -> None:
        super().__init__(types.SimpleNamespace(write=id), 5)
        self._skipped = (type, types.ModuleType, *skipped)
        self._attributes = attributes
        self._functions: Set[types.FunctionType] = set()
        self.found: Set[str] = set()

    def persistent_id(self, obj: Any) -> Any:
        if isinstance(obj, (str, os.PathLike)):
            self.found.add(os.fsdecode(obj))
            return 0
        if isinstance(obj, Future):
            return [obj.result()]
        if isinstance(obj, types.FunctionType):
            is_new = obj not in self._functions
            self._functions.add(obj)
            return [obj.__defaults__, obj.__kwdefaults__, list(closure_of(obj).values())] if is_new else 0
        return 0 if isinstance(obj, self._skipped) else None

    def reducer_override(self, obj: Any) -> Any:
        """Only the state counts: the names of attributes and of functions are no file names."""
        if self._attributes is not None and _is_record(obj):
            return list, (), [value for name, value in vars(obj).items() if name in self._attributes]
        with suppress(Exception):
            if isinstance(obj, sqlite3.Connection):
                return list, (), [file for _, _, file in sqlite3.Cursor(obj).execute("PRAGMA database_list")]
            reduced = obj.__reduce_ex__(5)
            if not isinstance(reduced, str):
                parts = [list(it.values()) if type(it) is dict else it for it in reduced[1:3]]
                return list, (), [*parts, *(list(it) for it in reduced[3:5] if it is not None)]
        return list, ()


def _is_record(obj: Any) -> bool:
    """Whether only the user's code reads the attributes of this object."""
    modules = [kind.__module__ for kind in type(obj).__mro__[:-1]]
    is_own = all(it in ("argparse", "types") or is_users_module(it) for it in modules)
    return is_own and hasattr(obj, "__dict__")


def paths_in(value: Any, skipped: Tuple[type, ...] = (), attributes: Optional[Set[str]] = None) -> Set[str]:
    """What may be the name of a file, outside objects of the types that are `skipped`.

    With `attributes`, only these count in the user's objects: `args.input`, but not the `args.output` that the caller writes.
    """
    if type(value) in (int, float):
        return set()
    texts = _Texts(skipped, attributes)
    texts.dump(value)
    return possible_paths(texts.found)


def possible_paths(texts: Iterable[str]) -> Set[str]:
    """Signs alone, such as "/" and "*", are separators or operators."""
    return {text for text in texts if len(text) < _PATH_MAX and "\0" not in text and any(map(str.isalnum, text))}
