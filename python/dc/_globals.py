"""The caller's record of the script's globals, as one graph of objects. See docs/design/executor-globals.md.

A global is pickled when a call first needs it, and again when it has changed. Its pickle is a part of the graph: it has
references in place of the objects that an unchanged global has brought to the workers already.
"""

from __future__ import annotations

import itertools
import pickle
import sys
import threading
import types
from concurrent.futures import Future
from typing import Any, Dict, Iterable, Iterator, List, NamedTuple, Optional, Set, Tuple, Union

from . import _pack, _unpack, _views
from ._frames import PIECE
from ._pack import Blob, Packed, Pickled, Store, main_globals
from ._unpack import ENVELOPE, Definitions, Reference
from ._own_files import is_handle
from ._watch import SCALARS, Watch, is_immutable_type, is_named

# A longer pickle of a global is a blob, and so not a part of each call.
_INLINE_BYTES_MAX = 1 << 12
# A global may depend on so many outdated parts. Beyond that, those that it shares objects with are sent again.
_OUTDATED_PARTS_MAX = 32
_FUNCTIONS_MAX = 64
_ABSENT = object()
_NEVER_PICKLED = (types.BuiltinMethodType, types.GeneratorType)


def is_imported(value: Any) -> bool:
    """Whether workers get the value by an import."""
    if not is_named(value):
        return False
    module = value.__name__ if isinstance(value, types.ModuleType) else str(value.__module__)
    by_value = ("__main__", *_pack.cloudpickle.list_registry_pickle_by_value())
    return not any(module == name or module.startswith(f"{name}.") for name in by_value)


class _Part:
    def __init__(self, number: int, pickled: Pickled, lenders: List[_Part]) -> None:
        self.number = number
        self.blobs = pickled.blobs
        self.names = pickled.names
        self.sent: _unpack.Part = number, pickled.body, tuple(lender.sent for lender in lenders)
        self.ancestors: Set[_Part] = set(lenders).union(*(lender.ancestors for lender in lenders))


class _Place(NamedTuple):
    """Where workers have an object, which is kept here so that no other gets its id."""

    part: _Part
    # A position in the memo of the part's pickle; or the attribute of a module that workers may have from their own imports.
    position: Union[int, str]
    value: Any


class _Global:
    """A value as it was when it was pickled."""

    def __init__(self, value: Any) -> None:
        self.value = value
        self.watch = Watch()
        self.opaque: Optional[Packed] = None
        # None if the value cannot be pickled.
        self.part: Optional[_Part] = None
        self.failure = ""
        self.places: Dict[int, _Place] = {}
        # The globals that its code uses.
        self.names: List[str] = []
        self.missing_modules: Set[str] = set()
        self.has_script_objects = False
        # The attributes of modules that it refers to, with the parts that they had.
        self.attributes: Dict[str, _Part] = {}
        # Its arrays by the ids of their bases, and the ids of those arrays that are pickled as views.
        self.arrays: Dict[int, List[Any]] = {}
        self.views: Set[int] = set()
        # The bases of those views, and the ids of a module's read-only arrays.
        self.bases: List[Any] = []
        self.constants: Set[int] = set()

    def begin_watch(self) -> None:
        """After pickling, which adds attributes to classes."""
        # A view changes only with its base, unless it has a mask too.
        masked = {id(array) for arrays in self.arrays.values() for array in arrays if type(array).__name__ == "MaskedArray"}
        unwatched = (self.views - masked) | self.constants
        self.watch = Watch()
        self.watch.add([self.value, *self.bases], lambda value: id(value) in unwatched or is_imported(value))

    def parts(self) -> List[_Part]:
        return [] if self.part is None else [self.part, *self.part.ancestors]


class PackedSetting(NamedTuple):
    # This is the same object for as long as the value is unchanged.
    version: object
    definitions: bytes
    blobs: List[Blob]
    failure: str


class Dependencies:
    """What a packed value depends on."""

    def __init__(self, needed: Dict[str, Optional[_Global]], store: Store) -> None:
        self.watch = Watch()
        self._store = store
        self._main = main_globals()
        self._bindings = [(name, _ABSENT if known is None else known.value) for name, known in needed.items() if ":" not in name]
        self._with_opaque = [known for known in needed.values() if known is not None and known.watch.opaque]
        for known in filter(None, needed.values()):
            self.watch.include(known.watch)

    def holds(self) -> bool:
        for name, value in self._bindings:
            if self._main.get(name, _ABSENT) is not value and not _is_same_scalar(self._main.get(name, _ABSENT), value):
                return False
        for known in self._with_opaque:
            if not _has_same_opaque(known, self._store):
                return False
        return self.watch.holds()


def _is_same_scalar(value: Any, other: Any) -> bool:
    return type(value) in SCALARS and type(value) is type(other) and pickle.dumps(value) == pickle.dumps(other)


