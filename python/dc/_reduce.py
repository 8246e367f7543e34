"""Executor.map_reduce: workers combine the pairs of a chunk, and the caller combines the chunks."""

from __future__ import annotations

import functools
import heapq
import os
import pickle
import sys
import tempfile
from itertools import groupby, islice
from operator import itemgetter
from queue import SimpleQueue
from typing import IO, Any, Callable, Dict, Iterable, Iterator, List, Optional, Tuple

from . import _unpack
from ._calls import Backend
from ._chunks import Chunks
from ._running import Chunk, combine, pack_result

# Long chunks combine more.
_CUT = 0.4
# Runs are read in blocks of this share of the memory, and so many runs are merged at a time.
_WAYS = 128
# Bytes of a dict's entry, beyond key and value.
_ENTRY = 100
_SAMPLE = 32

Pair = Tuple[Any, Any]
Reduce = Callable[[Any, Any], Any]
_key = itemgetter(0)


def _pair_bytes(table: Dict[Any, Any]) -> float:
    """The memory of an average pair, by a sample."""
    sample = list(islice(table.items(), 0, None, max(1, len(table) // _SAMPLE)))
    own = sum(sys.getsizeof(key) + sys.getsizeof(value) for key, value in sample)
    return _ENTRY + (own + len(pack_result(sample))) / max(len(sample), 1)


class _Table:
    """Combined pairs. What exceeds the memory goes to temporary files in sorted runs, which heapq.merge joins."""

    def __init__(self, reduce: Reduce, memory: int) -> None:
        self._reduce, self._memory = reduce, memory
        self._pairs: Dict[Any, Any] = {}
        # An upper bound, which is measured again when it reaches the limit.
        self._bytes = 0.0
        self._block = 1
        # Runs by how often they were merged.
        self._runs: List[List[IO[bytes]]] = []

    def add(self, pairs: Dict[Any, Any]) -> None:
        self._bytes += len(pairs) * _pair_bytes(pairs)
        combine(self._pairs, pairs.items(), self._reduce)
        if self._bytes > self._memory:
            self._bytes = len(self._pairs) * _pair_bytes(self._pairs)
            if self._bytes > self._memory / 2:
                self._block = 1 + len(self._pairs) // _WAYS
                self._spill(self._take(), 0)

    def _take(self) -> List[Pair]:
        pairs, self._pairs, self._bytes = self._pairs, {}, 0
        return sorted(pairs.items(), key=_key)

    def _spill(self, pairs: Iterable[Pair], level: int) -> None:
        file = tempfile.TemporaryFile()
        if level == len(self._runs):
            self._runs.append([])
        self._runs[level].append(file)
        rest = iter(pairs)
        for block in iter(lambda: list(islice(rest, self._block)), []):
            pickle.dump(pack_result(block), file)
        if len(self._runs[level]) == _WAYS:
            runs, self._runs[level] = self._runs[level], []
            self._spill(self._merge(map(_read, runs)), level + 1)

    def _merge(self, runs: Iterable[Iterable[Pair]]) -> Iterator[Pair]:
        for key, pairs in groupby(heapq.merge(*runs, key=_key), _key):
            yield key, functools.reduce(self._reduce, map(itemgetter(1), pairs))

    def sorted(self) -> Iterator[Pair]:
        if not self._runs:
            return iter(self._take())
        return self._merge([self._take(), *(_read(run) for runs in self._runs for run in runs)])


def _read(run: IO[bytes]) -> Iterator[Pair]:
    with run:
        end = run.seek(0, os.SEEK_END)
        run.seek(0)
        while run.tell() < end:
            yield from _unpack.unpack(pickle.load(run))


class _Reduction:
    """Consumes chunks in the user's thread, which also reads the inputs."""

    def __init__(self, table: _Table) -> None:
        self.table = table
        self.work: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self.has_ended = False

    def post(self, work: Callable[[], None]) -> None:
        self.work.put(work)

    def take(self, start: int, done: int, value: Any) -> None:
        self.table.add(_unpack.unpack(value))

    def fail(self, index: int, error: BaseException) -> None:
        raise error

    def end(self, error: Optional[BaseException]) -> None:
        self.has_ended = True
        if error is not None:
            raise error


def map_reduce(backend: Backend, function: Any, reduce: Reduce, inputs: Iterable[Any], memory: int) -> Iterator[Pair]:
    reduction = _Reduction(_Table(reduce, memory))
    chunks = Chunks(backend, reduction, Chunk(function, False, _CUT, reduce), iter(inputs))
    backend.soon(lambda: backend.hold(1), new=True)
    try:
        chunks.begin()
        while not reduction.has_ended:
            reduction.work.get()()
    finally:
        chunks.stop()
        backend.soon(lambda: backend.hold(-1))
    return reduction.table.sorted()
