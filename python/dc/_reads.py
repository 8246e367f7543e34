"""Sees in a worker which files and variables a kept function reads. See docs/design/executor-kept.md."""

from __future__ import annotations

import functools
import os
import posix
import sys
import threading
import time
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any, Callable, Dict, FrozenSet, Iterator, List, NamedTuple, Optional, Set, Tuple

from . import _versions
from ._own_files import is_users, is_users_module

# The kinds of inputs. A variable without a name stands for the whole environment.
FILE, PRESENCE, LISTING, PATTERN, MODULE, VARIABLE = "file", "presence", "listing", "pattern", "module", "variable"
# The program's arguments count as a variable of this name.
ARGUMENTS = "sys.argv"
# A kind and a name.
Key = Tuple[str, str]
Versions = Dict[Key, str]

# These modules read to import code or to show it.
_MACHINERY = {"importlib", "_frozen_importlib", "_frozen_importlib_external", "importlib_metadata", "zipimport", "pkgutil", "pkg_resources", "tokenize", "dc"}
# These read a variable for whoever calls them.
_ENVIRONMENT_HELPERS = {"os", "posixpath", "collections.abc", "_collections_abc", __name__}
# These look at a path for whoever calls them.
_PATH_HELPERS = {"os", "genericpath", "posixpath", "pathlib"}
# Of their functions, these tell only what is there, and these tell the caller nothing that it could not have made itself.
_PRESENCE_TESTS = {"access", "exists", "lexists", "isfile", "isdir", "islink", "is_file", "is_dir", "is_symlink"}
_PREPARATIONS = {"makedirs", "mkdir", "realpath", "resolve"}
# These start programs to learn about the machine.
_PROBES = {"ctypes", "platform", "uuid"}


class Report(NamedTuple):
    """The paths are absolute. Variables have no versions here, because the caller's values count."""

    read: Versions
    # What the process has read before this call, and may still hold in a cache.
    inherited: Versions
    written: Set[str]


class Reported(NamedTuple):
    value: Any
    report: Report


class Observer(NamedTuple):
    """What workers get to know of a kept function."""

    # It is new for each map.
    token: bytes
    keep: str
    # The names of the user's functions that it may call.
    functions: FrozenSet[str]

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """The new function returns a `Reported` if there is something to report."""

        def observed(*args: Any, **kwargs: Any) -> Any:
            if self.token not in _unreported:
                _unreported[self.token] = self._earlier_reads()
            recording = _Recording(self.keep)
            try:
                with recording.active():
                    value = function(*args, **kwargs)
            except BaseException:
                _unreported[self.token].update(recording.read)
                raise
            report = Report(recording.read, _unreported[self.token], recording.written)
            _unreported[self.token] = {}
            return Reported(value, report) if any(report) else value

        return observed

    def _earlier_reads(self) -> Versions:
        return {key: version for reader in ("", *self.functions) for key, version in _by_reader.get(reader, {}).items()}


# All that was read, by the names of the user's functions that were running. The initializer's has the empty name.
_by_reader: Dict[str, Versions] = {}
_unreported: Dict[bytes, Versions] = {}
_recording: Optional[_Recording] = None
# Taking a version causes events too.
_handling: Set[int] = set()
_is_hooked = False
_arguments: List[str] = []


def version_of(key: Key, keep: str) -> str:
    kind, path = key
    if kind == PRESENCE:
        return _versions.of_presence(path)
    if kind == LISTING:
        return _versions.of_listing(path, keep)
    if kind == PATTERN:
        return _versions.of_name(path, keep)
    return "" if kind == VARIABLE else _versions.of_file(path)


@contextmanager
def initializing() -> Iterator[None]:
    """Every later result may depend on what is read meanwhile."""
    recording = _Recording(os.devnull)
    with recording.active():
        yield
    _by_reader[""] = recording.read


