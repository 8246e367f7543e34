"""The user's own modules: what their attributes are, and whether two processes have the same."""

from __future__ import annotations

import copyreg
import enum
import gc
import io
import pickle
import sys
import types
import zlib
from contextlib import suppress
from typing import Any, Dict, List, Optional, Tuple

from . import _caches, _generators, _thread_values, _views
from ._own_files import is_handle
from ._watch import LRU_CACHE, is_lazy, is_transparent_type, namespace_of

# This stands for a function, a class or an import that is as the module's text makes it.
DEFINED = object()
_PLAIN = {int, float, bool, type(None), tuple, list, dict}


class Attributes:
    """The data of a module and of its classes and functions."""

    def __init__(self, module: types.ModuleType) -> None:
        self._module = module
        # By paths as in `_unpack.owner_of`.
        self.values: Dict[str, Any] = {}
        # The dicts and cells that hold the values, and the cached functions.
        self.holders: List[Any] = []
        self.caches: List[Any] = []
        self._seen = {id(module)}
        self._add_members(module, "")

    def _add_members(self, owner: Any, prefix: str) -> None:
        self.holders.append(namespace_of(owner))
        for name, value in list(vars(owner).items()):
            is_function = type(value) in (types.FunctionType, staticmethod, classmethod, property, LRU_CACHE)
            is_descriptor = isinstance(owner, type) and hasattr(type(value), "__get__")
            if is_function or not (is_descriptor or name.startswith(("__", "_abc_", "@"))):
                self._add(prefix + name, value)

    def _add(self, path: str, value: Any) -> None:
        key = f"{self._module.__name__}:{path}"
        kind = type(value)
        is_import = issubclass(kind, types.ModuleType) and (path in sys.modules or key.replace(":", ".") in sys.modules)
        if is_import or is_lazy(value):
            self.values[key] = DEFINED
        elif not self._is_defined_here(path, value):
            self.values[key] = value
        else:
            self.values[key] = DEFINED
            if id(value) not in self._seen:
                self._seen.add(id(value))
                self._add_parts(path, value)

    def _is_defined_here(self, path: str, value: Any) -> bool:
        kind: Any = type(value)
        if kind in (staticmethod, classmethod, property):
            return self._is_defined_here(path, value.fget if kind is property else value.__func__)
        if kind is types.FunctionType and value.__globals__ is vars(sys.modules["__main__"]) or not callable(value):
            return False
        # A decorator's object with attributes of its own is data.
        with suppress(Exception):
            name = value.__module__, value.__qualname__
            return name == (self._module.__name__, path.replace(".__wrapped__", "").replace(".__func__", "")) and not is_transparent_type(kind)
        return False

    def _add_parts(self, path: str, value: Any) -> None:
        kind = type(value)
        key = f"{self._module.__name__}:{path}"
        if issubclass(kind, type) and not issubclass(value, enum.Enum):
            self._add_members(value, f"{path}.")
        elif kind in (staticmethod, classmethod):
            self._add(f"{path}.__func__", value.__func__)
        elif kind is LRU_CACHE:
            self.caches.append(value)
            self._add(f"{path}.__wrapped__", value.__wrapped__)
            results = _caches.results(value)
            if results:
                self.values[f"{key}.{_caches.RESULTS}"] = results
        elif kind is types.FunctionType:
            # A default may be a setting of another module, as it was at the import.
            for name in ("__defaults__", "__kwdefaults__"):
                if getattr(value, name):
                    self.values[f"{key}.{name}"] = getattr(value, name)
            for name, member in list(vars(value).items()):
                is_of_functools = name.startswith("cache_") or type(member) is kind and member.__module__ == "functools"
                if name == "__wrapped__" or not (name.startswith("__") or is_of_functools):
                    self._add(f"{path}.{name}", member)
            self.holders += [vars(value)] if vars(value) else []
            self._add_closure(key, value)

    def _add_closure(self, key: str, function: types.FunctionType) -> None:
        """A decorator keeps its state there, as `singledispatch` does its table."""
        for index, cell in enumerate(function.__closure__ or ()):
            member_key = f"{key}.__closure__.{index}.cell_contents"
            for member in gc.get_referents(cell):
                if not callable(member):
                    self.holders.append(cell)
                    self.values[member_key] = member
                elif type(member) is types.FunctionType and id(member) not in self._seen:
                    self._seen.add(id(member))
                    self._add_closure(member_key, member)


Checksum = Optional[Tuple[int, int, int]]


class Handles(enum.Enum):
    """How a checksum takes the objects that cannot be pickled."""

    # By all that can be seen of them.
    VISIBLE = enum.auto()
    # By their types and names alone.
    NAMED = enum.auto()
    # As VISIBLE, but there is no checksum unless that is known to be all that matters of them.
    KNOWN = enum.auto()


