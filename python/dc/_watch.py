"""Tells whether values have changed, without pickling them again.

Containers and ordinary objects are unchanged while they refer to the very same objects, which the garbage collector
lists. Objects that hide their state, or choose what is pickled of it, are opaque: the watch's user must compare those.
"""

from __future__ import annotations

import collections
import copyreg
import enum
import functools
import gc
import operator
import sys
import types
from itertools import chain, starmap
from typing import Any, Callable, Dict, Iterable, List, Set, Tuple

from . import _caches
from ._caches import LRU_CACHE as LRU_CACHE
from ._own_files import is_users

SCALARS = {type(None), bool, int, float, complex, str, bytes, range}

_IMMUTABLE = (
    types.CodeType, types.GetSetDescriptorType, types.MemberDescriptorType, types.MethodDescriptorType,
    types.WrapperDescriptorType, operator.itemgetter, operator.attrgetter, type(...),
)
_IMMUTABLE_NAMES = {
    "_abc._abc_data", "builtins._abc_data", "_collections._tuplegetter", "collections._tuplegetter", "re.Pattern",
    "decimal.Decimal", "fractions.Fraction", "datetime.date", "datetime.time", "datetime.timedelta", "datetime.timezone",
    "pathlib.PurePath", "pathlib._local.PurePath", "typing._Final", "typing.TypeVar", "types.GenericAlias", "types.UnionType",
    "numpy.dtype", "numpy.number", "numpy.bool", "numpy.bool_", "numpy.ufunc", "numpy._ArrayFunctionDispatcher",
    # These are pickled as names of something else.
    "builtins.lazy_import", "builtins.sentinel", "logging.Logger", "dc.Executor", "dc.Actor", "dc._proxies.Proxy",
}
_TRANSPARENT = {
    object, tuple, list, dict, set, frozenset, slice, property, staticmethod, classmethod, functools.partial,
    collections.deque, collections.defaultdict, collections.OrderedDict, collections.Counter,
    types.SimpleNamespace, types.MappingProxyType, types.MethodType, types.CellType,
}
_PICKLING_METHODS = {"__reduce__", "__reduce_ex__", "__getstate__"}
_HEAP_TYPE_FLAG = 1 << 9
# From this length on, looking at an object's memory is quicker than looking at its members.
_LONG = 256
# Larger arrays are opaque, so that the watch holds no copy of them.
_ARRAY_BYTES_MAX = 1 << 18
# Up to Python 3.12 a dict counts its changes in the field after its length (PEP 509).
_DICTS_HAVE_VERSIONS = sys.version_info < (3, 13) and sys.maxsize > 1 << 32
_VERSION_OFFSET = object.__basicsize__ + 8
_HAS_GIL = "t" not in sys.abiflags
# This stands between containers, so that a member that moves from one to the next is noticed.
_SEPARATOR = [object()]


@functools.lru_cache(maxsize=1024)
def is_immutable_type(kind: Any) -> bool:
    if kind in SCALARS or issubclass(kind, _IMMUTABLE):
        return True
    return any(f"{base.__module__}.{base.__name__}" in _IMMUTABLE_NAMES for base in kind.__mro__)


@functools.lru_cache(maxsize=1024)
def is_transparent_type(kind: Any) -> bool:
    for base in kind.__mro__:
        # The members of a connection change with every statement, also with those that ask for its state.
        if base.__module__ == "sqlite3":
            return False
        if base not in _TRANSPARENT:
            if not base.__flags__ & _HEAP_TYPE_FLAG or not _PICKLING_METHODS.isdisjoint(vars(base)):
                return False
    return kind not in copyreg.dispatch_table


def is_named(value: Any) -> bool:
    """Whether a process that has the value's module finds the value there under its name."""
    if isinstance(value, types.ModuleType):
        return True
    if isinstance(value, types.BuiltinFunctionType):
        return isinstance(value.__self__, (types.ModuleType, type, type(None)))
    if isinstance(value, enum.Enum):
        return is_named(type(value))
    if isinstance(value, type) and not value.__flags__ & _HEAP_TYPE_FLAG:
        return True
    if not isinstance(value, (type, types.FunctionType, LRU_CACHE)):
        return False
    found: Any = sys.modules.get(value.__module__)
    for name in getattr(value, "__qualname__", "").split("."):
        found = getattr(found, name, None)
    return found is value


