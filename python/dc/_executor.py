"""The public classes."""

from __future__ import annotations

import concurrent.futures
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

from ._calls import CREATE, METHOD, STOP, Backend, Call, hubs
from ._chunks import name_of
from ._hub import Hub
from ._map import Map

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
        raise RuntimeError("the executor has been shut down, or belongs to another process")
    return found


def _cost(cost: Any) -> float:
    if not isinstance(cost, numbers.Real) or not 0 <= float(cost) < math.inf:
        raise ValueError(f"a cost must be a finite number that is not negative, not {cost!r}")
    return float(cost)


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

    def __init__(
        self,
        max_workers: Optional[int] = None,
        *,
        initializer: Optional[Callable[..., object]] = None,
        initargs: Iterable[Any] = (),
        options: Union[str, Sequence[str]] = (),
    ) -> None:
        if max_workers is not None and max_workers <= 0:
            raise ValueError("max_workers must be greater than 0")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        hub = Hub(max_workers, shlex.split(options) if isinstance(options, str) else options, initializer, tuple(initargs))
        # None in a task.
        self._hub: Optional[Hub] = hub
        self._token = hub.token
        weakref.finalize(self, hub.close).atexit = False

    def __getstate__(self) -> Dict[str, Any]:
        return {"_hub": None, "_token": self._token}

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Calls `fn(*args, **kwargs)` on a worker. Futures among the arguments are replaced by their results.

        Of the waiting calls, that with the highest `cost=` starts first. `fn` gets this keyword only if it takes it.
        """
        cost = 0.0
        if "cost" in kwargs and not _takes_cost(fn):
            cost = _cost(kwargs.pop("cost"))
        return _submit(self._hub or _backend(self._token), Call(name_of(fn), cost), fn, args, kwargs)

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
        """Like the built-in `map`. Chunks are sized by measured time; `chunksize` has no effect.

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
        kept = None
        if keep is not None:
            from ._keep import Keep

            kept = Keep(os.path.abspath(keep), fn)
        return Map(self._hub or _backend(self._token), fn, items, star, costs, kept).results(deadline)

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
        return map_reduce(self._hub or _backend(self._token), map, reduce, inputs, memory)

    def actor(self, cls: Callable[..., object], /, *args: Any, **kwargs: Any) -> Actor:
        """Makes `cls(*args, **kwargs)` in a worker, where it stays. An error of that is raised by each call of a method."""
        backend = self._hub or _backend(self._token)
        name = os.urandom(8).hex()
        call = Call(name_of(cls), actor=(name, CREATE))
        backend.submit(call, backend.pack_function(cls), args, kwargs)
        return Actor(self._token, name)

    def stop_actor(self, actor: Actor) -> Future[None]:
        """Frees the object after the calls that were made so far."""
        return _submit(_backend(actor._dc_token), Call(STOP, actor=(actor._dc_name, STOP)), STOP, (), {})

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """In a task it does nothing: a task ends after the calls that it has submitted."""
        if self._hub is not None:
            self._hub.close(cancel_futures)
            if wait:
                self._hub.join()

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        if self._hub is not None and isinstance(error, KeyboardInterrupt):
            self._hub.stop()
        self.shutdown()


class Actor:
    """An object in a worker. `actor.method(...)` returns a future; calls run one at a time, in order. Tasks may use it too."""

    def __init__(self, token: str, name: str) -> None:
        self._dc_token, self._dc_name = token, name

    def __getattr__(self, method: str) -> Callable[..., Future[Any]]:
        if method.startswith(("__", "_dc_", "_repr_", "_ipython_")):
            raise AttributeError(method)

        def call(*args: Any, **kwargs: Any) -> Future[Any]:
            return _submit(_backend(self._dc_token), Call(method, actor=(self._dc_name, METHOD)), method, args, kwargs)

        return call


Executor.__module__ = Actor.__module__ = "dc"
