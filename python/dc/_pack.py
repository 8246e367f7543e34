"""Packs functions and values in the form that _unpack.py describes.

cloudpickle does the work, except for the functions of `__main__`: it would give each of them globals of its own.
"""

from __future__ import annotations

import copyreg
import dis
import functools
import gc
import importlib
import inspect
import io
import marshal
import os
import pickle
import re
import sys
import types
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Callable, Container, Dict, Iterable, List, Optional, Set, Tuple

from . import _caches, _generators, _memmaps, _proxies, _thread_values, _unpack, _views
from ._frames import PIECE
from ._unpack import ENVELOPE, Body, Definitions, Reference
from ._watch import LRU_CACHE, all_code, is_lazy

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

# Types that pickle would copy, although that may be wrong.
_ARRAYS = ("ndarray", "memmap")
_ATTRIBUTES = ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__")
_METHODS = (types.FunctionType, staticmethod, classmethod, property)
_EVALUATORS = {"eval", "exec", "evaluate", "globals"}
_PLAIN_ARGUMENTS = {type(None), bool, int, float}


def main_globals() -> Dict[str, Any]:
    return vars(sys.modules["__main__"])


@functools.lru_cache(maxsize=1024)
def names_in(code: types.CodeType) -> Tuple[Tuple[str, ...], Tuple[str, ...]]:
    """The globals that the code and its inner functions use, and all their names, attributes included."""
    codes = all_code(code)
    used = {op.argval for it in codes for op in dis.get_instructions(it) if "GLOBAL" in op.opname or op.opname == "LOAD_NAME"}
    every = {name for it in codes for name in it.co_names}
    return tuple(sorted(used - {"__builtins__"})), tuple(sorted(every))


@functools.lru_cache(maxsize=1024)
def names_in_texts(code: types.CodeType) -> Tuple[str, ...]:
    """The globals that the code may reach through a text, as in `eval("a + b")` and pandas' `query("x > @limit")`."""
    names: List[str] = []
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            names += names_in_texts(constant)
        elif isinstance(constant, str) and not _EVALUATORS.isdisjoint(code.co_names):
            names += re.findall(r"\b(?!__)\w+", constant)
        elif isinstance(constant, str) and "query" in code.co_names:
            names += re.findall(r"@(\w+)", constant)
    return tuple(names)


def import_lazy_globals(function: types.FunctionType) -> None:
    """Python 3.15 binds a lazy import when it is first used. One that fails matters only to a task that uses it."""
    if sys.version_info < (3, 15):
        return
    used, every = names_in(function.__code__)
    waiting = [*used, *names_in_texts(function.__code__)]
    for path in waiting:  # The list grows meanwhile.
        with suppress(Exception):
            value = eval(path, function.__globals__) if path.partition(".")[0] in function.__globals__ else None
            if isinstance(value, types.ModuleType):
                below = [name.split(".") for name in getattr(sys, "lazy_modules") if name.startswith(f"{value.__name__}.")]
                members = {steps[value.__name__.count(".") + 1] for steps in below}
                waiting += [f"{path}.{name}" for name in members.intersection(every)]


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
    return _generators.reduce(obj, is_global) if name in _generators.TYPE_NAMES else NotImplemented


def _submodules(values: Iterable[Any], names: Iterable[str], missing: Set[str]) -> List[str]:
    """After `import scipy.optimize` a function uses the global `scipy`, and needs the submodule imported too."""
    found = [value.__name__ for value in values if isinstance(value, types.ModuleType)]
    packages = len(found)
    for package in found:
        for module in (f"{package}.{name}" for name in names):
            if module in sys.modules:
                found.append(module)
            else:
                missing.add(module)
    return found[packages:]


class _Call:
    """Unpickles as the result of a call."""

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self._reduced = function, args

    def __reduce__(self) -> Any:
        return self._reduced


