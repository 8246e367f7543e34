"""Executor.map: runs chunks in the background, and yields their results in order."""

from __future__ import annotations

import threading
import time
from concurrent.futures import TimeoutError
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, Callable, Dict, Generator, Iterator, List, Optional, Sequence

from ._calls import Backend
from ._chunks import ChunkOptions, Chunks
from ._running import Chunk
from ._watch import is_named

if TYPE_CHECKING:
    from ._keep import Keep

_CUT = 0.04


class Results:
    """Filled by any thread, and read in order by one."""

    def __init__(self, count: int) -> None:
        self._values: List[Any] = [None] * count
        self._is_there = bytearray(count + 1)
        self._errors: Dict[int, BaseException] = {}
        self._ending: Optional[BaseException] = None
        self._changed = threading.Condition()
        self._wanted = 0

    def put(self, positions: Sequence[int], values: Sequence[Any]) -> None:
        with self._changed:
            if isinstance(positions, range):
                self._values[positions.start : positions.stop] = values
                self._is_there[positions.start : positions.stop] = b"\1" * len(values)
            else:
                for position, value in zip(positions, values):
                    self._values[position], self._is_there[position] = value, True
            if self._is_there[self._wanted]:
                self._changed.notify()

    def fail(self, position: int, error: BaseException) -> None:
        with self._changed:
            self._errors[position] = error
            self._changed.notify()

    def end(self, error: BaseException) -> None:
        """The error of all results that are missing."""
        with self._changed:
            self._ending = error if self._ending is None else self._ending
            self._changed.notify()

    def take(self, deadline: Optional[float]) -> List[Any]:
        """The next results, the last first; none at the end."""
        with self._changed:
            start = self._wanted
            while start < len(self._values) and not self._is_there[start]:
                error = self._errors.pop(start, self._ending)
                if error is not None:
                    raise error
                if not self._changed.wait(None if deadline is None else deadline - time.monotonic()):
                    raise TimeoutError
            end = self._wanted = self._is_there.index(0, start)
            values = self._values[start:end]
            self._values[start:end] = [None] * len(values)
        values.reverse()
        return values


class _Chain(chain):  # type: ignore[type-arg]
    """Iterates without Python code for each item, and can be given a generator's `close`."""


class Map:
    """Consumes chunks in the backend's thread."""

    def __init__(
        self,
        backend: Backend,
        function: Any,
        items: Sequence[Any],
        star: bool,
        options: ChunkOptions,
        costs: List[float],
        keep: Optional[Keep],
    ) -> None:
        self._backend, self._keep = backend, keep
        self._results = Results(len(items))
        # The positions of the items in the order in which they run.
        order: Sequence[int] = range(len(items)) if keep is None else keep.load(items, self._results)
        if costs:
            order = sorted(order, key=costs.__getitem__, reverse=True)
        if not isinstance(order, range):
            items, costs = [items[at] for at in order], [costs[at] for at in order] if costs else []
        self._order = order
        self._chunks: Optional[Chunks] = None
        chunk = Chunk(function, star, _CUT)
        if keep is not None:
            chunk.observer = keep.observer
        if not isinstance(items, range):
            kinds = set(map(type, chain.from_iterable(items) if star else items))
            chunk.item_types = [kind for kind in kinds if kind.__module__ == "__main__" and is_named(kind)]
        try:
            self._chunks = Chunks(backend, self, chunk, items, options, costs)
        except Exception as error:
            self._results.end(error)
        backend.soon(self._begin, new=True)

    def results(self, deadline: Optional[float]) -> Iterator[Any]:
        batches = self._batches(deadline)
        results: Any = _Chain.from_iterable(batches)
        results.close = batches.close
        iterator: Iterator[Any] = results
        return iterator

    def _batches(self, deadline: Optional[float]) -> Generator[Iterator[Any], None, None]:
        try:
            while values := self._results.take(deadline):
                # Popped, so that a result is freed when the user is done with it.
                yield map(list.pop, repeat(values, len(values)))
        except KeyboardInterrupt:
            self.post(lambda: None if self._chunks is None else self._chunks.kill())
            raise
        finally:
            chunks = self._chunks
            if chunks is not None:
                self.post(chunks.stop)

    def _begin(self) -> None:
        if self._chunks is not None:
            if self._keep is not None:
                self._keep.begin(self._backend, self._results)
            self._chunks.begin()

    def post(self, work: Callable[[], None]) -> None:
        self._backend.soon(work)

    def take(self, start: int, done: int, value: Any) -> None:
        (self._keep or self._results).put(self._order[start : start + done], value)

    def fail(self, index: int, error: BaseException) -> None:
        self._results.fail(self._order[index], error)

    def end(self, error: Optional[BaseException]) -> None:
        self._chunks = None
        if self._keep is not None:
            self._keep.close()
        if error is not None:
            self._results.end(error)
