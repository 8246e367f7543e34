"""Executor.map_reduce: workers combine the pairs of a chunk, and the caller combines the chunks."""

from __future__ import annotations

import heapq
import pickle
import sys
import tempfile
from collections import defaultdict
from itertools import chain, islice
from operator import itemgetter
from queue import SimpleQueue
from typing import Any, Callable, Dict, Iterable, Iterator, List, Optional, Tuple

from . import _unpack
from ._calls import Backend
from ._chunks import ChunkOptions, Chunks
from ._running import Chunk, pack_result

# Long chunks combine more.
_CUT = 0.4
# Pairs are divided among so many files, and these again at most so often.
_WAYS, _LEVELS = 64, 3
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


class _Run:
    """Pairs in a temporary file."""

    def __init__(self) -> None:
        self._file = tempfile.TemporaryFile()

    def append(self, pairs: List[Pair]) -> None:
        pickle.dump(pack_result(pairs), self._file)

    def blocks(self) -> Iterator[List[Pair]]:
        with self._file as file:
            end = file.tell()
            file.seek(0)
            while file.tell() < end:
                yield _unpack.unpack(pickle.load(file))


class _Table:
    """Combined pairs. What exceeds the memory goes to temporary files by the keys' hashes, and is combined file by file.

    Sorting would not bring equal keys together if they are sets, for example.
    """

    def __init__(self, reduce: Reduce, memory: int, level: int = 0) -> None:
        self._reduce, self._memory, self._level = reduce, memory, level
        self._pairs: Dict[Any, Any] = {}
        # An upper bound, which is measured again when it reaches the limit.
        self._bytes = 0.0
        self._block = 1
        self._partitions: Dict[int, _Run] = defaultdict(_Run)

    def add(self, pairs: Dict[Any, Any]) -> None:
        table, reduce = self._pairs, self._reduce
        self._bytes += len(pairs) * _pair_bytes(pairs)
        for key, value in pairs.items():
            table[key] = reduce(table[key], value) if key in table else value
        if self._bytes > self._memory:
            self._bytes = len(table) * _pair_bytes(table)
            if self._bytes > self._memory / 2 and len(table) > 1 and self._level < _LEVELS:
                self._spill()

    def _spill(self) -> None:
        parts: Dict[int, List[Pair]] = defaultdict(list)
        for pair in self._pairs.items():
            parts[hash((self._level, pair[0])) // 1021 % _WAYS].append(pair)
        for number, pairs in parts.items():
            self._partitions[number].append(pairs)
        self._pairs, self._bytes, self._block = {}, 0, max(self._block, len(self._pairs) // _WAYS)

    def sorted(self) -> Iterator[Pair]:
        if not self._partitions:
            return iter(sorted(self._pairs.items(), key=_key))
        self._spill()
        runs = []
        while self._partitions:
            table, run = _Table(self._reduce, self._memory, self._level + 1), _Run()
            for block in self._partitions.popitem()[1].blocks():
                table.add(dict(block))
            rest = table.sorted()
            for block in iter(lambda: list(islice(rest, self._block)), []):
                run.append(block)
            runs.append(chain.from_iterable(run.blocks()))
        return iter(heapq.merge(*runs, key=_key))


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


def map_reduce(
    backend: Backend, function: Any, reduce: Reduce, inputs: Iterable[Any], memory: int, options: ChunkOptions
) -> Iterator[Pair]:
    reduction = _Reduction(_Table(reduce, memory))
    chunks = Chunks(backend, reduction, Chunk(function, False, _CUT, reduce), inputs, options)
    backend.soon(lambda: backend.hold(1), new=True)
    try:
        chunks.begin()
        while not reduction.has_ended:
            reduction.work.get()()
    except KeyboardInterrupt:
        chunks.kill()
        raise
    finally:
        chunks.stop()
        backend.soon(lambda: backend.hold(-1))
    return reduction.table.sorted()