class _Recording:
    def __init__(self, keep: str) -> None:
        self.read: Versions = {}
        self.written: Set[str] = set()
        self._keep = keep
        self._readers: Dict[Key, str] = {}
        # The files that the call has begun anew, and when it first started a program.
        self._made: Set[str] = set()
        self._program_ns: Optional[int] = None
        # The files that code outside Python may read or write, with their versions before that.
        self._handed_on: Dict[str, str] = {}

    @contextmanager
    def active(self) -> Iterator[None]:
        global _recording, _arguments
        _hook()
        # Python asks a module's `__getattr__` only for what the module lacks, and a task may have assigned `sys.argv`.
        _arguments = vars(sys).pop("argv", _arguments)
        _recording = self
        try:
            yield
        finally:
            _recording = None
            self._finish()

    def _finish(self) -> None:
        self.written.update(path for path, version in self._handed_on.items() if version != _versions.of_file(path))
        for key in list(self.read):
            version = self._final_version(key)
            if version is None:
                del self.read[key]
                continue
            self.read[key] = version
            if self._readers[key]:
                _by_reader.setdefault(self._readers[key], {})[key] = version

    def _final_version(self, key: Key) -> Optional[str]:
        """None for what has turned out to be an output or a temporary file."""
        kind, path = key
        version = self.read[key]
        if kind in (VARIABLE, PATTERN):
            return version
        if kind == PRESENCE:
            return version if version == _versions.of_presence(path) else None
        if path in self._handed_on:
            return None if path in self.written else version
        # What the call has read and then written counts as it has left it.
        if path in self.written or kind == LISTING and any(os.path.dirname(it) == path for it in self.written):
            return version and version_of(key, self._keep) or None
        return None if version and not os.path.exists(path) else version

    def add(self, kind: str, name: str, frame: FrameType) -> None:
        key = kind, name
        if key not in self.read and (kind == VARIABLE or _versions.is_users_data(name) and not self._has_made(name)):
            self._readers[key] = _users_function(frame)
            self.read[key] = version_of(key, self._keep)

    def _has_made(self, path: str) -> bool:
        with suppress(OSError):
            if self._program_ns is not None and os.stat(path).st_mtime_ns > self._program_ns:
                return True
        return path in self._made

    def on_open(self, frame: FrameType, name: Any, mode: Any, flags: int) -> None:
        path = _path(name)
        if flags & (os.O_TRUNC | os.O_EXCL):
            self._made.add(path)
        if flags & os.O_ACCMODE != os.O_WRONLY:
            self.add(FILE, path, frame)
        if flags & os.O_ACCMODE != os.O_RDONLY:
            self.written.add(path)

    def on_status(self, frame: FrameType, name: Any, function: str) -> None:
        functions = {function}
        while _module_of(frame) in _PATH_HELPERS and frame.f_back is not None:
            functions.add(frame.f_code.co_name)
            frame = frame.f_back
        if _module_of(frame) in _MACHINERY or not functions.isdisjoint(_PREPARATIONS):
            return
        path = _path(name)
        if _is_users(frame):
            self.add(PRESENCE, path, frame)
            if functions.isdisjoint(_PRESENCE_TESTS):
                self.add(FILE, path, frame)
        # A library opens what it finds and needs. The rest, such as a job's scratch directory, may be gone in the next run.
        elif _module_of(frame) != "glob" and not _is_library_starting(frame) and not os.path.exists(path):
            self.add(PRESENCE, path, frame)

    def on_arguments(self, frame: FrameType) -> None:
        if _module_of(frame) != "multiprocessing" and not _is_library_starting(frame):
            self.add(VARIABLE, ARGUMENTS, frame)

    def on_child(self, frame: FrameType, *_: Any) -> None:
        """Nothing tells which variables another process reads."""
        if not _is_library_starting(frame) and _PROBES.isdisjoint(map(_module_of, _stack(frame))):
            self.add(VARIABLE, "", frame)

    def on_rename(self, frame: FrameType, old: Any, new: Any, *_: Any) -> None:
        self.written.add(_path(new))

    def on_listing(self, frame: FrameType, name: Any) -> None:
        # A pattern has its own event, and what it does not match may change.
        is_for_pattern = any(
            _module_of(it) == "glob" or _module_of(it) == "pathlib" and it.f_code.co_name in ("glob", "rglob") and sys.version_info >= (3, 9)
            for it in _stack(frame)
        )
        if not is_for_pattern:
            self.add(LISTING, _path(name or "."), frame)

    def on_pattern(self, frame: FrameType, *parts: Any) -> None:
        self.add(PATTERN, _path(os.path.join(*map(os.fsdecode, parts))), frame)

    def on_glob(self, frame: FrameType, pattern: Any, is_recursive: bool, root: Any = None, *_: Any) -> None:
        self.on_pattern(frame, root or ".", pattern)

    def on_rglob(self, frame: FrameType, root: Any, pattern: Any) -> None:
        self.on_pattern(frame, root, "**", pattern)

    def on_code(self, frame: FrameType, code: Any) -> None:
        if _users_function(frame) and os.path.isfile(code.co_filename):
            self.add(MODULE, _path(code.co_filename), frame)

    def on_unseen_use(self, frame: FrameType, name: Any) -> None:
        path = _path(name)
        if self._handed_on.setdefault(path, _versions.of_file(path)):
            self.add(FILE, path, frame)

    def on_database(self, frame: FrameType, name: Any) -> None:
        # The event does not tell whether the name is taken as a URI.
        self.on_unseen_use(frame, name)
        if os.fsdecode(name).startswith("file:"):
            from urllib.parse import unquote_to_bytes, urlsplit

            self.on_unseen_use(frame, unquote_to_bytes(urlsplit(os.fsdecode(name)).path))

    def on_library(self, frame: FrameType, name: Any) -> None:
        self.add(FILE, _path(name), frame)

    def on_command(self, frame: FrameType, command: Any) -> None:
        self.on_program(frame, "/bin/sh", ["sh", command], None)

    def on_program(self, frame: FrameType, program: Any, words: Any, directory: Any, *_: Any) -> None:
        import re
        import shutil

        self.on_child(frame)
        directory = os.fsdecode(directory or ".")
        words = [os.fsdecode(word) for word in words]
        # A word may be a command of a shell, or an option with its value.
        for word in {*words[1:], *(part for word in words[1:] for part in re.findall(r"[^\s'\"<>|;&=()]+", word))}:
            self.on_unseen_use(frame, os.path.join(directory, word))
        program = os.fsdecode(program)
        file = os.path.join(directory, program) if "/" in program else shutil.which(program)
        if file is not None:
            self.add(FILE, _path(file), frame)
        self._program_ns = self._program_ns or time.time_ns()


