"""Runs one call in a worker, and makes its answer."""

from __future__ import annotations

import pickle
from itertools import chain
from time import perf_counter
from typing import TYPE_CHECKING, Any, Callable, Container, Dict, Iterator, List, Optional, Sequence, Tuple

from . import _memmaps, _unpack
from ._bound import FreshFunction, is_stateless
from ._frames import CALL, ERROR, LARGE, MISSING, OUTCOME, VALUE
from ._large import ResultWriter

if TYPE_CHECKING:
    from ._link import Link
    from ._nested import Scope
    from ._reads import Observer

_FUNCTIONS = 32
_ENVELOPE_BYTE = _unpack.ENVELOPE[0]
_IMMUTABLE = {int, float, str, bytes, bool, complex, type(None)}

# Running chunks: when each is to end, its number, its length, and its items after the first that have not started.
_chunks: Dict[int, Tuple[float, Optional[int], int, Iterator[Any]]] = {}


def pack_result(value: Any) -> bytes:
    """For the caller, who has the globals of `__main__` already."""
    try:
        return pickle.dumps(value, 5)
    except Exception:
        return _pack_by_value(value)


def _pack_by_value(value: Any) -> bytes:
    from ._pack import pack

    return pack(value, None, {})[0]


def pack_error(error: BaseException) -> bytes:
    import traceback

    if isinstance(error, (NameError, AttributeError)) and error.__cause__ is None:
        for name, why in list(_unpack.defined.items()):
            if isinstance(why, str) and f"'{name}'" in str(error):
                error.args = (f"{error}: {why}",)
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None and trace.tb_frame.f_globals is globals():
        trace = trace.tb_next
    text = "".join(traceback.format_exception(type(error), error, trace))
    summary = "".join(traceback.format_exception_only(type(error), error)).strip()
    try:
        packed = pack_result(error)
    except BaseException as reason:
        packed = pack_result(RuntimeError(f"{summary} (the exception itself could not be pickled: {reason})"))
    return pickle.dumps((packed, summary, text, _unpack.node))


def _is_missing_here(error: BaseException) -> bool:
    """Not if a nested call has raised it, which has been tried on other nodes."""
    return isinstance(error, ModuleNotFoundError) and type(error.__cause__).__name__ != "RemoteTraceback"


class _Snapshot:
    """Unpickles as the value was when this was made."""

    __slots__ = ("_packed",)

    def __init__(self, value: Any) -> None:
        self._packed = pack_result(value)

    def __reduce__(self) -> Any:
        return _unpack.unpack, (self._packed,)


def _with_own_arguments(function: Callable[..., Any]) -> Callable[..., Any]:
    def own(value: Any) -> Any:
        if type(value) in _IMMUTABLE or type(value) is tuple and _IMMUTABLE.issuperset(map(type, value)):
            return value
        if type(value) in (list, set) and _IMMUTABLE.issuperset(map(type, value)):
            return value.copy()
        from ._pack import copy_argument

        return copy_argument(value)

    return lambda *args: function(*map(own, args))


class Chunk:
    """Applies a function to a list of items. Its result is (value, items done, packed error of the next, seconds).

    The value is the list of results; or, with `reduce`, the packed dict of the combined pairs that the function yields.
    """

    # The script's classes among the items, so that the globals of their methods are packed when the map begins.
    item_types: Sequence[type] = ()
    # In a worker: the globals that came with this. Items are packed later, when the caller may have changed those.
    global_names: Container[str] = ()
    # It is given if the results are kept.
    observer: Optional[Observer] = None

    def __init__(self, function: Any, star: bool, limit: float, reduce: Optional[Callable[[Any, Any], Any]] = None):
        self.function, self.star, self.limit, self.reduce = function, star, limit, reduce

    def __call__(self, items: Sequence[Any], number: Optional[int]) -> Tuple[Any, int, Optional[bytes], float]:
        began = perf_counter()
        results: List[Any] = []
        combined: Dict[Any, Any] = {}
        function = self.function if self.observer is None else self.observer.wrap(self.function)
        error = None
        rest = iter(items)
        first = [next(rest)]
        # The items were pickled together, and so will the results be, but each is to have objects of its own.
        scalars, snapshot = _IMMUTABLE, _Snapshot if len(items) > 1 else _unpack.identity
        if len(items) > 1 and not isinstance(items, range):
            if not scalars.issuperset(map(type, chain.from_iterable(items) if self.star else items)):
                function = _with_own_arguments(function)
        # `cut_chunks` exhausts the iterator, which costs less than a look at the clock for each item.
        _chunks[id(items)] = began + self.limit, number, len(items), rest
        try:
            for part in (first, rest):
                if self.reduce is not None:
                    for item in part:
                        combine(combined, function(item), self.reduce)
                        results.append(None)
                elif self.star:
                    for item in part:
                        value = function(*item)
                        results.append(value if type(value) in scalars else snapshot(value))
                else:
                    for item in part:
                        value = function(item)
                        results.append(value if type(value) in scalars else snapshot(value))
        except BaseException as failure:
            # The item comes back as the first of a chunk, which another node can then take.
            if _is_missing_here(failure) and not results:
                raise
            error = None if _is_missing_here(failure) else pack_error(failure)
        finally:
            del _chunks[id(items)]
        # Pairs stay packed until the caller has time for them: a dict takes ten times the memory.
        return results if self.reduce is None else pack_result(combined), len(results), error, perf_counter() - began


