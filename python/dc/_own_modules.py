"""The user's own modules: which of their attributes are settings, and whether two processes have the same."""

from __future__ import annotations

import copyreg
import enum
import gc
import pickle
import sys
import types
import zlib
from typing import Any, Dict, Iterator, List, Optional, Tuple

from . import _generators
from ._watch import LRU_CACHE, is_transparent_type

_PLAIN = {int, float, bool, type(None), tuple, list, dict}
# Larger values are not compared, because each process would have to read them at its start.
_OBJECTS_MAX = 200_000
_BYTES_MAX = 16 << 20
_SMALL_OBJECTS_MAX = 1000
_SMALL_BYTES_MAX = 32 << 10


def attributes_of(module: types.ModuleType) -> Tuple[Dict[str, Any], Tuple[Any, ...]]:
    """The data of a module and of its classes and functions, by names as in `Reference`; and the module and those classes."""
    found: Dict[str, Any] = {}
    owners: List[Any] = [module]
    for owner in owners:  # The list grows meanwhile.
        prefix = "" if owner is module else f"{owner.__qualname__}."
        for name, value in list(vars(owner).items()):
            path = f"{prefix}{name}"
            key = f"{module.__name__}:{path}"
            kind = type(value)
            if kind is types.FunctionType and value.__globals__ is vars(sys.modules["__main__"]):
                found[key] = value
            elif kind is types.FunctionType and (value.__module__, value.__qualname__) == (module.__name__, path):
                found.update(_function_data(key, value))
            elif name.startswith(("__", "_abc_", "@")):
                continue
            elif issubclass(kind, type) and (value.__module__, value.__qualname__) == (module.__name__, path):
                if not issubclass(value, enum.Enum):
                    owners.append(value)
            elif issubclass(kind, types.ModuleType):
                if name not in sys.modules and f"{module.__name__}.{name}" not in sys.modules:
                    found[key] = value
            elif owner is module or not hasattr(kind, "__get__") or kind in (types.FunctionType, staticmethod, classmethod, property):
                found[key] = value
    return found, tuple(owners)


def _function_data(key: str, function: types.FunctionType) -> Iterator[Tuple[str, Any]]:
    """A default may be a setting of another module, as it was at the import."""
    for name in ("__defaults__", "__kwdefaults__"):
        if getattr(function, name):
            yield f"{key}.{name}", getattr(function, name)
    for name, value in vars(function).items():
        if not name.startswith("__"):
            yield f"{key}.{name}", value


def contents_of(value: Any) -> Optional[Tuple[Any, Any, Dict[str, Any]]]:
    """The type, items and attributes of an object that `refill` can change in place."""
    kind: Any = type(value)
    if kind is getattr(sys.modules.get("numpy"), "ndarray", None):
        return kind, value.view(), {}
    if not is_transparent_type(kind) or getattr(copyreg, "_slotnames")(kind):
        return None
    attributes = dict(vars(value)) if kind.__dictoffset__ else {}
    if isinstance(value, dict):
        return kind, dict(value), attributes
    if isinstance(value, (list, set)):
        return kind, list(value), attributes
    return (kind, None, attributes) if kind.__new__ is object.__new__ or kind is types.SimpleNamespace else None


def refill(own: Any, kind: Any, items: Any, attributes: Dict[str, Any]) -> Any:
    """Returns the object with these contents, or a new one if it cannot take them."""
    if kind is getattr(sys.modules.get("numpy"), "ndarray", None):
        if type(own) is not kind or (own.shape, own.dtype) != (items.shape, items.dtype) or not own.flags.writeable:
            return items
        own[...] = items
        return own
    if type(own) is not kind:
        own = kind.__new__(kind)
    if kind.__dictoffset__:
        vars(own).clear()
        vars(own).update(attributes)
    if isinstance(own, list):
        own[:] = items
    elif items is not None:
        own.clear()
        own.update(items)
    return own


class Fingerprint:
    """A checksum that is the same in every process for equal values. It is None for a value that is too large."""

    def __init__(self, value: Any) -> None:
        pickler = _CanonicalPickler()
        self.checksum: Optional[Tuple[int, int, int]] = None
        self.is_small = False
        try:
            pickler.dump(value)
        except Exception:
            return
        sums = pickler.sums
        self.checksum = sums.length, sums.crc, sums.adler
        self.is_small = pickler.objects <= _SMALL_OBJECTS_MAX and sums.length <= _SMALL_BYTES_MAX


class _Sums:
    """These come from zlib, because importing hashlib would slow the start of a worker."""

    length = crc = adler = 0

    def write(self, data: Any) -> None:
        data = data.raw() if isinstance(data, pickle.PickleBuffer) else data
        self.length += len(data)
        if self.length > _BYTES_MAX:
            raise OverflowError
        self.crc = zlib.crc32(data, self.crc)
        self.adler = zlib.adler32(data, self.adler)


class _CanonicalPickler(pickle.Pickler):
    def __init__(self) -> None:
        self.sums = _Sums()
        self.objects = 0
        super().__init__(self.sums, 5)

    def persistent_id(self, obj: Any) -> Any:
        kind = type(obj)
        self.objects += 1
        if self.objects > _OBJECTS_MAX:
            raise OverflowError
        if kind in _PLAIN:
            return None
        if kind is str:
            # Pickle would memoize equal strings only if they are one object.
            return obj.encode(errors="surrogatepass")
        if kind in (set, frozenset):
            if len(obj) > _OBJECTS_MAX:
                raise OverflowError
            return sorted(repr(member if type(member) in (str, int) else Fingerprint(member).checksum) for member in obj)
        if issubclass(kind, getattr(sys.modules.get("numpy"), "ndarray", ())) and obj.nbytes > _BYTES_MAX:
            raise OverflowError
        if kind is types.FunctionType:
            return [obj.__globals__.get("__name__"), obj.__qualname__, obj.__code__.co_firstlineno, obj.__closure__]
        if issubclass(kind, (type, LRU_CACHE)):
            return [obj.__module__, getattr(obj, "__qualname__", "")]
        if kind in (staticmethod, classmethod, property):
            return [obj.fget if kind is property else obj.__func__]
        return [obj.__name__] if issubclass(kind, types.ModuleType) else None

    def reducer_override(self, obj: Any) -> Any:
        if type(obj) is types.CellType:
            return list, (), gc.get_referents(obj)
        reduced = _generators.reduce(obj, True) if type(obj).__name__ in _generators.TYPE_NAMES else NotImplemented
        try:
            if type(obj) in copyreg.dispatch_table:
                reduced = copyreg.dispatch_table[type(obj)](obj)
            elif reduced is NotImplemented:
                reduced = obj.__reduce_ex__(5)
        except Exception:
            # What stands beside a file or a lock still counts.
            reduced = type(obj).__name__
        return (str, (reduced,)) if isinstance(reduced, str) else reduced
