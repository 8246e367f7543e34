"""Packs functions and values in the form that _unpack.py describes.

cloudpickle does the work, except for the functions of `__main__`: it would give each of them globals of its own.
"""

from __future__ import annotations

import copyreg
import dis
import functools
import importlib
import io
import marshal
import pickle
import sys
import types
from concurrent.futures import Future
from typing import Any, Callable, Dict, Iterable, List, Optional, Set, Tuple

from . import _generators, _memmaps, _proxies, _unpack
from ._frames import PIECE
from ._unpack import ENVELOPE, Body, Definitions

try:
    cloudpickle: Any = importlib.import_module("cloudpickle")
except ImportError as error:
    raise ImportError(f"dc needs the package cloudpickle: {sys.executable} -m pip install cloudpickle") from error


class Blob:
    """A large value in the caller's memory. Workers know it by its key for as long as this object lives."""

    def __init__(self, key: int, data: bytes = b"") -> None:
        self.key = key
        self.data = data


Store = Callable[[memoryview], Blob]
Packed = Tuple[bytes, Tuple[Blob, ...]]

LRU_CACHE = type(functools.lru_cache()(len))
# Types that pickle would copy, although that may be wrong.
_GENERATORS, _ARRAYS = ("Random", "RandomState", "Generator"), ("ndarray", "memmap")
_ATTRIBUTES = ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__")
_SCALARS = {type(None), bool, int, float, complex, str, bytes, range, types.ModuleType}
_PLAIN_ARGUMENTS = {type(None), bool, int, float}
_ABSENT = object()


def main_globals() -> Dict[str, Any]:
    return vars(sys.modules["__main__"])


@functools.lru_cache(maxsize=1024)
def names_in(code: types.CodeType) -> Tuple[Tuple[str, ...], Tuple[str, ...]]:
    """The globals that the code and its inner functions use, and all their names, attributes included."""
    used = {op.argval for op in dis.get_instructions(code) if "GLOBAL" in op.opname or op.opname == "LOAD_NAME"}
    every = set(code.co_names)
    for inner in code.co_consts:
        if isinstance(inner, types.CodeType):
            used.update(names_in(inner)[0])
            every.update(names_in(inner)[1])
    return tuple(sorted(used - {"__builtins__"})), tuple(sorted(every))


def closure_of(function: types.FunctionType) -> Dict[int, Any]:
    cells = {}
    for index, cell in enumerate(function.__closure__ or ()):
        try:
            cells[index] = cell.cell_contents
        except ValueError:  # Not assigned yet.
            pass
    return cells


@functools.lru_cache(maxsize=4096)
def _marshalled(code: types.CodeType, file: str) -> bytes:
    """Cached, because marshal's bytes depend on reference counts, and a worker takes other bytes for another function."""
    return marshal.dumps(code)


def _annotations(function: types.FunctionType) -> Dict[str, Any]:
    """From Python 3.14 on they are evaluated here, and may name what only type checkers import."""
    try:
        return function.__annotations__
    except Exception:
        library: Any = importlib.import_module("annotationlib")
        return dict(library.get_annotations(function, format=library.Format.STRING))


def _alias_text(alias: Any) -> str:
    if not hasattr(alias, "evaluate_value"):  # Before Python 3.14.
        return str(alias.__value__.__name__ if isinstance(alias.__value__, type) else alias.__value__).replace("__main__.", "")
    library: Any = importlib.import_module("annotationlib")
    return str(library.call_evaluate_function(alias.evaluate_value, library.Format.STRING))


def _reduce_shared(obj: Any, is_global: bool = False) -> Any:
    name = type(obj).__name__
    if type(obj).__module__ in _proxies.MODULES:
        return _proxies.reduce(obj)
    if name in _ARRAYS:
        return _memmaps.reduce(obj)
    return _generators.reduce(obj, is_global) if name in _GENERATORS else NotImplemented


def _submodules(values: Iterable[Any], names: Iterable[str]) -> List[str]:
    """After `import scipy.optimize` a function uses the global `scipy`, and needs the submodule imported too."""
    found = [value.__name__ for value in values if isinstance(value, types.ModuleType)]
    packages = len(found)
    for package in found:
        found.extend(module for module in (f"{package}.{name}" for name in names) if module in sys.modules)
    return found[packages:]


class _ScriptPickler(cloudpickle.CloudPickler):  # type: ignore[misc]
    """cloudpickle would refer to a script's `lru_cache` by name."""

    def reducer_override(self, obj: Any) -> Any:
        cached: Any = obj
        if isinstance(obj, LRU_CACHE) and cached.__module__ == "__main__":
            typed = sys.version_info >= (3, 9) and cached.cache_parameters()["typed"]
            return _unpack.cached_function, (cached.__wrapped__, cached.cache_info().maxsize, typed)
        return super().reducer_override(obj)


