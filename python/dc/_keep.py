"""`map(keep=FILE)`: results in an SQLite file, by function, position and arguments. See docs/formats/keep-format.md."""

from __future__ import annotations

import dis
import functools
import hashlib
import importlib.util
import io
import os
import pickle
import sqlite3
import sys
import threading
import types
import warnings
from collections import Counter
from concurrent.futures import Executor, Future
from contextlib import closing, suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Dict, Iterable, List, Optional, Sequence, Set, Tuple

from . import _caches, _changes, _lookups, _named_files, _pack, _proxies, _reads, _thread_values, _unpack
from ._calls import Backend
from ._chunks import name_of
from ._handle_states import state_of
from ._inputs import Inputs
from ._map import Results
from ._own_files import is_users, is_users_module
from ._reads import Observer, Report, Reported
from ._running import pack_result
from ._watch import LRU_CACHE, all_code, is_lazy

_APPLICATION = int.from_bytes(b"dcKp", "big")
_VERSION = 1
_TABLE = """CREATE TABLE IF NOT EXISTS results (
    name TEXT, function BLOB, position INTEGER, arguments BLOB, value BLOB, PRIMARY KEY (name, function, position))"""
_INPUTS_TABLE = """CREATE TABLE IF NOT EXISTS inputs (
    function BLOB, kind TEXT, name BLOB, version TEXT, PRIMARY KEY (function, kind, name))"""
_UNPICKLED = {"_thread", "socket", "sqlite3", *_proxies.MODULES}
_PLAIN = {int, float, bool, type(None), tuple, list, dict}
# Python sets these in a module, and they differ between copies of a directory or between runs.
_OF_IMPORT = {"__builtins__", "__cached__", "__file__", "__loader__", "__path__", "__spec__", "__warningregistry__"}

# The tokens of the executors that have run a kept map.
_used_backends: Set[str] = set()


class _ReleasedDigest(pickle.Pickler):
    """A pickle that is the same in every run for equal values: without addresses, line numbers or the order of sets.

    Files of earlier releases have these digests, so they never change.
    """

    def __init__(self, seen: Dict[int, Any]) -> None:
        self._hash = hashlib.sha256()
        super().__init__(types.SimpleNamespace(write=self._hash.update), 5)
        self._seen = seen

    def of(self, value: Any) -> bytes:
        self.dump(value)
        return self._hash.digest()[:16]

    def persistent_id(self, obj: Any) -> Any:
        kind = type(obj)
        if kind in _PLAIN:
            return None
        if kind is str:
            # Equal strings are memoized only if they are one object.
            self._hash.update(b"%d:%s" % (len(obj), obj.encode(errors="surrogatepass")))
            return 0
        if kind in (set, frozenset):
            return sorted(type(self)(self._seen).of(member) for member in obj)
        if isinstance(obj, Future):
            return [obj.result()]
        if kind is types.ModuleType:
            return [obj.__name__]
        if kind is types.CodeType:
            return [obj.co_code, obj.co_consts, obj.co_names]
        if kind in (staticmethod, classmethod, property):
            return [obj.fget if kind is property else obj.__func__]
        if kind is types.FunctionType or (isinstance(obj, type) and obj.__module__ == "__main__"):
            return self._definition(obj)
        return [obj.__wrapped__] if isinstance(obj, LRU_CACHE) else None

    def _definition(self, obj: Any) -> List[Any]:
        is_new = id(obj) not in self._seen
        self._seen[id(obj)] = obj
        return [obj.__qualname__, self._parts(obj) if is_new else None]

    def _parts(self, obj: Any) -> List[Any]:
        if isinstance(obj, type):
            members = {name: value for name, value in vars(obj).items() if name[0] != "_" or callable(value)}
            return [obj.__bases__, [self._lenient(value) for _, value in sorted(members.items())]]
        used = _pack.names_in(obj.__code__)[0] if obj.__globals__ is _pack.main_globals() else ()
        values = [*map(obj.__globals__.get, used), *_pack.closure_of(obj).values(), obj.__defaults__, obj.__kwdefaults__]
        return [obj.__code__, [self._lenient(value) for value in values]]

    def _lenient(self, value: Any) -> bytes:
        """What cannot be pickled does not reach the workers either."""
        try:
            return type(self)(self._seen).of(value)
        except Exception:
            return b""


