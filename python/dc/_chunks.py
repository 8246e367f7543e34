"""Runs the items of a map in chunks, sized by measured time."""

from __future__ import annotations

import functools
import itertools
from collections import deque
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from operator import length_hint
from typing import Any, Callable, Deque, Dict, Iterable, Iterator, NamedTuple, Optional, Protocol, Sequence, Tuple, Union

from ._calls import DEATHS, ActorCallerDied, Backend, Call, WorkerDied, error_of, unpack_error
from ._future import Future
from ._running import Chunk

_GROWTH = 16
_BYTES = 1 << 19
# More items at a time do not fit into the processor's caches.
_ITEMS = 10_000
# Below this time a chunk costs more than it gains in balance.
_SHORTEST = 0.0003
# A chunk that failed as a whole is tried again in this many parts, until the item at fault is alone.
_PARTS = 16

_numbers = itertools.count()


def name_of(function: Any) -> str:
    name = getattr(function, "__qualname__", None)
    return name if isinstance(name, str) else type(function).__qualname__


class Consumer(Protocol):
    def post(self, work: Callable[[], None]) -> None:
        """Has the work run in the consumer's thread, in which the other methods are called."""

    def take(self, start: int, done: int, value: Any) -> None:
        """`done` items from `start` on gave this value."""

    def fail(self, index: int, error: BaseException) -> None: ...

    def end(self, error: Optional[BaseException]) -> None: ...


class _Running(NamedTuple):
    future: Future
    start: int
    items: Sequence[Any]
    deaths: int


class ChunkOptions(NamedTuple):
    """`size` is the caller's `chunksize`, and `time_limit` is for each item."""

    size: int = 1
    time_limit: Optional[float] = None


