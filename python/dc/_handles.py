"""Remembers which handles the import of one of the user's modules has made, since a later one may look just like them."""

from __future__ import annotations

import sys
import types
import weakref
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from typing import Any, Callable, Dict, List

from ._own_files import is_own_source

# By module and attribute, for the attributes that have handles.
_imported: Dict[str, Dict[str, List[Callable[[], Any]]]] = {}


def at_import(key: str) -> List[Any]:
    """It is empty if the module was imported before dc. A handle that is gone is None."""
    return [reference() for reference in _imported.get(key.partition(":")[0], {}).get(key, ())]


def are_imported(key: str, value: Any) -> bool:
    """Whether the value has the very handles that the import has given this attribute, and no others."""
    from ._own_modules import handles_in

    return list(map(id, at_import(key))) == list(map(id, handles_in(value)))


def _reference(handle: Any) -> Callable[[], Any]:
    """A handle that the user drops should close. If it has no weak references it is kept, so that no other gets its id."""
    try:
        return weakref.ref(handle)
    except TypeError:
        return lambda: handle


def _remember(module: types.ModuleType) -> None:
    # A process that imports none of the user's modules starts sooner without this one.
    from ._own_modules import Attributes, handles_in

    found = {key: handles_in(value) for key, value in Attributes(module).values.items()}
    _imported[module.__name__] = {key: list(map(_reference, handles)) for key, handles in found.items() if handles}


class Finder:
    """It finds what the later finders do."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        finders = sys.meta_path[sys.meta_path.index(self) + 1 :]
        spec: Any = next(filter(None, (it.find_spec(name, path, target) for it in finders if hasattr(it, "find_spec"))), None)
        if spec is not None and type(spec.loader) is SourceFileLoader and is_own_source(name, spec.origin):
            execute = spec.loader.exec_module

            def execute_and_remember(module: types.ModuleType) -> None:
                vars(spec.loader).pop("exec_module", None)
                execute(module)
                # Without the record its handles count as replaced, which is no reason to fail an import.
                with suppress(Exception):
                    _remember(module)

            setattr(spec.loader, "exec_module", execute_and_remember)
        return spec