class Digest(_ReleasedDigest):
    """Also covers all attributes of classes, and what code uses of the user's own modules.

    A module's namespace is among the seen objects if all its members count.
    """

    def of_code(self, value: Any, sent: Iterable[str] = ()) -> bytes:
        """With those attributes of modules that any of the code may use, and the files of modules that it imports.

        `sent` names the script's globals that workers have from earlier calls.
        """
        parts = [self.of(value)]
        done: Set[Tuple[str, str]] = set()
        opened: Set[int] = set()
        while self._seen:
            self._see_imported_modules()
            names = self._names() | {"__getattr__"}
            modules = {it.__name__: vars(it) for it in self._seen.values() if type(it) is types.ModuleType}
            new = sorted({(module, name) for module, members in modules.items() for name in names & set(members)} - done)
            done.update(new)
            parts.extend(self._lenient(modules[module][name]) for module, name in new)
            if new:
                continue
            self._seen.update((id(it), it) for it in _lookups.open_namespaces(self._functions(), list(self._seen.values())))
            spaces = [it for it in self._open_namespaces() if id(it) not in opened]
            if not spaces:
                break
            for space in spaces:
                opened.add(id(space))
                members = space.keys() - _OF_IMPORT
                if space is _pack.main_globals():
                    # The map's own globals are covered already, and are among those sent when it runs a second time.
                    used = {name for it in self._functions() if it.__globals__ is space for name in _pack.names_in(it.__code__)[0]}
                    members = {name for name in members.intersection(sent) - used if id(space[name]) not in self._seen}
                parts.extend(self._lenient([name, space[name]]) for name in sorted(members))
        parts.extend(Path(file).read_bytes() for _, file in sorted(self._imported_files().items()))
        return hashlib.sha256(b"".join(parts)).digest()[:16]

    def _open_namespaces(self) -> List[Dict[str, Any]]:
        return sorted((it for it in self._seen.values() if type(it) is dict), key=lambda it: str(it.get("__name__")))

    def _lenient(self, value: Any) -> bytes:
        """The code shows how a module in a variable is used, which it does not for one inside a value."""
        if not _is_own_module(value):
            return super()._lenient(value)
        self._seen[id(value)] = value
        return _ReleasedDigest({}).of(value)

    def observer(self, keep: str) -> Observer:
        return Observer(os.urandom(8), keep, frozenset(code.co_name for code in self._codes()))

    def named_variables(self) -> Set[str]:
        """What may be names of variables. Workers do not report those that a nested call or an actor reads."""
        names = self._names()
        variables = set() if names.isdisjoint(("environ", "getenv")) else self._literals()
        return variables | {_reads.ARGUMENTS} if {"sys", "argv"} <= names else variables

    def named_paths(self) -> Set[str]:
        """What may be names of files in the code, in the globals that it uses, and in the attributes of modules and classes that it names."""
        names = {name for name in self._names() if not name.endswith("__")}
        spaces = [(it.__globals__, names.intersection(_pack.names_in(it.__code__)[0])) for it in self._functions()]
        spaces += [(vars(it), names) for it in self._seen.values() if isinstance(it, (type, types.ModuleType))]
        spaces += [(it, it.keys() - _OF_IMPORT - {"__name__", "__package__"}) for it in self._open_namespaces() if it is not _pack.main_globals()]
        values = {id(space[name]): space[name] for space, used in spaces for name in used if name in space}
        attributes = names if names.isdisjoint(("vars", "getattr", "asdict", "astuple")) and "__dict__" not in self._names() else None
        paths = _named_files.possible_paths(self._literals())
        for value in values.values():
            with suppress(Exception):  # What cannot be pickled does not reach the workers either.
                paths |= _named_files.paths_in(value, (Executor,), attributes)
        return paths

    def _names(self) -> Set[str]:
        """A text may be given to `getattr`."""
        return {name for code in self._codes() for name in (*code.co_names, *code.co_consts) if type(name) is str}

    def _literals(self) -> Set[str]:
        constants = [constant for code in self._codes() for constant in code.co_consts]
        for constant in constants:  # The list grows meanwhile.
            constants += constant if type(constant) in (tuple, frozenset) else ()
        return {constant for constant in constants if type(constant) is str}

    def _codes(self) -> List[types.CodeType]:
        return [code for it in self._functions() for code in all_code(it.__code__)]

    def _see_imported_modules(self) -> None:
        """A module that a function imports has the caller's state, if the caller has loaded it."""
        for name in self._imported_files():
            while name:
                if name in sys.modules:
                    self._seen[id(sys.modules[name])] = sys.modules[name]
                name = name.rpartition(".")[0]

    def _functions(self) -> List[types.FunctionType]:
        functions = [it for it in self._seen.values() if type(it) is types.FunctionType]
        return [it for it in functions if it.__globals__ is _pack.main_globals() or is_users(it.__globals__.get("__file__"))]

    def _imported_files(self) -> Dict[str, str]:
        """The user's modules that functions import when they run, which the caller may never load."""
        files = {}
        for function in self._functions():
            for relative in _imports_of(function.__code__):
                with suppress(Exception):
                    name = importlib.util.resolve_name(relative, function.__globals__.get("__package__"))
                    top: Any = importlib.util.find_spec(name.partition(".")[0])
                    if is_users(top.origin or next(iter(top.submodule_search_locations))):
                        files[name] = getattr(importlib.util.find_spec(name), "origin")
        return {name: file for name, file in files.items() if is_users(file) and os.path.isfile(file)}

    def module_files(self) -> Dict[str, str]:
        """Of the user's modules that the digest covers."""
        spaces = [*(it.__globals__ for it in self._functions()), *(vars(it) for it in self._seen.values() if type(it) is types.ModuleType)]
        loaded = {it["__name__"]: it["__file__"] for it in spaces if it["__name__"] != "__main__" and os.path.isfile(it.get("__file__") or "")}
        return {**loaded, **self._imported_files()}

    def persistent_id(self, obj: Any) -> Any:
        kind = type(obj)
        if kind in _PLAIN:
            return None
        if kind.__name__ == "Executor" and kind.__module__ == "dc":
            return "executor"
        if kind is functools.cached_property:
            return [obj.func]
        if is_lazy(obj):
            return [obj.resolve()]
        if kind is LRU_CACHE and is_users_module(obj.__module__):
            return [obj.__wrapped__, *(entry[1:] for entry in _caches.results(obj))]
        of_thread = _thread_values.reduce(obj)
        if of_thread is not NotImplemented:
            return [kind.__name__, *(self._lenient(part) for part in of_thread[1:] if part)]
        if isinstance(obj, io.IOBase) and not isinstance(obj, (io.BytesIO, io.StringIO)) or kind.__module__ in _UNPICKLED:
            # What stands beside a file or a lock still counts, and so does what has been done to a handle.
            return [kind.__name__, *(fact for fact in state_of(obj).items() if fact[1] not in (0, []))]
        if _is_own_module(obj):
            self._seen.update({id(obj): obj, id(vars(obj)): vars(obj)})
        elif isinstance(obj, type) and is_users_module(obj.__module__):
            return self._definition(obj)
        return super().persistent_id(obj)

    def _parts(self, obj: Any) -> List[Any]:
        if isinstance(obj, type):
            hidden = sorted(name for name in vars(obj) if name[0] == "_" and not name.endswith("__"))
            return [super()._parts(obj), [self._lenient(vars(obj)[name]) for name in hidden]]
        is_script = obj.__globals__ is _pack.main_globals()
        if not is_script and not is_users(obj.__globals__.get("__file__")):
            return super()._parts(obj)
        _pack.import_lazy_globals(obj)
        used = _pack.names_in(obj.__code__)[0]
        in_texts = [name for name in _pack.names_in_texts(obj.__code__) if name in obj.__globals__ and name not in used]
        used = (*(() if is_script else used), *in_texts)
        values = [obj.__dict__, *map(obj.__globals__.get, used)]
        return [super()._parts(obj), [self._lenient(value) for value in values]]


