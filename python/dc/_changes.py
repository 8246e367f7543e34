"""Notices in the caller when the context of calls changes. See _context.py."""

from __future__ import annotations

import ctypes
import logging
import operator
import os
import pickle
import sys
import time
import warnings
from typing import Any, Callable, Dict, List, Set

from . import _caches, _filters, _logs
from ._context import Context


class _ImportWatcher:
    """A finder of modules that finds none, and counts those that are loaded again."""

    def __init__(self) -> None:
        self.reloads = 0
        self.loaded: Set[str] = set()
        # When each module was last looked for, and under "" when this finder was made.
        self.times = {"": time.time()}

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> None:
        global _is_outdated
        self.reloads += target is not None or name in self.loaded and name not in sys.modules
        self.loaded.discard(name)
        self.times[name] = time.time()
        _is_outdated = True


class _DecimalWatcher:
    _FIELDS = operator.attrgetter("prec", "rounding", "Emin", "Emax", "capitals", "clamp", "traps")
    _DEFAULTS = 28, "ROUND_HALF_EVEN", -999999, 999999, 1, 0
    _DEFAULT_TRAPS = {"InvalidOperation", "DivisionByZero", "Overflow"}

    def __init__(self) -> None:
        # The fields, the pickle, and the copy of the context in which the traps live.
        self._known: Any = None, b"", None

    def pickled(self) -> bytes:
        """This thread's context, as in `Context.decimals`."""
        try:
            context = sys.modules["decimal"].getcontext()
        except AttributeError:  # Another thread is importing the module.
            return b""
        known = self._known
        if self._FIELDS(context) != known[0]:
            context = context.copy()
            context.clear_flags()
            fields = self._FIELDS(context)
            traps = {signal.__name__ for signal, is_set in context.traps.items() if is_set}
            is_default = fields[:-1] == self._DEFAULTS and traps == self._DEFAULT_TRAPS
            known = self._known = fields, b"" if is_default else pickle.dumps(context), context
        pickled: bytes = known[1]
        return pickled


# os.getcwd would release the GIL at each call, and the executor's thread would then send calls one by one.
_getcwd, _buffer = ctypes.PyDLL(None).getcwd, ctypes.create_string_buffer(4096)
# ctypes would convert plain arguments at each call.
_getcwd_arguments = ctypes.byref(_buffer), ctypes.c_size_t.from_param(len(_buffer))
_getcwd.restype = ctypes.c_char_p
_imports = _ImportWatcher()
# logging empties this logger's cache whenever any level changes.
_probe: Any = logging.getLogger("dc")
_known = Context([], None, {}, False, 0, 0, [], b"", {})
_decimals = _DecimalWatcher()
_warning_filters: List[Any] = []
_path: List[str] = []
_is_outdated = True


def current() -> Context:
    """The same object for as long as nothing changes."""
    global _known, _path, _warning_filters, _is_outdated
    known = _known
    directory = _getcwd(*_getcwd_arguments)
    has_handlers = len(logging.root.handlers) > 0
    decimals = _decimals.pickled() if "decimal" in sys.modules else b""
    has_changed = _is_outdated or decimals != known.decimals or warnings.filters != _warning_filters or _caches.clearings != known.cache_clearings
    if has_changed or not _probe._cache or sys.path != _path or directory != known.directory or has_handlers != known.has_root_handlers:
        _is_outdated, _path, _imports.loaded = False, list(sys.path), set(sys.modules.copy())
        _probe.isEnabledFor(logging.INFO)
        path = [entry for entry in _path if isinstance(entry, str)]
        _warning_filters = list(warnings.filters)
        clearings = dict(_caches.clearings)
        new = Context(path, directory, _logs.levels(), has_handlers, _imports.reloads, known.cell, _filters.describe(), decimals, {}, clearings)
        known = _known = known if new == known else new
    return known


def reloads() -> int:
    return _imports.reloads


def check_files(files: Dict[str, str]) -> None:
    """For the files of modules: workers and the caller must not have different versions."""
    for name, file in files.items():
        if _imports.times.get(name, _imports.times[""]) < os.stat(file).st_mtime < time.time():
            if name in sys.modules:
                raise OSError(f"{file} has changed since it was imported: reload the module, or start again")
            _imports.times[name] = time.time()
            replace_workers()


def replace_workers() -> None:
    """Later calls get new ones, as after a reload."""
    global _is_outdated
    _imports.reloads += 1
    _is_outdated = True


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