def checksum_of(value: Any, handles: Handles = Handles.VISIBLE) -> Checksum:
    """It is the same in every process for equal values."""
    pickler = _CanonicalPickler(handles)
    try:
        pickler.dump(value)
    except Exception:
        return None
    return pickler.sums.length, pickler.sums.crc, pickler.sums.adler


class _Probe(pickle.Pickler):
    def reducer_override(self, obj: Any) -> Any:
        """Pickling an array of numbers cannot fail, and may read all of a mapped file."""
        is_array = issubclass(type(obj), getattr(sys.modules.get("numpy"), "ndarray", ()))
        return (list, ()) if is_array and not obj.dtype.hasobject else NotImplemented


def handles_in(value: Any) -> List[Any]:
    """The objects in the value that cannot be pickled."""
    # This is many times as quick for large data.
    with suppress(Exception):
        _Probe(types.SimpleNamespace(write=id), 5).dump(value)
        return []
    pickler = _CanonicalPickler(Handles.NAMED)
    with suppress(Exception):
        pickler.dump(value)
    return pickler.found


def _file_name(handle: Any) -> str:
    """Of an open file or a loaded library."""
    attribute = "name" if issubclass(type(handle), io.IOBase) else "_name" if type(handle).__module__ == "ctypes" else ""
    name = getattr(handle, attribute, "") if attribute else ""
    return name if isinstance(name, str) else ""


def _description(handle: Any) -> Optional[List[Any]]:
    """What makes a handle as good as another, for the kinds of which that is known."""
    kind = type(handle)
    if kind.__module__ in ("_thread", "weakref", "_weakrefset") or _file_name(handle):
        return [kind.__name__, _file_name(handle), getattr(handle, "mode", "")]
    sqlite = sys.modules.get("sqlite3")
    if sqlite is None or kind is not sqlite.Connection:
        return None
    files = [row[1:] for row in sqlite.Cursor(handle).execute("PRAGMA database_list")]
    contents = [] if files[0][1] else list(handle.iterdump())
    return [files, contents, handle.in_transaction, handle.isolation_level, handle.row_factory, handle.text_factory]


class _Sums:
    """These come from zlib, because importing hashlib would slow the start of a worker."""

    length = crc = adler = 0

    def write(self, data: Any) -> None:
        data = data.raw() if isinstance(data, pickle.PickleBuffer) else data
        self.length += len(data)
        self.crc = zlib.crc32(data, self.crc)
        self.adler = zlib.adler32(data, self.adler)


class _CanonicalPickler(pickle.Pickler):
    def __init__(self, handles: Handles) -> None:
        self.sums = _Sums()
        self.found: List[Any] = []
        self._handles = handles
        super().__init__(self.sums, 5)

    def persistent_id(self, obj: Any) -> Any:
        kind = type(obj)
        if kind in _PLAIN:
            return None
        if kind is str:
            # Pickle would memoize equal strings only if they are one object.
            return obj.encode(errors="surrogatepass")
        if kind in (set, frozenset):
            return sorted(repr(member if type(member) in (str, int) else checksum_of(member)) for member in obj)
        if kind is types.FunctionType:
            code = obj.__code__
            return [obj.__globals__.get("__name__"), obj.__qualname__, code.co_firstlineno, code.co_code, obj.__closure__]
        if issubclass(kind, (type, LRU_CACHE)):
            return [obj.__module__, getattr(obj, "__qualname__", "")]
        if kind in (staticmethod, classmethod, property):
            return [obj.fget if kind is property else obj.__func__]
        return [obj.__name__] if issubclass(kind, types.ModuleType) else None

    def reducer_override(self, obj: Any) -> Any:
        kind = type(obj)
        if kind in (types.CellType, types.MappingProxyType):
            return list, (), gc.get_referents(obj)
        reduced = _thread_values.reduce(obj)
        if kind.__name__ in _generators.TYPE_NAMES:
            reduced = _generators.reduce(obj, True)
        elif issubclass(kind, getattr(sys.modules.get("numpy"), "ndarray", ())) and _views.is_mapped(obj, ("r", "r+", "w+")):
            reduced = _views.reduce_mapped(obj)
        elif reduced is NotImplemented and self._handles is Handles.KNOWN and (description := _description(obj)):
            reduced = list, (), description
        if reduced is NotImplemented and (self._handles is not Handles.NAMED or not is_handle(obj)):
            with suppress(Exception):
                reduced = copyreg.dispatch_table[kind](obj) if kind in copyreg.dispatch_table else obj.__reduce_ex__(5)
        if reduced is NotImplemented:
            if self._handles is Handles.KNOWN:
                raise pickle.PicklingError(f"a {kind.__name__} cannot be compared")
            self.found.append(obj)
            # What stands beside a file or a lock still counts.
            reduced = f"{kind.__name__} {_file_name(obj)}"
        return (str, (reduced,)) if isinstance(reduced, str) else reduced
