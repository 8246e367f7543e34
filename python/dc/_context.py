"""What a worker takes over from the caller for each call: search path, working directory and levels of logging."""

from __future__ import annotations

import importlib
import logging
import os
import sys
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Set

from . import _logs


class Context(NamedTuple):
    path: List[str]
    # None if the directory has been removed.
    directory: Optional[str]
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
        if before is None or self.log_levels != before.log_levels:
            _logs.set_levels(self.log_levels, {} if before is None else before.log_levels)
        # dcrun chooses the first directory, as by --chdir.
        if before is not None and self.directory not in (None, before.directory):
            os.chdir(str(self.directory))


class _ImportWatcher:
    """A finder of modules that finds none, and counts those that are loaded again."""

    def __init__(self) -> None:
        self.reloads = 0
        self.loaded: Set[str] = set()

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> None:
        global _is_outdated
        self.reloads += target is not None or name in self.loaded and name not in sys.modules
        self.loaded.discard(name)
        _is_outdated = True


_imports = _ImportWatcher()
# logging empties this logger's cache whenever any level changes.
_probe: Any = logging.getLogger("dc")
_known = Context([], None, {}, False, 0, 0)
_path: List[str] = []
_is_outdated = True


def current() -> Context:
    """The same object for as long as nothing changes."""
    global _known, _path, _is_outdated
    try:
        directory: Optional[str] = os.getcwd()
    except OSError:
        directory = None
    known, has_handlers = _known, bool(logging.root.handlers)
    if _is_outdated or not _probe._cache or sys.path != _path or (directory, has_handlers) != (known.directory, known.has_root_handlers):
        _is_outdated, _path, _imports.loaded = False, list(sys.path), set(sys.modules.copy())
        _probe.isEnabledFor(logging.INFO)
        path = [entry for entry in _path if isinstance(entry, str)]
        new = Context(path, directory, _logs.levels(), has_handlers, _imports.reloads, known.cell)
        _known = known if new == known else new
    return _known


def watch(on_interrupted_cell: Callable[[int], None]) -> Context:
    """Begins to notice reloads and a notebook's cells."""

    def after_cell(result: Any) -> None:
        global _known
        if isinstance(getattr(result, "error_in_exec", None), KeyboardInterrupt):
            on_interrupted_cell(_known.cell)
        _known = _known._replace(cell=_known.cell + 1)

    if _imports not in sys.meta_path:
        sys.meta_path.insert(0, _imports)
        shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
        if shell is not None:
            shell.events.register("post_run_cell", after_cell)
    return current()