def is_lazy(value: Any) -> bool:
    """Whether this stands for a `lazy import` of Python 3.15 that has not been used yet."""
    return type(value) is getattr(types, "LazyImportType", None)


def namespace_of(owner: Any) -> Dict[str, Any]:
    """The dict of a module or a class; of a class `vars` gives only a view."""
    namespace: Dict[str, Any] = gc.get_referents(vars(owner))[0] if isinstance(owner, type) else vars(owner)
    return namespace


def all_code(code: types.CodeType) -> List[types.CodeType]:
    """With that of its inner functions."""
    return [code, *(it for inner in code.co_consts if type(inner) is types.CodeType for it in all_code(inner))]


def _is_small_array(value: Any) -> bool:
    is_array = type(value) is getattr(sys.modules.get("numpy"), "ndarray", None)
    return is_array and value.nbytes <= _ARRAY_BYTES_MAX and not value.dtype.hasobject


def _array_state(array: Any) -> Any:
    return array.shape, array.dtype, array.tobytes()


def _addresses(objects: Tuple[Any, ...]) -> bytes:
    import ctypes

    return ctypes.string_at(id(objects) + tuple.__basicsize__, tuple.__itemsize__ * len(objects))


@functools.lru_cache(maxsize=None)
def _memcmp() -> Any:
    import ctypes

    # Unlike CDLL, this keeps the GIL during a call.
    return ctypes.PyDLL(None).memcmp


def _list_comparisons(container: List[Any], members: Tuple[Any, ...]) -> List[Tuple[Any, ...]]:
    """Returns arguments for memcmp that compare a list's length, and then its array of pointers, with those of the tuple.

    The second reads wherever the array is at that time, so it may run only if the first has just found no difference.
    """
    import ctypes

    word = tuple.__itemsize__
    length_offset = object.__basicsize__
    length = ctypes.c_void_p(id(container) + length_offset)
    known_length = ctypes.c_void_p(id(members) + length_offset)
    array = ctypes.c_void_p.from_address(id(container) + length_offset + word)
    known_array = ctypes.c_void_p(id(members) + tuple.__basicsize__)
    return [(length, known_length, ctypes.c_size_t(word)), (array, known_array, ctypes.c_size_t(word * len(members)))]


