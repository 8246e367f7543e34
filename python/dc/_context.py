"""What a worker takes over from the caller for each call: search path, working directory and levels of logging."""

from __future__ import annotations

import importlib
import os
import sys
from typing import Any, Callable, Dict, List, NamedTuple, Optional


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

    def apply(self, before: Optional[Context]) -> None:
        """In a worker. What a task has changed stays, unless the caller changes the same."""
        if before is None or self.path != before.path:
            sys.path[:] = self.path
            importlib.invalidate_caches()
        # dcrun chooses the first directory, as by --chdir.
        if before is not None and self.directory is not None and self.directory != before.directory:
            os.chdir(os.fsdecode(self.directory))


class WorkerLogging:
    """Sets up logging in a worker once a task imports it, which would take a quarter of the worker's start."""

    def __init__(self, tell: Callable[..., None]) -> None:
        self._tell = tell
        self._forwarder: Any = None
        self._context: Optional[Context] = None
        self._is_ready = False
        sys.meta_path.insert(0, self)

    def follow(self, context: Context, is_ready: bool) -> None:
        """Before it `is_ready`, the initializer may still configure the root logger."""
        self._context, self._is_ready = context, is_ready
        if "logging" in sys.modules:
            self._forwarder = self._forwarder or importlib.import_module("dc._logs").Forwarder(self._tell)
            self._forwarder.follow(context.log_levels, is_ready and context.has_root_handlers)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name != "logging":
            return None
        spec: Any = importlib.import_module("importlib.machinery").PathFinder.find_spec(name)
        execute = spec.loader.exec_module

        def execute_and_follow(module: Any) -> None:
            execute(module)
            if self._context is not None and hasattr(module, "lastResort"):
                self.follow(self._context, self._is_ready)

        spec.loader.exec_module = execute_and_follow
        return spec