def _opaque_state(known: _Global, store: Store) -> Optional[Packed]:
    opaque = known.watch.opaque
    earlier = iter(() if known.opaque is None else known.opaque[1])

    def same_or_new(data: memoryview) -> Blob:
        """The store may overlook a blob among others that are nearly equal."""
        blob = next(earlier, None)
        return blob if blob is not None and len(blob.data) == len(data) and blob.data.startswith(data) else store(data)

    try:
        pickled = Pickled(opaque[0] if len(opaque) == 1 else opaque, same_or_new, pickle_limit=_INLINE_BYTES_MAX, by_value=True)
    except Exception:
        return None
    return _state_of(pickled)


def _state_of(pickled: Pickled) -> Packed:
    data = pickled.body[0]
    return b"" if isinstance(data, int) else data, tuple(pickled.blobs)


def _has_same_opaque(known: _Global, store: Store) -> bool:
    if not known.watch.opaque:
        return True
    state = _opaque_state(known, store)
    return state == known.opaque and (state is not None or known.part is None)


def _shareable(pickled: Pickled) -> Dict[int, Tuple[int, Any]]:
    """The objects of a pickle whose identity matters, with their positions in it. A constant's does if it is a global."""
    constants = {id(value) for name, value in list(main_globals().items()) if not name.startswith("__")}
    found = {}
    for key, entry in pickled.memo().items():
        kind: Any = type(entry[1])
        if kind in (str, tuple, frozenset):
            if key in constants:
                found[key] = entry
        elif kind in (dict, list) or not (is_immutable_type(kind) or is_imported(entry[1])):
            found[key] = entry
    return found