class _ScriptPickler(cloudpickle.CloudPickler):  # type: ignore[misc]
    """Adds what cloudpickle lacks, or would refer to by its name in the script."""

    def reducer_override(self, obj: Any) -> Any:
        kind = type(obj)
        if kind is LRU_CACHE and obj.__module__ == "__main__":
            _caches.watch(obj)
            arguments = obj.__wrapped__, obj.cache_info().maxsize, _caches.is_typed(obj)
            return _unpack.cached_function, arguments, _caches.results(obj) or None, None, None, _caches.fill
        if (kind.__module__, kind.__name__) == ("builtins", "sentinel") and obj.__module__ == "__main__":
            key = next((key for key, known in _unpack.sentinels.copy().items() if known is obj), None) or os.urandom(8)
            _unpack.sentinels[key] = obj
            return _unpack.sentinel, (key, kind, obj.__name__, obj.__module__)
        if issubclass(kind, getattr(sys.modules.get("ctypes"), "CDLL", ())):
            raise pickle.PicklingError("a loaded library has addresses of this process")
        if is_lazy(obj):
            return _unpack.identity, (obj.resolve(),)
        if kind is types.FunctionType and obj.__globals__ is main_globals():
            import_lazy_globals(obj)
        return self._class(obj) if isinstance(obj, type) else super().reducer_override(obj)

    def _class(self, kind: type) -> Any:
        if kind.__module__ == "__main__":
            # Pickling an instance adds this attribute, and the class would count as changed.
            getattr(copyreg, "_slotnames")(kind)
        reduced = super().reducer_override(kind)
        if reduced is NotImplemented or len(reduced) < 6:
            return reduced
        make, arguments, state, _, _, fill = reduced
        hooked = [owner for owner in (*kind.__mro__[1:], *inspect.getmro(type(kind))) if owner.__module__ == "__main__"]
        methods = {name: member for name, member in state[0].items() if type(member) in _METHODS}
        early = _Call(_unpack.add_methods, kind, methods, main_globals().get(kind.__name__) is kind)
        return _unpack.empty_class, (make, arguments, hooked), (early, fill, state), None, None, _unpack.fill_class


def dumps_by_value(value: Any, buffer: Callable[[pickle.PickleBuffer], None]) -> bytes:
    """A plain pickle that has what it needs of the script."""
    file = io.BytesIO()
    _ScriptPickler(file, protocol=5, buffer_callback=buffer).dump(value)
    return file.getvalue()