def _is_own_module(obj: Any) -> bool:
    return type(obj) is types.ModuleType and is_users(getattr(obj, "__file__", None) or next(iter(getattr(obj, "__path__", ())), None))


@functools.lru_cache(maxsize=1024)
def _imports_of(code: types.CodeType) -> List[str]:
    """The names of what may be modules, with dots before relative ones."""
    names = []
    for inner in all_code(code):
        ops = [op for op in dis.get_instructions(inner) if op.opname != "EXTENDED_ARG"]
        for level, members, op in zip(ops, ops[1:], ops[2:]):
            if op.opname == "IMPORT_NAME":
                name = "." * level.argval + op.argval
                names += [name, *(f"{name}{'.' * bool(op.argval)}{member}" for member in members.argval or ())]
    return names


class Keep:
    def __init__(self, path: str, function: Any, backend: Backend) -> None:
        self._path, self._function, self._token = path, function, backend.token
        initializer = backend.initializer()
        digest = Digest({})
        inputs = [function, initializer]
        # The workers compute with the caller's context of `decimal`.
        decimals = _changes.current().decimals
        if decimals:
            inputs.append(decimals)
        self._key = name_of(function), digest.of_code(inputs, backend.sent_globals())
        _changes.check_files(digest.module_files())
        # The digests of the first releases leave these out, and so cannot show that they are unchanged.
        self._can_migrate = not initializer and not decimals and not any(map(is_users, digest.module_files().values()))
        self._arguments: List[bytes] = []
        self.observer = digest.observer(path)
        self._inputs = Inputs(path, backend.environment, backend.arguments, digest.module_files().values())
        self._common_paths = digest.named_paths() | _named_files.paths_in([function, initializer])
        self._variables = digest.named_variables()
        # What may be names of files in each item, and the versions that they had when the map began.
        self._paths: List[Set[str]] = []
        self._before: Dict[str, str] = {}
        # Those that only one item names. For those that exist: that item's position, by their absolute paths.
        self._private: Set[str] = set()
        self._owners: Dict[str, int] = {}
        # For those that are missing: their names, by their absolute paths.
        self._absent: Dict[str, str] = {}
        self._missing_count = 0
        self._queue: SimpleQueue[Optional[Tuple[Sequence[int], Sequence[Any]]]] = SimpleQueue()

    def _migrate(self, file: sqlite3.Connection, items: Sequence[Any]) -> None:
        """Results under the digests of earlier releases get the present ones, so that later changes are noticed."""
        released = self._key[0], _ReleasedDigest({}).of(self._function)
        found = file.execute("SELECT position, arguments FROM results WHERE name = ? AND function = ?", released).fetchall()
        for at, arguments in found:
            if at < len(items) and arguments == _ReleasedDigest({}).of(items[at]):
                update = "UPDATE OR REPLACE results SET function = ?, arguments = ? WHERE name = ? AND function = ? AND position = ?"
                file.execute(update, (self._key[1], self._arguments[at], *released, at))
        file.commit()

    def _item_digest(self, position: int, versions: Dict[str, str]) -> bytes:
        """The digest of an item's arguments, followed by that of the files that they name, if there are any."""
        files = [(path, versions[path]) for path in sorted(self._paths[position]) if path in versions]
        return self._arguments[position] + (hashlib.sha256(ascii(files).encode()).digest()[:16] if files else b"")

    def _check_inputs(self, file: sqlite3.Connection) -> str:
        """Drops the function's results if an input of them all has changed, and returns which."""
        file.execute(_INPUTS_TABLE)
        rows = file.execute("SELECT kind, name, version FROM inputs WHERE function = ?", self._key[1:])
        stored = {(kind, os.fsdecode(name)): version for kind, name, version in rows}
        changed = self._inputs.begin(stored, self._common_paths, self._variables)
        if changed:
            with file:
                file.execute("DELETE FROM inputs WHERE function = ?", self._key[1:])
                file.execute("DELETE FROM results WHERE name = ? AND function = ?", self._key)
                self._store_inputs(file, self._inputs.record)
        return changed

    def _store_inputs(self, file: sqlite3.Connection, versions: _reads.Versions) -> None:
        rows = [(self._key[1], kind, os.fsencode(name), version) for (kind, name), version in versions.items()]
        file.executemany("INSERT OR REPLACE INTO inputs VALUES (?, ?, ?, ?)", rows)

    def _sort_paths(self) -> None:
        counts = Counter(path for paths in self._paths for path in paths)
        self._before = self._inputs.versions(counts)
        self._private = {path for path, count in counts.items() if count == 1}
        self._inputs.share(counts.keys() - self._private, self._before)
        self._absent = {self._inputs.path(path): path for path in self._private - self._before.keys() if not self._inputs.is_output(path)}
        for position, paths in enumerate(self._paths):
            self._owners.update((self._inputs.path(path), position) for path in paths & self._private if path in self._before)

    def _owner(self, key: _reads.Key) -> Optional[int]:
        """The position of the only item that names this file, or a directory above it."""
        path = "" if key[0] == _reads.VARIABLE else key[1]
        while path and path not in self._owners:
            path = path.rpartition("/")[0]
        return self._owners.get(path)

    def _take_report(self, position: int, report: Report) -> bool:
        """Whether the item's own files are still as it has read them."""
        own = {key for key in report.read if self._owner(key) == position}
        # The item's digest changes when a file that it names appears.
        absent = [key for key in report.read if key[0] == _reads.PRESENCE and self._absent.get(key[1]) in self._paths[position]]
        own.update(key for key in absent if not report.read[key] and not self._inputs.version(key))
        self._inputs.add({key: version for key, version in report.inherited.items() if self._owner(key) is None})
        self._inputs.add({key: version for key, version in report.read.items() if key not in own}, report.written)
        return all(self._inputs.version(key) == report.read[key] for key in own if key[0] == _reads.FILE)

    def _connect(self) -> sqlite3.Connection:
        file = sqlite3.connect(self._path, timeout=60)
        try:
            marks = [file.execute(f"PRAGMA {mark}").fetchone()[0] for mark in ("application_id", "user_version")]
            if marks == [0, 0] and not file.execute("SELECT 1 FROM sqlite_master").fetchone():
                marking = f"PRAGMA application_id = {_APPLICATION}; PRAGMA user_version = {_VERSION}"
                file.executescript(f"BEGIN IMMEDIATE; {marking}; {_TABLE}; COMMIT")
            elif marks != [_APPLICATION, _VERSION]:
                raise sqlite3.DatabaseError("not a file of kept results, or one of a newer dc")
        except BaseException:
            file.close()
            raise
        return file

    def _failure(self, error: Exception) -> OSError:
        return OSError(f"cannot keep results in {self._path}: {error}")

    def load(self, items: Sequence[Any], results: Results) -> List[int]:
        """Puts the stored results; returns the positions of the others."""
        self._arguments = [Digest({}).of_code(item) for item in items]
        self._paths = [_named_files.paths_in(item) - self._common_paths for item in items]
        kept = {}
        try:
            with closing(self._connect()) as file:
                if self._can_migrate:
                    self._migrate(file, items)
                (stored,) = file.execute("SELECT count(*) FROM results WHERE name = ?", self._key[:1]).fetchone()
                changed = self._check_inputs(file)
                self._sort_paths()
                has_new_files = False
                query = "SELECT position, arguments, value FROM results WHERE name = ? AND function = ?"
                for position, arguments, value in file.execute(query, self._key):
                    if position < len(items) and arguments == self._item_digest(position, self._before):
                        with suppress(Exception):  # A result whose class is gone, for example, is recomputed.
                            kept[position] = _unpack.unpack(value)
                    elif position < len(items) and arguments.startswith(self._arguments[position]):
                        has_new_files = True
        except sqlite3.Error as error:
            raise self._failure(error) from None
        # Workers may still have the earlier content in a cache.
        if (stored and changed or has_new_files) and self._token in _used_backends:
            _changes.replace_workers()
        _used_backends.add(self._token)
        if stored and items and not kept:
            changed = changed or f"{self._key[0]}, a value that it uses, the initializer, an argument or one of their files"
            warnings.warn(f"{stored} results in {self._path} are not used: {changed} has changed", RuntimeWarning, stacklevel=4)
        self._missing_count = len(items) - len(kept)
        results.put(list(kept), list(kept.values()))
        return [position for position in range(len(items)) if position not in kept]

    def begin(self, backend: Backend, results: Results) -> None:
        backend.hold(1)
        threading.Thread(target=self._write, args=(backend, results), name="dc keep", daemon=True).start()

    def put(self, positions: Sequence[int], values: Sequence[Any]) -> None:
        self._queue.put((positions, values))

    def close(self) -> None:
        self._queue.put(None)

    def _store(self, file: sqlite3.Connection, pairs: List[Tuple[int, Any]]) -> List[Any]:
        """Returns the values without their reports."""
        outdated = {at for at, value in pairs if type(value) is Reported and not self._take_report(at, value.report)}
        values = [value.value if type(value) is Reported else value for _, value in pairs]
        self._missing_count -= len(pairs)
        self._inputs.look_for_outputs(is_last=not self._missing_count)
        paths = set().union(*(self._paths[at] for at, _ in pairs))
        # An item may have written a file of its own. One that several name counts as it was when the map began.
        versions = self._inputs.versions(paths & self._private)
        for path in versions.keys() - self._before.keys():
            self._inputs.add_output(path)
            del versions[path]
        versions.update((path, self._before[path]) for path in paths - self._private if path in self._before and not self._inputs.is_output(path))
        rows = [(*self._key, at, self._item_digest(at, versions), pack_result(value)) for (at, _), value in zip(pairs, values) if at not in outdated]
        with file:
            self._store_inputs(file, self._inputs.news)
            file.executemany("INSERT OR REPLACE INTO results VALUES (?, ?, ?, ?, ?)", rows)
        self._inputs.news.clear()
        return values

    def _write(self, backend: Backend, results: Results) -> None:
        """One transaction for all that has arrived during the last. A result is yielded when it is on disk."""
        try:
            with closing(self._connect()) as file:
                batch: List[Any] = [()]
                while batch[-1] is not None:
                    batch = [self._queue.get()]
                    batch += [self._queue.get() for _ in range(self._queue.qsize())]
                    pairs = [pair for chunk in batch if chunk is not None for pair in zip(*chunk)]
                    # After the last result it is the caller who writes.
                    if pairs:
                        results.put([at for at, _ in pairs], self._store(file, pairs))
        except Exception as error:
            results.end(self._failure(error))
        finally:
            backend.soon(lambda: backend.hold(-1))