class Globals:
    """Packs values with the globals that they need. It is for any thread."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lock = threading.RLock()
        self._numbers = itertools.count()
        # By name. The names of settings of modules have a colon.
        self._known: Dict[str, _Global] = {}
        self._settings: Dict[str, Any] = {}
        # During one packing: which globals have been compared and with what outcome, and which are being pickled.
        self._is_unchanged: Dict[str, bool] = {}
        self._begun: Set[str] = set()
        self._module_count = 0
        # By id. A function is watched from its second call on.
        self._functions: Dict[int, Tuple[Any, Dependencies, Packed]] = {}
        self._seen_functions: Set[int] = set()

    def clear(self) -> None:
        with self._lock:
            self._known.clear()
            self._functions.clear()
            self._settings.clear()

    def pack(self, value: Any, futures: Optional[List[Future[Any]]] = None, limit: int = PIECE, shares: bool = True) -> Packed:
        """Unless it `shares` objects with the globals, the value can be unpacked without them."""
        return self._pack(value, futures, limit, shares)[0]

    def pack_function(self, function: Any) -> Packed:
        """Packing takes longer than a short task, so its result is used again while nothing has changed."""
        cached = self._functions.get(id(function))
        if cached is not None and self._module_count == len(sys.modules) and cached[1].holds():
            return cached[2]
        with self._lock:
            is_of_script = type(function) is types.FunctionType and function.__module__ == "__main__"
            data = None if is_of_script else _pack.plain(function)
            if data is None:
                packed, needed = self._pack(function, None, PIECE, True)
            else:
                self._begin()
                packed = data, ()
                needed = {}
            self._cache(function, packed, needed)
        return packed

    def _cache(self, function: Any, packed: Packed, needed: Dict[str, Optional[_Global]]) -> None:
        if len(self._seen_functions) >= _FUNCTIONS_MAX:
            self._seen_functions.clear()
            self._functions.clear()
        self._functions.pop(id(function), None)
        # Functions that are made for one call often get one address, but differ in their pickles.
        fingerprint = hash((id(function), packed[0]))
        if fingerprint not in self._seen_functions:
            self._seen_functions.add(fingerprint)
            return
        watch = Watch()
        watch.add([function], lambda value: is_imported(value) or is_named(value) and getattr(value, "__qualname__", "") in needed)
        if not watch.opaque:
            dependencies = Dependencies(needed, self._store)
            dependencies.watch.include(watch)
            self._functions[id(function)] = function, dependencies, packed

    def pack_settings(self, values: Dict[str, Any]) -> Tuple[Dict[str, PackedSetting], Dependencies]:
        """Takes all attributes of the user's modules, and packs each with the globals that it depends on."""
        with self._lock:
            self._begin()
            self._forget([name for name in self._settings.keys() - values.keys() if name in self._known])
            self._settings = values
            dependencies = Dependencies(self._needed(list(values)), self._store)
            packed = {}
            for name in values:
                definitions, blobs = _definitions(self._needed([name]))
                known = self._known[name]
                packed[name] = PackedSetting(known.part or known, b"" if known.failure else pickle.dumps(definitions, 5), blobs, known.failure)
            return packed, dependencies

    def watch(self, names: List[str]) -> Dict[str, Dependencies]:
        """What these globals are at this moment."""
        with self._lock:
            self._begin()
            needed = self._needed(names)
            return {name: Dependencies({name: known}, self._store) for name, known in needed.items() if known and known.part}

    def _pack(
        self, value: Any, futures: Optional[List[Future[Any]]], limit: int, shares: bool
    ) -> Tuple[Packed, Dict[str, Optional[_Global]]]:
        pickled = Pickled(value, self._store, futures, limit, limit)
        with self._lock:
            self._begin()
            needed = self._needed(pickled.names)
        references = self._captured_globals(pickled, needed) if shares else {}
        if references:
            del (futures or [])[:]
            pickled = Pickled(value, self._store, futures, limit, limit, references=references)
        definitions, blobs = _definitions(needed)
        body = (*pickled.body, True) if references else pickled.body
        return (ENVELOPE + pickle.dumps((definitions, body), 5), (*pickled.blobs, *blobs)), needed

    def _captured_globals(self, pickled: Pickled, needed: Dict[str, Optional[_Global]]) -> Dict[int, Reference]:
        """What a function has in its closure or as a default, and also reaches through a global, is one object."""
        if not pickled.captured or not needed:
            return {}
        captured = Pickled(pickled.captured, self._store, []).memo()
        references: Dict[int, Reference] = {}
        for known in filter(None, needed.values()):
            for key in captured.keys() & known.places.keys():
                place = known.places[key]
                if not is_named(place.value):
                    references[key] = place.part.number, place.position
        return references

    def names(self) -> List[str]:
        return list(self._known)

    def _begin(self) -> None:
        self._is_unchanged = {}
        if self._module_count != len(sys.modules):
            self._module_count = len(sys.modules)
            self._functions.clear()
            loaded = sys.modules.keys()
            self._forget([name for name, known in self._known.items() if not loaded.isdisjoint(known.missing_modules)])

    def _forget(self, names: Iterable[str]) -> None:
        for name in names:
            del self._known[name]
            self._is_unchanged.pop(name, None)
            self._functions.clear()

    def _value(self, name: str) -> Any:
        return (self._settings if ":" in name else main_globals()).get(name, _ABSENT)

    def _holds(self, name: str) -> bool:
        if name not in self._is_unchanged:
            known = self._known.get(name)
            if known is None or known.value is not self._value(name):
                return False
            self._is_unchanged[name] = known.watch.holds() and _has_same_opaque(known, self._store)
            for attribute, part in known.attributes.items():
                if attribute not in self._known or self._known[attribute].part is not part or not self._holds(attribute):
                    self._is_unchanged[name] = False
        return self._is_unchanged[name]

    def _needed(self, names: List[str]) -> Dict[str, Optional[_Global]]:
        """These globals and all that they use, each after what it uses. A name that is not bound has None."""
        needed: Dict[str, Optional[_Global]] = {}
        seen: Set[str] = set()
        path: List[Tuple[str, Optional[_Global], Iterator[str]]] = [("", None, iter(names))]
        while path:
            name = next(path[-1][2], None)
            if name is None:
                name, known, _ = path.pop()
                needed[name] = known
            elif name not in seen:
                seen.add(name)
                known = self._current(name)
                path.append((name, known, iter(() if known is None else known.names)))
        del needed[""]
        if any(self._known.get(name) is not known for name, known in needed.items() if known is not None):
            # One has been forgotten meanwhile, to end a chain of outdated parts.
            return self._needed(names)
        return needed

    def _current(self, name: str) -> Optional[_Global]:
        if self._holds(name):
            return self._known[name]
        value = self._value(name)
        if value is _ABSENT:
            return None
        known = _Global(value)
        self._begun.add(name)
        try:
            if "numpy" in sys.modules:
                self._choose_views(name, known)
            self._pickle(name, known)
        except Exception as error:
            # This is no error yet: the initializer may give workers a value of their own, such as a connection.
            known.failure = f"it could not be pickled ({error})" if ":" in name else f"the global {name!r} could not be pickled: {error}"
            known.begin_watch()
            # Handles would be pickled in vain at each call.
            known.watch.opaque = [it for it in known.watch.opaque if type(it) not in _NEVER_PICKLED and not is_handle(it)]
            known.opaque = _opaque_state(known, self._store)
        finally:
            self._begun.remove(name)
        is_new = name not in self._known
        if not is_new:
            self._functions.clear()
        self._known[name] = known
        self._is_unchanged[name] = True
        if is_new and ":" not in name:
            self._forget([other for other in self._known.keys() - main_globals().keys() if ":" not in other])
        return known

    def _choose_views(self, name: str, known: _Global) -> None:
        """Arrays inside a DataFrame, which copies on write, are never pickled as views."""
        walk = Watch()
        walk.add([known.value], is_imported)
        for array in walk.arrays():
            known.arrays.setdefault(id(_views.base_of(array)), []).append(array)
        for key, arrays in known.arrays.items():
            base = _views.base_of(arrays[0])
            others = {other: it for other, it in self._known.items() if key in it.arrays and other != name and it.value is self._value(other)}
            if _views.must_travel(base, [*arrays, *(array for it in others.values() for array in it.arrays[key])]):
                known.bases.append(base)
                known.views.update(_views.views_among(arrays, base))
                self._forget([other for other, it in others.items() if ":" not in other and _views.views_among(it.arrays[key], base) - it.views])
            elif ":" in name and not base.flags.writeable:
                known.constants.update(map(id, arrays))
                known.views.update(id(array) for array in arrays if _views.is_mapped(array))

    def _pickle(self, name: str, known: _Global) -> None:
        value = known.value
        pickled = Pickled(value, self._store, pickle_limit=_INLINE_BYTES_MAX, by_value=True, views=known.views)
        objects = {} if type(value) in SCALARS - {str} else _shareable(pickled)
        # A class gets a part of its own, so that it does not keep that of its first instance alive.
        for other in pickled.names:
            if other not in self._begun and isinstance(self._value(other), type) and id(self._value(other)) in objects:
                self._current(other)
        known.names = list(pickled.names)
        known.missing_modules = pickled.missing_modules
        known.has_script_objects = any(type(member).__module__ == "__main__" for _, member in objects.values())
        known.begin_watch()
        if known.watch.opaque:
            known.opaque = _state_of(pickled) if known.watch.opaque[0] is value and not known.views else _opaque_state(known, self._store)

        borrowed = self._borrowed(name, set(objects))
        if borrowed:
            references: Dict[int, Reference] = {key: (place.part.number, place.position) for key, place in borrowed.items()}
            pickled = Pickled(value, self._store, pickle_limit=_INLINE_BYTES_MAX, by_value=True, references=references, views=known.views)
            objects = _shareable(pickled)
        known.attributes = {place.position: place.part for place in borrowed.values() if isinstance(place.position, str)}
        part = self._part(name, pickled, {place.part for place in borrowed.values() if isinstance(place.position, int)})
        known.places = {key: _Place(part, *entry) for key, entry in objects.items()}
        if ":" in name and id(value) in objects and not is_named(value) and type(value) not in (str, tuple, frozenset):
            known.places[id(value)] = _Place(part, name, value)
        known.places.update(borrowed)
        known.part = part
        known.names += sorted({used for ancestor in part.ancestors for used in ancestor.names})

    def _borrowed(self, name: str, objects: Set[int]) -> Dict[int, _Place]:
        """The places of those objects that another global has too, which is unchanged."""
        borrowed: Dict[int, _Place] = {}
        for other, known in self._known.items() if objects else ():
            if other != name:
                shared = known.places.keys() & objects
                if shared and self._holds(other):
                    borrowed.update({key: known.places[key] for key in shared})
        lenders = {place.part for place in borrowed.values()}
        parts = lenders.union(*(lender.ancestors for lender in lenders))
        if len(parts) > _OUTDATED_PARTS_MAX:
            outdated = parts - {known.part for known in self._known.values() if known.part is not None}
            if len(outdated) > _OUTDATED_PARTS_MAX:
                self._forget([other for other, known in self._known.items() if not outdated.isdisjoint(known.parts())])
                return self._borrowed(name, objects)
        return borrowed

    def _part(self, name: str, pickled: Pickled, lenders: Set[_Part]) -> _Part:
        """An equal value is no change, unless another global has objects of the earlier one, or tasks may have changed that."""
        earlier = self._known[name].part if name in self._known else None
        value = self._value(name)
        if earlier is not None and ":" not in name and value is not self._known[name].value:
            if not is_named(value) and type(value) not in SCALARS:
                earlier = None
        if earlier is not None and earlier.sent[1] == pickled.body:
            if not any(earlier in known.parts() for other, known in self._known.items() if other != name):
                return earlier
        return _Part(next(self._numbers), pickled, sorted(lenders, key=lambda lender: lender.number))


def _definitions(needed: Dict[str, Optional[_Global]]) -> Tuple[Definitions, List[Blob]]:
    definitions: Definitions = {}
    blobs: List[Blob] = []
    # Unpickling an object of the script's classes may run their code, which needs the other globals.
    for is_late in (False, True):
        for name, known in needed.items():
            if known is not None and known.has_script_objects == is_late:
                definitions[name] = known.failure if known.part is None else known.part.sent
                blobs += [blob for part in known.parts() for blob in part.blobs]
    return definitions, blobs