def dumps_by_value(value: Any, buffer: Callable[[pickle.PickleBuffer], None]) -> bytes:
    """A plain pickle that has what it needs of the script."""
    file = io.BytesIO()
    _ScriptPickler(file, protocol=5, buffer_callback=buffer).dump(value)
    return file.getvalue()


class _Pickler(_ScriptPickler):
    """Adds the globals of `__main__` that the pickle needs to `names`."""

    def __init__(self, file: io.BytesIO, packer: _Packer, buffer: Callable[[Any], bool], by_value: bool) -> None:
        super().__init__(file, protocol=5, buffer_callback=buffer)
        self._packer = packer
        self._by_value = by_value

    def reducer_override(self, obj: Any) -> Any:
        main = main_globals()
        if isinstance(obj, (types.FunctionType, type, LRU_CACHE)):
            definition: Any = obj
            name = getattr(obj, "__qualname__", "")
            if definition.__module__ == "__main__" and main.get(name) is obj:
                self._packer.need([name])
                if isinstance(obj, type):
                    # Pickling an instance adds this attribute, and a worker would take the class for a changed one.
                    getattr(copyreg, "_slotnames")(obj)
                if not self._by_value:
                    return NotImplemented
            if isinstance(obj, types.FunctionType) and obj.__globals__ is main:
                return self._main_function(obj)
        elif isinstance(obj, types.ModuleType):
            is_imported = sys.modules.get(obj.__name__) is obj and obj.__spec__ is not None
            if is_imported and not cloudpickle.list_registry_pickle_by_value():
                # As cloudpickle would, but the worker need not import that.
                return importlib.import_module, (obj.__name__,)
        elif isinstance(obj, Future):
            futures = self._packer.futures
            if futures is None or self._by_value:
                raise pickle.PicklingError("a future can only be passed as an argument")
            futures.append(obj)
            return _unpack.result, (len(futures) - 1,)
        elif isinstance(obj, getattr(sys.modules.get("multiprocessing.managers"), "BaseProxy", ())):
            # multiprocessing leaves the key out, since its own children inherit it.
            proxy: Any = obj
            rebuild, (*arguments, keywords) = proxy.__reduce__()
            return rebuild, (*arguments, {**keywords, "authkey": bytes(proxy._authkey)})
        elif type(obj).__name__ == "TypeAliasType" and obj.__module__ == "__main__":
            # Its value may name the alias itself, so the alias is made again from that value's text.
            value = _alias_text(obj)
            self._packer.need(names_in(compile(value, "", "eval"))[0])
            return _unpack.type_alias, (obj.__name__, [it.__name__ for it in obj.__type_params__], value)
        elif type(obj).__module__ == "annotationlib" and hasattr(obj, "__forward_arg__"):
            # It holds all globals.
            return type(obj), (obj.__forward_arg__,)
        shared = _reduce_shared(obj, self._by_value)
        return super().reducer_override(obj) if shared is NotImplemented else shared

    def _main_function(self, function: types.FunctionType) -> Any:
        used, every = names_in(function.__code__)
        self._packer.need(used)
        cells = {index: _generators.as_global(it) if type(it).__name__ in _GENERATORS else it for index, it in closure_of(function).items()}
        attributes = {"__annotations__": _annotations(function), **{name: getattr(function, name) for name in _ATTRIBUTES}}
        state = attributes, cells, _submodules([*map(function.__globals__.get, used), *cells.values()], every)
        code = _marshalled(function.__code__, function.__code__.co_filename)
        return _unpack.main_function, (code,), state, None, None, _unpack.fill_function


class _Packer:
    def __init__(self, store: Optional[Store], futures: Optional[List[Future[Any]]] = None, limit: int = PIECE) -> None:
        self.store = store
        self.futures = futures
        self.limit = limit
        self.names: List[str] = []
        self.blobs: List[Blob] = []
        self._seen: Set[str] = set()

    def need(self, names: Iterable[str]) -> None:
        self.names.extend(name for name in names if name not in self._seen)
        self._seen.update(names)

    def _blob(self, data: memoryview) -> Optional[int]:
        if self.store is None or data.nbytes < self.limit:
            return None
        self.blobs.append(self.store(data))
        return self.blobs[-1].key

    def body(self, value: Any, by_value: bool = False) -> Body:
        keys = []

        def in_band(buffer: pickle.PickleBuffer) -> bool:
            key = self._blob(buffer.raw())
            if key is not None:
                keys.append(key)
            return key is None

        file = io.BytesIO()
        _Pickler(file, self, in_band, by_value).dump(value)
        return self._blob(file.getbuffer()) or file.getvalue(), tuple(keys)

    def definitions(self) -> Definitions:
        definitions: Definitions = {}
        main = main_globals()
        for name in self.names:  # The list grows meanwhile.
            if name in main:
                try:
                    definitions[name] = self.body(main[name], by_value=True)
                except Exception as error:
                    # No error yet: the initializer may give workers a value of their own, such as a connection.
                    definitions[name] = f"the global {name!r} could not be pickled: {error}"
        # What a value needs comes before it.
        return dict(reversed(definitions.items()))

    def pack(self, value: Any, inherited: Optional[Definitions]) -> Packed:
        body = self.body(value)
        definitions = self.definitions() if inherited is None else inherited
        for definition in (inherited or {}).values():
            if not isinstance(definition, str):
                self.blobs.extend(Blob(key) for key in (definition[0], *definition[1]) if isinstance(key, int))
        return ENVELOPE + pickle.dumps((definitions, body), 5), tuple(self.blobs)