_HANDLERS: Dict[str, Callable[..., None]] = {
    "open": _Recording.on_open,
    "os.rename": _Recording.on_rename,
    "os.listdir": _Recording.on_listing,
    "os.scandir": _Recording.on_listing,
    "glob.glob/2" if sys.version_info >= (3, 10) else "glob.glob": _Recording.on_glob,
    "pathlib.Path.glob": _Recording.on_pattern,
    "pathlib.Path.rglob": _Recording.on_rglob,
    "exec": _Recording.on_code,
    "sqlite3.connect": _Recording.on_database,
    "ctypes.dlopen": _Recording.on_library,
    "subprocess.Popen": _Recording.on_program,
    "os.system": _Recording.on_command,
    **dict.fromkeys(("os.fork", "os.forkpty", "os.posix_spawn", "_posixsubprocess.fork_exec"), _Recording.on_child),
    # Python has no events for these two.
    "dc.status": _Recording.on_status,
    "dc.arguments": _Recording.on_arguments,
}


def _on_event(event: str, args: Tuple[Any, ...], depth: int = 1) -> None:
    recording = _recording
    if recording is None or event not in _HANDLERS or threading.get_ident() in _handling:
        return
    _handling.add(threading.get_ident())
    try:
        frame = sys._getframe(depth)
        if event == "exec" or _module_of(frame) not in _MACHINERY:
            _HANDLERS[event](recording, frame, *args)
    except (TypeError, ValueError, OSError, AttributeError):
        # The event names no path, but a descriptor for example. An exception would fail the task's own operation.
        pass
    finally:
        _handling.remove(threading.get_ident())


