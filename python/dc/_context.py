"""What a worker takes over from the caller for each call: search path, working directory, and the settings of modules."""

from __future__ import annotations

import importlib
import os
import pickle
import sys
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Tuple

from . import _filters


class Setting(NamedTuple):
    """An attribute of one of the user's own modules."""

    checksum: Optional[Tuple[int, int, int]] = None
    # At most one of the next three is given; none, if the attribute is as the module defines it.
    # A pickle of `Definitions`.
    definitions: bytes = b""
    # Why the value could not be pickled.
    failure: str = ""
    # The attribute of an installed module that has the value.
    origin: str = ""
    # With a failure: whether the value's handles are those of the caller's import. The checksum then has only their names.
    has_imported_handles: bool = False
    # What the value's handles tell of their insides, as `_handle_states.States`.
    handle_states: Dict[Tuple[int, str], Any] = {}


class Context(NamedTuple):
    path: List[str]
    # None if the directory has been removed.
    directory: Optional[bytes]
    log_levels: Dict[Optional[str], int]
    has_root_handlers: bool
    # How often the caller has reloaded a module. Workers that started before that are replaced.
    reloads: int
    # Counts a notebook's cells.
    cell: int
    warning_filters: List[_filters.Filter]
    # A pickle of the context of `decimal`. It is empty while the caller has the default one.
    decimals: bytes
    settings: Dict[str, Setting]
    cache_clearings: Dict[Tuple[str, str], int] = {}

    def apply(self, before: Optional[Context]) -> None:
        """In a worker. What a task has changed stays, unless the caller changes the same."""
        if before is None or self.path != before.path:
            sys.path[:] = self.path
            importlib.invalidate_caches()
        # dcrun chooses the first directory, as by --chdir.
        if before is not None and self.directory is not None and self.directory != before.directory:
            os.chdir(os.fsdecode(self.directory))
        filters = _filters.describe() if before is None else before.warning_filters
        if self.warning_filters != filters:
            _filters.apply(self.warning_filters, filters)
        if self.decimals != (b"" if before is None else before.decimals):
            decimal = importlib.import_module("decimal")
            decimal.setcontext(pickle.loads(self.decimals) if self.decimals else decimal.Context())
        if before is not None and self.cache_clearings != before.cache_clearings:
            from . import _caches

            _caches.apply(self.cache_clearings, before.cache_clearings)


class WorkerLogging:
    """Sets up logging in a worker once a task imports it, which would take a quarter of the worker's start."""

    def __init__(self, tell: Callable[..., None]) -> None:
        self._tell = tell
        self._forwarder: Any = None
        self._context: Optional[Context] = None
        self._is_ready = False

    def follow(self, context: Context, is_ready: bool) -> None:
        """Before it `is_ready`, the initializer may still configure the root logger."""
        self._context, self._is_ready = context, is_ready
        if "logging" in sys.modules:
            self._forwarder = self._forwarder or importlib.import_module("dc._logs").Forwarder(self._tell)
            self._forwarder.follow(context.log_levels, is_ready and context.has_root_handlers)

    def on_import(self, module: Any) -> None:
        if self._context is not None:
            self.follow(self._context, self._is_ready)


class ImportHooks:
    """A finder that calls a function after the import of a module of Python's library."""

    def __init__(self, hooks: Dict[str, Callable[[Any], None]]) -> None:
        self._hooks = hooks
        sys.meta_path.insert(0, self)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        spec: Any = name in self._hooks and importlib.import_module("importlib.machinery").PathFinder.find_spec(name, path)
        if not spec:
            return None
        execute = spec.loader.exec_module

        def execute_with_hook(module: Any) -> None:
            execute(module)
            self._hooks[name](module)

        spec.loader.exec_module = execute_with_hook
        return spec