def _small(buffer: pickle.PickleBuffer) -> bool:
    if buffer.raw().nbytes >= PIECE:
        raise OverflowError
    return True


class _PlainPickler(pickle.Pickler):
    reducer_override = staticmethod(_reduce_shared)


def copy_argument(value: Any) -> Any:
    """In a worker. Views of files stay views."""
    file = io.BytesIO()
    try:
        _PlainPickler(file, 5).dump(value)
    except Exception:
        return _unpack.unpack(pack(value, None, {})[0])
    return pickle.loads(file.getbuffer())


def plain_arguments(args: Any, kwargs: Dict[str, Any]) -> Optional[bytes]:
    if not kwargs and _PLAIN_ARGUMENTS.issuperset(map(type, args)):
        return pickle.dumps((args, kwargs), 5)
    return plain((args, kwargs))


def plain(value: Any) -> Optional[bytes]:
    """The ordinary pickle, which is ten times as quick, if it is small and needs no definitions."""
    file = io.BytesIO()
    try:
        _PlainPickler(file, 5, buffer_callback=_small).dump(value)
    except Exception:
        return None
    data = file.getvalue()
    is_special = b"__main__" in data or b"RebuildProxy" in data or cloudpickle.list_registry_pickle_by_value()
    return None if is_special or len(data) >= PIECE else data


def pack(
    value: Any,
    store: Optional[Store],
    inherited: Optional[Definitions] = None,
    futures: Optional[List[Future[Any]]] = None,
    limit: int = PIECE,
) -> Packed:
    """Parts of `limit` bytes go to `store`, futures to `futures`. A task passes on the definitions that it `inherited`."""
    return _Packer(store, futures, limit).pack(value, inherited)


class _Snapshot:
    """What the packed form of a function depends on, if all of that is immutable."""

    def __init__(self) -> None:
        self.main = main_globals()
        self.globals: Dict[str, Any] = {}
        self.functions: Dict[types.FunctionType, Tuple[Any, Any]] = {}
        self.cells: List[Tuple[Any, Any]] = []

    def add(self, value: Any) -> bool:
        """False if the value may change unnoticed."""
        kind = type(value)
        if kind in _SCALARS:
            return True
        if kind in (tuple, frozenset):
            return all(map(self.add, value))
        if kind is types.FunctionType and value.__globals__ is self.main:
            return value in self.functions or self._add_function(value)
        if kind is types.BuiltinFunctionType:
            return self.add(value.__self__)
        is_named = kind is types.FunctionType or isinstance(value, type) or kind.__name__ == "ufunc"
        return is_named and plain(value) is not None

    def _add_function(self, function: types.FunctionType) -> bool:
        self.functions[function] = function.__code__, function.__defaults__
        used = {name: self.main.get(name, _ABSENT) for name in names_in(function.__code__)[0]}
        self.globals.update(used)
        # A function is packed by name only while it has that name.
        self.globals.setdefault(function.__qualname__, self.main.get(function.__qualname__, _ABSENT))
        cells = closure_of(function)
        self.cells.extend(zip(function.__closure__ or (), cells.values()))
        values = (function.__defaults__, *cells.values(), *(value for value in used.values() if value is not _ABSENT))
        is_whole = len(cells) == len(function.__closure__ or ())
        return is_whole and not function.__dict__ and not function.__kwdefaults__ and self.add(values)

    def holds(self) -> bool:
        for function, (code, defaults) in self.functions.items():
            if function.__code__ is not code or function.__defaults__ is not defaults or function.__dict__:
                return False
        for name, value in self.globals.items():
            if self.main.get(name, _ABSENT) is not value:
                return False
        try:
            return not self.cells or all(cell.cell_contents is value for cell, value in self.cells)
        except ValueError:  # Deleted.
            return False


class Functions:
    """Packs functions. Packing takes longer than a short task, so the result is used again while nothing has changed."""

    MOST = 64

    def __init__(self, store: Store) -> None:
        self._store = store
        self._packed: Dict[int, Tuple[Any, _Snapshot, Packed]] = {}

    def pack(self, function: Any) -> Packed:
        known = self._packed.get(id(function))
        if known is not None and known[1].holds():
            return known[2]
        data = plain(function)
        packed = pack(function, self._store) if data is None else (data, ())
        snapshot = _Snapshot()
        if snapshot.add(function):
            if len(self._packed) >= self.MOST:
                self._packed.clear()
            # The function is kept, so that no other gets its id.
            self._packed[id(function)] = function, snapshot, packed
        return packed