class _ObservedStatus:
    """Stands in for `os.stat` or the like. A function would become a method in a class, as in pathlib before Python 3.11."""

    def __init__(self, function: Callable[..., Any]) -> None:
        functools.update_wrapper(self, function)
        self._function = function

    def __call__(self, path: Any, *args: Any, **kwargs: Any) -> Any:
        if _recording is not None and kwargs.get("dir_fd") is None:
            _on_event("dc.status", (path, self._function.__name__), 2)
        return self._function(path, *args, **kwargs)

    def __reduce__(self) -> str:
        return self._function.__name__


def _observe_status() -> None:
    observed = {id(vars(os)[name]): _ObservedStatus(vars(os)[name]) for name in ("stat", "lstat", "access")}
    for functions in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        functions.update([observed[id(it)] for it in functions if id(it) in observed])
    # These have taken the functions already, as by `from os import stat`.
    owners = [module for name, module in sys.modules.copy().items() if is_users_module(name)]
    for owner in (os, posix, getattr(sys.modules.get("pathlib"), "_NormalAccessor", os), *owners):
        for name, value in list(vars(owner).items()):
            if id(value) in observed:
                setattr(owner, name, observed[id(value)])


def _attribute_of_sys(name: str) -> List[str]:
    if name != "argv":
        raise AttributeError(f"module 'sys' has no attribute {name!r}")
    _on_event("dc.arguments", (), 2)
    return _arguments


def _hook() -> None:
    """Python cannot remove a hook, and each costs a little, so a worker that needs none has none."""
    global _is_hooked
    if _is_hooked:
        return
    _is_hooked = True
    sys.addaudithook(_on_event)
    _observe_status()
    vars(sys)["__getattr__"] = _attribute_of_sys
    kind: Any = type(os.environ)
    get, iterate = kind.__getitem__, kind.__iter__
    # A copy of the environment looks up these very objects, and does not ask for a variable by that.
    listed: Dict[int, Any] = {}

    def get_observed(environment: Any, name: Any) -> Any:
        if id(name) not in listed and isinstance(name, (str, bytes)):
            _on_variable(os.fsdecode(name))
        return get(environment, name)

    def iterate_observed(environment: Any) -> Iterator[Any]:
        _on_variable("")
        names: List[Any] = list(iterate(environment))
        listed.clear()
        listed.update((id(name), name) for name in names)
        return iter(names)

    kind.__getitem__, kind.__iter__ = get_observed, iterate_observed


def _on_variable(name: str) -> None:
    """Those that libraries read, such as TMPDIR, differ from job to job."""
    recording = _recording
    if recording is not None:
        frame = next(it for it in _stack(sys._getframe(1)) if it.f_globals.get("__name__") not in _ENVIRONMENT_HELPERS)
        # The function of the map may be `os.getenv` itself.
        if threading.get_ident() not in _handling and (_is_users(frame) or _module_of(frame) == "dc"):
            recording.add(VARIABLE, name, frame)


def _path(name: Any) -> str:
    return os.path.abspath(os.fsdecode(name))


def _stack(frame: Optional[FrameType]) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _is_users(frame: FrameType) -> bool:
    return _module_of(frame) == "__main__" or is_users(frame.f_globals.get("__file__"))


def _is_library_starting(frame: FrameType) -> bool:
    """Whether this is a part of the import of an installed module."""
    for it in _stack(frame):
        if _is_users(it):
            break
        if it.f_code.co_name == "<module>":
            return True
    return False


def _users_function(frame: FrameType) -> str:
    """The name of the innermost one that is running, if there is any."""
    return next((it.f_code.co_name for it in _stack(frame) if _is_users(it) and it.f_code.co_name != "<module>"), "")