class _Pickler(_ScriptPickler):
    """Also collects what the pickle needs."""

    def __init__(self, file: io.BytesIO, buffer: Callable[[Any], bool], futures: Optional[List[Future[Any]]], by_value: bool) -> None:
        super().__init__(file, protocol=5, buffer_callback=buffer)
        self._futures = futures
        self._by_value = by_value
        self.views: Container[int] = ()
        # The ids of the cells of the script's functions, and of their contents.
        self._enclosed: Set[int] = set()
        self.names: List[str] = []
        self.captured: List[Any] = []
        self.missing_modules: Set[str] = set()

    def reducer_override(self, obj: Any) -> Any:
        main = main_globals()
        if isinstance(obj, (types.FunctionType, type, LRU_CACHE)):
            definition: Any = obj
            name = getattr(obj, "__qualname__", "")
            if definition.__module__ == "__main__" and main.get(name) is obj:
                self.names.append(name)
                if not self._by_value:
                    return NotImplemented
            if isinstance(obj, types.FunctionType) and obj.__globals__ is main:
                return self._main_function(obj)
        elif id(obj) in self.views:
            return _views.reduce(obj)
        elif type(obj) is types.CellType and id(obj) in self._enclosed:
            return _unpack.empty_cell, (), tuple(gc.get_referents(obj)), None, None, _unpack.fill_cell
        elif isinstance(obj, types.ModuleType):
            is_imported = sys.modules.get(obj.__name__) is obj and obj.__spec__ is not None
            if is_imported and not cloudpickle.list_registry_pickle_by_value():
                # As cloudpickle would, but the worker need not import that.
                return importlib.import_module, (obj.__name__,)
        elif isinstance(obj, Future):
            futures = self._futures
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
            self.names.extend(names_in(compile(value, "", "eval"))[0])
            return _unpack.type_alias, (obj.__name__, [it.__name__ for it in obj.__type_params__], value)
        elif type(obj).__module__ == "annotationlib" and hasattr(obj, "__forward_arg__"):
            # It holds all globals.
            return type(obj), (obj.__forward_arg__,)
        shared = _reduce_shared(obj, self._by_value or id(obj) in self._enclosed)
        if shared is NotImplemented and self._by_value:
            shared = _thread_values.reduce(obj)
        return super().reducer_override(obj) if shared is NotImplemented else shared

    def _main_function(self, function: types.FunctionType) -> Any:
        used, every = names_in(function.__code__)
        import_lazy_globals(function)
        self.names.extend((*used, *names_in_texts(function.__code__)))
        if "__subclasses__" in every:
            self.names.extend(name for name, value in main_globals().copy().items() if isinstance(value, type) and value.__module__ == "__main__")
        cells = function.__closure__ or ()
        contents = list(closure_of(function).values())
        self._enclosed.update(map(id, (*cells, *contents)))
        bound = (*contents, *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        self.captured.extend(value for value in bound if type(value) not in _PLAIN_ARGUMENTS)
        attributes = {"__annotations__": _annotations(function), **{name: getattr(function, name) for name in _ATTRIBUTES}}
        submodules = _submodules([*map(function.__globals__.get, used), *contents], every, self.missing_modules)
        code = _marshalled(function.__code__, function.__code__.co_filename)
        return _unpack.main_function, (code, cells), (attributes, {}, submodules), None, None, _unpack.fill_function


class _ReferringPickler(_Pickler):
    references: Dict[int, Reference]

    def persistent_id(self, obj: Any) -> Optional[Reference]:
        return self.references.get(id(obj))


class Pickled:
    """One pickle. Its buffers and the pickle itself go to `store` if they reach their limits in bytes.

    The script's functions and classes are pickled by name, unless `by_value`. `references` replace objects by their ids.
    The arrays with the ids `views` are pickled as views.
    """

    def __init__(
        self,
        value: Any,
        store: Optional[Store],
        futures: Optional[List[Future[Any]]] = None,
        buffer_limit: int = PIECE,
        pickle_limit: int = PIECE,
        by_value: bool = False,
        references: Optional[Dict[int, Reference]] = None,
        views: Container[int] = (),
    ) -> None:
        blobs: List[Blob] = []

        def in_band(buffer: pickle.PickleBuffer) -> bool:
            if store is None or buffer.raw().nbytes < buffer_limit:
                return True
            blobs.append(store(buffer.raw()))
            return False

        file = io.BytesIO()
        self._pickler = (_ReferringPickler if references else _Pickler)(file, in_band, futures, by_value)
        self._pickler.references = references
        self._pickler.views = views
        self._pickler.dump(value)
        keys = tuple(blob.key for blob in blobs)
        if store is None or file.tell() < pickle_limit:
            self.body: Body = file.getvalue(), keys
        else:
            blobs.append(store(file.getbuffer()))
            self.body = blobs[-1].key, keys
        self.blobs = blobs
        # The globals that it needs, what its functions have in closures and as defaults, and submodules that they may name.
        self.names = list(dict.fromkeys(self._pickler.names))
        self.captured = self._pickler.captured
        self.missing_modules = self._pickler.missing_modules

    def memo(self) -> Dict[int, Tuple[int, Any]]:
        """Its objects by their ids, each with the position that it has in the memo of an unpickler."""
        memo: Dict[int, Tuple[int, Any]] = self._pickler.memo.copy()
        return memo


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
    inherited: Definitions,
    futures: Optional[List[Future[Any]]] = None,
    limit: int = PIECE,
) -> Packed:
    """For a task, which passes on the definitions that it has `inherited`. The caller packs with _globals.py."""
    pickled = Pickled(value, store, futures, limit, limit)
    waiting = [part for part in inherited.values() if not isinstance(part, str)]
    seen: Set[int] = set()
    while waiting:
        number, (data, buffers), lenders = waiting.pop()
        if number not in seen:
            seen.add(number)
            waiting.extend(lenders)
            pickled.blobs.extend(Blob(key) for key in (data, *buffers) if isinstance(key, int))
    return ENVELOPE + pickle.dumps((inherited, pickled.body), 5), tuple(pickled.blobs)
