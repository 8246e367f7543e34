"""The public classes."""

from __future__ import annotations

import concurrent.futures
import copy
import inspect
import math
import numbers
import os
import shlex
import time
import weakref
from collections import deque
from concurrent.futures import Future
from itertools import islice
from types import TracebackType
from typing import Any, Callable, Dict, Iterable, Iterator, Optional, Sequence, Tuple, Type, TypeVar, Union

from . import _future
from ._calls import CREATE, METHOD, STOP, Backend, Call, hubs
from ._chunks import ChunkOptions, name_of
from ._globals import Dependencies
from ._hub import Hub
from ._map import Map
from ._pack import main_globals
from ._unpack import definitions_of
from ._watch import is_named

T = TypeVar("T")
K = TypeVar("K")
V = TypeVar("V")


def _backend(token: str) -> Backend:
    """The executor's own in the caller, and the running task's in a worker."""
    found = hubs.get(token)
    if found is None:
        from ._nested import scope

        found = scope(token)
    if found is None:
        raise RuntimeError("this executor cannot be used here: a task can use only the executor that runs it")
    return found


def _cost(cost: Any) -> float:
    if not isinstance(cost, numbers.Real) or not 0 <= float(cost) < math.inf:
        raise ValueError(f"a cost must be a finite number that is not negative, not {cost!r}")
    return float(cost)


def _seconds(seconds: Any, what: str) -> float:
    if not isinstance(seconds, numbers.Real) or not float(seconds) > 0:
        raise ValueError(f"{what} must be a number of seconds greater than 0, not {seconds!r}")
    return float(seconds)


def _actor_call(backend: Backend, name: str, actor: str, role: str) -> Call:
    call = Call(name, backend.context())
    call.actor = actor, role
    return call


class _Owner:
    """The workers end when nothing refers to this."""


def _takes_cost(function: Any) -> bool:
    try:
        inspect.signature(function).bind_partial(cost=0)
    except TypeError:
        return False
    except ValueError:  # Written in C: dict takes any keyword, time.sleep none.
        return isinstance(function, type)
    return True


def _submit(backend: Backend, call: Call, function: Any, args: Sequence[Any], kwargs: Dict[str, Any]) -> Future[Any]:
    try:
        packed = backend.pack_function(function)
    except Exception as error:
        backend.refuse(call, error)
    else:
        backend.submit(call, packed, args, kwargs)
    return call.future