class Watch:
    """Begins empty, and takes each object as it is when it is added."""

    def __init__(self) -> None:
        self.opaque: List[Any] = []
        self._functions: List[Tuple[Any, ...]] = []
        self._containers: List[Any] = []
        self._dicts: List[Any] = []
        # The members are kept, so that no other objects get their addresses.
        self._members: List[Any] = []
        self._keys: List[Any] = []
        self._addresses = b""
        self._versions: List[Tuple[Any, int, Any]] = []
        self._long_lists: List[Tuple[List[Any], Tuple[Any, ...]]] = []
        self._comparisons: List[Tuple[Any, ...]] = []
        self._arrays: List[Tuple[Any, Any]] = []

    def add(self, values: Iterable[Any], is_fixed: Callable[[Any], bool]) -> None:
        """Adds all that the values refer to, except for objects that are fixed, and the globals of functions."""
        seen: Set[int] = set()
        waiting = list(values)
        while waiting:
            value = waiting.pop()
            if id(value) not in seen:
                seen.add(id(value))
                kind: Any = type(value)
                if kind in _TRANSPARENT or not (is_immutable_type(kind) or is_fixed(value)):
                    members = self._add_object(value, kind)
                    if not SCALARS.issuperset(map(type, members)):
                        waiting.extend(member for member in members if type(member) not in SCALARS)

    def _add_object(self, value: Any, kind: Any) -> List[Any]:
        if kind in (tuple, frozenset):
            return list(value)
        if is_transparent_type(kind):
            # An object may make its dict only when it is asked for it, and has other referents from then on.
            dicts = [object.__getattribute__(value, "__dict__")] if kind.__dictoffset__ else []
            return self.add_shallow(value) + dicts
        if kind is types.FunctionType:
            attributes = value.__dict__ or None
            self._functions.append((value, value.__code__, value.__defaults__, value.__kwdefaults__, attributes))
            return [attributes, value.__defaults__, value.__kwdefaults__, value.__closure__, *self._add_copied_globals(value)]
        if kind is LRU_CACHE:
            self.add_shallow(_caches.table(value))
            return [value.__wrapped__, *(entry[-1] for entry in _caches.results(value))]
        if isinstance(value, type):
            return [namespace_of(value), kind, *value.__bases__]
        if isinstance(value, enum.Enum):
            return [kind]
        if _is_small_array(value):
            self._arrays.append((value, _array_state(value)))
        else:
            self.opaque.append(value)
        return []

    def _add_copied_globals(self, function: types.FunctionType) -> List[Any]:
        """cloudpickle gives a lambda of one of the user's modules copies of the globals that it uses."""
        space = function.__globals__
        module = sys.modules.get(space.get("__name__", ""))
        if getattr(module, "__dict__", None) is not space or module is sys.modules["__main__"] or not is_users(space.get("__file__")):
            return []
        self.add_shallow(space, is_namespace=True)
        return [space.get(name) for code in all_code(function.__code__) for name in code.co_names]

    def add_shallow(self, container: Any, is_namespace: bool = False) -> List[Any]:
        """Watches which members it has, and returns them."""
        members = gc.get_referents(container)
        if _HAS_GIL and type(container) is list and len(members) >= _LONG:
            known = tuple(container)
            self._long_lists.append((container, known))
            self._comparisons += _list_comparisons(container, known)
            return members
        # The collector leaves out keys that are strings.
        keys = list(dict.keys(container)) if isinstance(container, dict) else []
        if _DICTS_HAVE_VERSIONS and type(container) is dict and (is_namespace or len(keys) >= _LONG):
            import ctypes

            version = ctypes.c_uint64.from_address(id(container) + _VERSION_OFFSET)
            self._versions.append((version, version.value, container))
            return members
        self._containers += container, _SEPARATOR
        self._members += members + _SEPARATOR
        self._addresses = b""
        if keys:
            self._dicts.append(dict.keys(container))
            self._keys += keys
        return members

    def arrays(self) -> List[Any]:
        kind = getattr(sys.modules.get("numpy"), "ndarray", ())
        return [array for array, _ in self._arrays] + [value for value in self.opaque if issubclass(type(value), kind)]

    def include(self, other: Watch) -> None:
        """One watch of many objects is quicker than many watches."""
        self.opaque += other.opaque
        self._functions += other._functions
        self._containers += other._containers
        self._dicts += other._dicts
        self._members += other._members
        self._keys += other._keys
        self._versions += other._versions
        self._long_lists += other._long_lists
        self._comparisons += other._comparisons
        self._arrays += other._arrays
        self._addresses = b""

    def holds(self) -> bool:
        """Whether all but the opaque objects are unchanged."""
        for function, code, defaults, keywords, attributes in self._functions:
            if function.__code__ is not code or function.__defaults__ is not defaults:
                return False
            if function.__kwdefaults__ is not keywords or (function.__dict__ or None) is not attributes:
                return False
        for version, known, _ in self._versions:
            if version.value != known:
                return False
        if self._long_lists or self._arrays or self._containers:
            return self._has_same_data()
        return True

    def _has_same_data(self) -> bool:
        # No bytecode runs between these comparisons, so no other thread can shorten a list meanwhile.
        if self._comparisons and any(starmap(_memcmp(), self._comparisons)):
            return False
        for array, state in self._arrays:
            if _array_state(array) != state:
                return False
        if not self._containers:
            return True
        members = gc.get_referents(*self._containers)
        if len(members) != len(self._members):
            return False
        if len(members) < _LONG:
            is_same = all(map(operator.is_, members, self._members))
        else:
            self._addresses = self._addresses or _addresses(tuple(self._members))
            is_same = _addresses(tuple(members)) == self._addresses
        return is_same and (not self._dicts or list(chain.from_iterable(self._dicts)) == self._keys)