class Chunks:
    """A chunk is to take a quarter of the time after which its worker cuts it short."""

    def __init__(
        self,
        backend: Backend,
        consumer: Consumer,
        chunk: Chunk,
        items: Iterable[Any],
        options: ChunkOptions,
        costs: Sequence[float] = (),
    ) -> None:
        self._backend, self._consumer, self._costs = backend, consumer, costs
        # The chunks of a range are ranges, which cost nothing to send.
        self._items: Union[range, Iterator[Any]] = items if isinstance(items, range) else iter(items)
        self._name = f"a map of {name_of(chunk.function)}"
        self._seconds = self._per_item = chunk.limit / 4
        self._context = backend.context()
        # The function goes with every chunk, so that it becomes a blob early.
        self._function = backend.pack(chunk, limit=1 << 15)
        self._time_limit = options.time_limit
        self._items_max = 1 if options.time_limit is not None else options.size if backend.counts_calls else _ITEMS
        # Items that are to be sent again: the index of the first, and how often they were running at a death.
        self._again: Deque[Tuple[int, Sequence[Any], int]] = deque()
        self._taken = 0
        # Limits in items: by the growth from chunk to chunk, and by bytes.
        self._largest = self._fitting = 1
        self._running: Dict[int, _Running] = {}
        self._is_stopped = self._has_ended = False
        self._error: Optional[BaseException] = None

    def begin(self) -> None:
        self._backend.growing.add(self._on_growth)
        self._fill()

    def stop(self, error: Optional[BaseException] = None) -> None:
        """Starts no more. The consumer still gets the results of running chunks, which it may want to keep."""
        if not self._is_stopped:
            self._is_stopped, self._error = True, error
            self._backend.growing.discard(self._on_growth)
            self._items = iter(())
            for number, running in self._running.items():
                (self._backend.cuts or {}).pop(number, None)
                running.future.cancel()

    def kill(self) -> None:
        self.stop()
        for running in list(self._running.values()):
            self._backend.abort(running.future)

    def _on_growth(self) -> None:
        self._consumer.post(self._fill)

    def _size(self) -> int:
        # Towards the end chunks shrink, so that all workers finish together.
        left = length_hint(self._items, 1 << 60) + sum(len(items) for _, items, _ in itertools.islice(self._again, 64))
        share = max(left // (2 * max(self._backend.workers, 1)), int(_SHORTEST / self._per_item))
        return max(1, min(self._largest, self._fitting, share, int(self._seconds / self._per_item)))

    def _next(self) -> Tuple[int, Sequence[Any], int]:
        size = self._size()
        if self._again:
            start, items, deaths = self._again.popleft()
            if len(items) > size:
                self._again.appendleft((start + size, items[size:], deaths))
            return start, items[:size], deaths
        start = self._taken
        if isinstance(self._items, range):
            items, self._items = self._items[:size], self._items[size:]
        else:
            items = list(itertools.islice(self._items, size))
        self._taken += len(items)
        return start, items, 0

    def _fill(self) -> None:
        while not self._is_stopped and len(self._running) <= 2 * self._backend.workers + 1:
            start, items, deaths = self._next()
            if not items:
                break
            self._submit(start, items, deaths)
        if not self._running and not self._has_ended:
            self._has_ended = True
            self.stop()
            self._consumer.end(self._error)

    def _submit(self, start: int, items: Sequence[Any], deaths: int) -> None:
        number, post = next(_numbers), self._consumer.post
        call = Call(self._name, self._context)
        call.cost, call.time_limit = self._costs[start] if self._costs else 0, self._time_limit
        call.deaths, call.deaths_max = deaths, DEATHS if len(items) == 1 else 1
        cuts = self._backend.cuts
        if cuts is not None:
            cuts[number] = lambda kept: post(functools.partial(self._cut, number, kept))
        self._backend.submit(call, self._function, (items, None if cuts is None else number), {}, new=False)
        size = len(call.data) - len(self._function[0])
        size += sum(len(blob.data) or _BYTES for blob in call.blobs[len(self._function[1]) :])
        self._fitting = len(items) * _BYTES // max(size, 1)
        self._running[number] = _Running(call.future, start, items, deaths)
        call.future.add_done_callback(lambda _: post(functools.partial(self._settle, number)))

    def _cut(self, number: int, kept: int) -> None:
        """The worker is in a long item, and will start no more than the first `kept`."""
        running = self._running.get(number)
        if running is not None and kept < len(running.items):
            self._again.appendleft((running.start + kept, running.items[kept:], 0))
            self._running[number] = running._replace(items=running.items[:kept])
            self._largest = 1
            self._fill()

    def _settle(self, number: int) -> None:
        future, start, items, deaths = self._running.pop(number)
        (self._backend.cuts or {}).pop(number, None)
        error = error_of(future)
        if error is None:
            self._take(start, items, *future.result())
        elif isinstance(error, (CancelledError, BrokenProcessPool)) and not isinstance(error, WorkerDied):
            self.stop(error)
        elif len(items) == 1 or isinstance(error, ActorCallerDied):
            for index in range(start, start + len(items)):
                self._consumer.fail(index, error)
        else:
            deaths += isinstance(error, WorkerDied)
            step = 1 if deaths >= DEATHS - 1 else -(-len(items) // _PARTS)
            self._again.extendleft((start + at, items[at : at + step], deaths) for at in reversed(range(0, len(items), step)))
        self._fill()

    def _take(self, start: int, items: Sequence[Any], value: Any, done: int, error: Optional[bytes], seconds: float) -> None:
        tried = done + (error is not None)
        if tried > len(items):
            # The chunk was cut, and after a death ran again beyond the cut.
            self._again.appendleft((start, items, 0))
            return
        if tried < len(items):
            self._again.appendleft((start + tried, items[tried:], 0))
        self._per_item = max(seconds / tried, 1e-8)
        self._largest = min(_GROWTH * tried, self._items_max)
        self._consumer.take(start, done, value)
        if error is not None:
            self._consumer.fail(start + done, unpack_error(error))