def _own_copy(value: Any) -> Any:
    """A mapper may yield one list for several keys, and `reduce` may change its first argument or keep its second."""
    if type(value) in (list, set, tuple) and _IMMUTABLE.issuperset(map(type, value)):
        return type(value)(value)
    import copy

    return copy.deepcopy(value)


def combine(table: Dict[Any, Any], pairs: Any, reduce: Callable[[Any, Any], Any]) -> None:
    for key, value in pairs:
        value = value if type(value) in _IMMUTABLE else _own_copy(value)
        table[key] = reduce(table[key], value) if key in table else value


def cut_chunks(now: float) -> Iterator[Tuple[int, int]]:
    """Ends chunks that take too long after their present item. Returns their numbers, and how many items they have started."""
    for end, number, length, rest in list(_chunks.values()):
        left = len(list(rest)) if now > end else 0
        if left and number is not None:
            yield number, length - left


class Runner:
    """Runs calls one after another."""

    def __init__(self, link: Link) -> None:
        self._link, self._writer = link, ResultWriter(link.ask, link.tell)
        # The running call, its number, and its scope once it has submitted a call.
        self.call = b""
        self.number: Optional[int] = None
        self.scope: Optional[Scope] = None
        # For an actor: those of its earlier calls.
        self.definitions: _unpack.Definitions = {}

    def run(self, number: Optional[int], call: bytes, invoke: Optional[Callable[..., Any]] = None) -> bytes:
        began = perf_counter()
        self.call, self.number = call, number
        try:
            end = CALL.size + CALL.unpack_from(call)[0]
            packed = call[CALL.size : end]
            function = _unpack.functions.get(packed)
            if function is None:
                function = _load_function(packed)
            if call[end] == _ENVELOPE_BYTE:
                args, kwargs = _unpack.unpack(call[end:], function.global_names if type(function) is Chunk else ())
            else:
                args, kwargs = pickle.loads(call[end:])
            try:
                value = function(*args, **kwargs) if invoke is None else invoke(function, args, kwargs)
            finally:
                if _memmaps.copies:
                    _memmaps.write_back(self._link.ask)
            try:
                is_large, data = self._writer.pack(value)
            except Exception:
                is_large, data = False, _pack_by_value(value)
            kind = LARGE if is_large else VALUE
        except BaseException as error:
            kind, data = MISSING if _is_missing_here(error) else ERROR, pack_error(error)
        self.call = b""
        if self.scope is not None:
            self.scope.hold(-1)
            self.scope = None
        return OUTCOME.pack(kind, perf_counter() - began) + data


def _load_function(packed: bytes) -> Any:
    function = _unpack.unpack(packed)
    if isinstance(function, Chunk):
        function.global_names = set(_unpack.definitions_of(packed))
        if not is_stateless(function.function):
            load = _unpack.loader(packed)
            function.function = FreshFunction(function.function, lambda: load().function).call
    # Other callables may have state, of which each call gets a fresh copy.
    if is_stateless(function.reduce if isinstance(function, Chunk) else function):
        if len(_unpack.functions) >= _FUNCTIONS:
            _unpack.functions.clear()
        _unpack.functions[packed] = function
    return function