class Executor(concurrent.futures.Executor):
    """Runs calls on workers that dcrun starts: on this machine, in an allocation, or on a cluster. See dc-python(3).

    `max_workers` is by default one for each core. `options` are those of dcrun, such as "-N 4 -t 2h". Each worker calls
    `initializer(*initargs)` first. An executor may be passed to its own tasks, which can then submit calls.
    """

    _time_limit: Optional[float] = None

    def __init__(
        self,
        max_workers: Optional[int] = None,
        mp_context: object = None,
        initializer: Optional[Callable[..., object]] = None,
        initargs: Iterable[Any] = (),
        *,
        max_tasks_per_child: Optional[int] = None,
        idle_timeout: Optional[float] = 60,
        options: Union[str, Sequence[str]] = (),
    ) -> None:
        if max_workers is not None and max_workers <= 0:
            raise ValueError("max_workers must be greater than 0")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        if max_tasks_per_child is not None and not isinstance(max_tasks_per_child, int):
            raise TypeError("max_tasks_per_child must be an integer")
        if max_tasks_per_child is not None and max_tasks_per_child <= 0:
            raise ValueError("max_tasks_per_child must be >= 1")
        if callable(mp_context):
            raise TypeError("the second argument is mp_context, which has no effect: give initializer= by name")
        idle_seconds = math.inf if idle_timeout is None else _seconds(idle_timeout, "idle_timeout")
        words = shlex.split(options) if isinstance(options, str) else options
        hub = Hub(max_workers, words, initializer, tuple(initargs), max_tasks_per_child, idle_seconds)
        # None in a task.
        self._hub: Optional[Hub] = hub
        self._token = hub.token
        # Shared with the executors of `with_time_limit`.
        self._owner = _Owner()
        weakref.finalize(self._owner, hub.close).atexit = False

    def __getstate__(self) -> Dict[str, Any]:
        return {"_hub": None, "_token": self._token, "_time_limit": self._time_limit}

    @property
    def _max_workers(self) -> int:
        """The name by which Dask and others ask an executor for its size."""
        return _backend(self._token).workers if self._hub is None else self._hub.expected_workers()

    def with_time_limit(self, seconds: float) -> Executor:
        """This executor, but a call or an item that runs for longer is killed, and fails with TimeoutError."""
        limited = copy.copy(self)
        vars(limited).update(vars(self), _time_limit=_seconds(seconds, "a time limit"))
        return limited

    def cancel(self, future: Future[Any]) -> bool:
        """As `future.cancel()`, but a running call is killed, with the calls below it. False if the call has finished."""
        if not isinstance(future, _future.Future):
            raise TypeError(f"cancel takes a future of this executor, not {type(future).__name__}")
        return future.cancelled() if future.done() else (self._hub or _backend(self._token)).abort(future)

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Calls `fn(*args, **kwargs)` on a worker. Futures among the arguments are replaced by their results.

        Of the waiting calls, that with the highest `cost=` starts first. `fn` gets this keyword only if it takes it.
        """
        backend = self._hub or _backend(self._token)
        call = Call(name_of(fn), backend.context())
        if self._time_limit:
            call.time_limit = self._time_limit
        if "cost" in kwargs and not _takes_cost(fn):
            call.cost = _cost(kwargs.pop("cost"))
        return _submit(backend, call, fn, args, kwargs)

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: Optional[float] = None,
        chunksize: int = 1,
        buffersize: Optional[int] = None,
        cost: Union[None, Callable[..., float], Iterable[float]] = None,
        keep: Union[None, str, os.PathLike[str]] = None,
    ) -> Iterator[T]:
        """Like the built-in `map`. Chunks are sized by measured time; `chunksize` counts only for `max_tasks_per_child`.

        `cost` is a function of the same arguments, or a number for each item: expensive items start first. Results are
        stored in the file `keep`, and a later run computes only those that it lacks. With `buffersize` the iterables are
        read only so many items ahead of the results.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        deadline = None if timeout is None else time.monotonic() + timeout
        if buffersize is not None:
            if not isinstance(buffersize, int):
                raise TypeError("buffersize must be an integer or None")
            if buffersize < 1:
                raise ValueError("buffersize must be None or > 0")
            if cost is not None or keep is not None:
                raise ValueError("cost and keep need all items at once: leave out buffersize")
            return self._buffered((self.submit(fn, *args) for args in zip(*iterables)), buffersize, deadline)
        star = len(iterables) != 1
        source: Iterable[Any] = zip(*iterables) if star else iterables[0]
        items: Sequence[Any] = source if isinstance(source, range) else list(source)
        if callable(cost):
            cost = [cost(*item) if star else cost(item) for item in items]
        costs = [] if cost is None else [_cost(value) for value in islice(cost, len(items) + 1)]
        if cost is not None and len(costs) != len(items):
            raise ValueError(f"cost must have a number for each of the {len(items)} items")
        backend, kept = self._hub or _backend(self._token), None
        if keep is not None:
            from ._keep import Keep

            kept = Keep(os.path.abspath(keep), fn, backend)
        return Map(backend, fn, items, star, ChunkOptions(chunksize, self._time_limit), costs, kept).results(deadline)

    @staticmethod
    def _buffered(futures: Iterator[Future[T]], size: int, deadline: Optional[float]) -> Iterator[T]:
        ahead = deque(islice(futures, size))

        def results() -> Iterator[T]:
            try:
                while ahead:
                    ahead[0].result(None if deadline is None else deadline - time.monotonic())
                    ahead.extend(islice(futures, 1))
                    yield ahead.popleft().result()
            finally:
                for future in ahead:
                    future.cancel()

        return results()

    def map_reduce(
        self,
        map: Callable[[T], Iterable[Tuple[K, V]]],
        reduce: Callable[[V, V], V],
        inputs: Iterable[T],
        *,
        memory: int = 256 << 20,
    ) -> Iterator[Tuple[K, V]]:
        """Yields each key that `map` yields for any input, with its values combined by `reduce`, sorted by key.

        `reduce` must be associative and commutative, as `operator.add` is for numbers: workers use it too. Pairs beyond
        about `memory` bytes go to temporary files. Returns when all inputs are mapped.
        """
        from ._reduce import map_reduce

        if memory <= 0:
            raise ValueError("memory must be greater than 0")
        return map_reduce(self._hub or _backend(self._token), map, reduce, inputs, memory, ChunkOptions(1, self._time_limit))

    def actor(self, cls: Callable[..., object], /, *args: Any, **kwargs: Any) -> Actor:
        """Makes `cls(*args, **kwargs)` in a process of its own. An error of that is raised by each call of a method."""
        backend = self._hub or _backend(self._token)
        name = os.urandom(8).hex()
        call = _actor_call(backend, name_of(cls), name, CREATE)
        packed = backend.pack_function(cls)
        backend.submit(call, packed, args, kwargs)
        # An actor keeps its code, and in a task no global changes for it.
        data = [used for used in definitions_of(packed[0]) if not is_named(main_globals().get(used))]
        return Actor(self._token, name, {} if self._hub is None else self._hub.watch(data))

    def stop_actor(self, actor: Actor) -> Future[None]:
        """Frees the object after the calls that were made so far."""
        backend = _backend(actor._dc_token)
        return _submit(backend, _actor_call(backend, STOP, actor._dc_name, STOP), STOP, (), {})

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False, kill_workers: bool = False) -> None:
        """With `kill_workers` running calls fail at once. In a task it does nothing."""
        if self._hub is not None:
            if kill_workers:
                self._hub.stop(kills=True)
            self._hub.close(cancel_futures)
            if wait:
                self._hub.join()

    def kill_workers(self) -> None:
        """As in Python 3.14: a shutdown with SIGKILL that does not wait."""
        self.shutdown(wait=False, kill_workers=True)

    def terminate_workers(self) -> None:
        """As in Python 3.14: a shutdown with SIGTERM that does not wait."""
        if self._hub is not None:
            self._hub.stop()

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        if self._hub is not None and isinstance(error, KeyboardInterrupt):
            self._hub.stop()
        self.shutdown()


class Actor:
    """An object in a process of its own. `actor.method(...)` returns a future; calls run one at a time, in order. Tasks may use it too."""

    def __init__(self, token: str, name: str, used: Optional[Dict[str, Dependencies]] = None) -> None:
        self._dc_token, self._dc_name = token, name
        self._dc_globals = used or {}

    def __reduce__(self) -> Any:
        return Actor, (self._dc_token, self._dc_name)

    def __getattr__(self, method: str) -> Callable[..., Future[Any]]:
        if method.startswith(("__", "_dc_", "_repr_", "_ipython_")):
            raise AttributeError(method)

        def call(*args: Any, **kwargs: Any) -> Future[Any]:
            backend = _backend(self._dc_token)
            for name, known in self._dc_globals.items():
                if not known.holds():
                    raise RuntimeError(f"the global {name!r} has changed since this actor got it: pass the value to a method, or make a new actor")
            return _submit(backend, _actor_call(backend, method, self._dc_name, METHOD), method, args, kwargs)

        return call


Executor.__module__ = Actor.__module__ = "dc"
