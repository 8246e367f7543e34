"""Large values, on the caller's side: kept once, and sent once to each node that needs them. See _mapped.py."""

from __future__ import annotations

import itertools
import threading
import weakref
from collections import deque
from typing import Any, Callable, Deque, Dict, Iterable, List, Optional, Set, Tuple

from ._frames import PIECE
from ._pack import Blob

# Unused blobs are kept for later calls, up to this number and size; the latest is always kept.
_KEPT, _KEPT_BYTES = 8, 1 << 30
# Smaller ones are not kept, since they would push the large ones out.
_KEPT_BYTES_MIN = 1 << 15


class _Copy:
    """A blob on one node."""

    def __init__(self) -> None:
        # The worker that has or fetches it, and its file once it is whole.
        self.holder: Optional[int] = None
        self.place: Any = None
        self.waiting: List[Tuple[int, int]] = []
        self.users: Set[int] = set()
        # All workers that have fetched it.
        self.holders: Set[int] = set()


class Blobs:
    def __init__(self, tell: Callable[..., None], soon: Callable[[Callable[[], None]], None]) -> None:
        self._tell, self._soon = tell, soon
        self._lock = threading.Lock()
        self._keys = itertools.count(1)
        self._by_key: weakref.WeakValueDictionary[int, Blob] = weakref.WeakValueDictionary()
        self._by_sample: weakref.WeakValueDictionary[Tuple[int, bytes], Blob] = weakref.WeakValueDictionary()
        self._recent: Deque[Blob] = deque()
        self._copies: Dict[int, Dict[str, _Copy]] = {}
        # Copies of dropped blobs that some worker still has mapped.
        self._dropped: Dict[Tuple[int, str], _Copy] = {}

    def store(self, data: memoryview) -> Blob:
        """From any thread. Equal bytes give the same blob; comparing is several times as quick as hashing."""
        sample = len(data), data[:: len(data) // 1021 | 1].tobytes()
        with self._lock:
            blob = self._by_sample.get(sample)
            if blob is None or not blob.data.startswith(data):
                blob = Blob(next(self._keys), data.tobytes())
                key = blob.key
                self._by_key[key] = self._by_sample[sample] = blob
                weakref.finalize(blob, self._soon, lambda: self._drop(key)).atexit = False
            if len(data) < _KEPT_BYTES_MIN:
                return blob
            if blob in self._recent:
                self._recent.remove(blob)
            self._recent.append(blob)
            while len(self._recent) > _KEPT or sum(len(kept.data) for kept in self._recent) > _KEPT_BYTES + len(data):
                self._recent.popleft()
        return blob

    def find(self, keys: Iterable[int]) -> Tuple[Blob, ...]:
        return tuple(blob for blob in map(self._by_key.get, keys) if blob is not None)

    def clear(self) -> None:
        with self._lock:
            self._recent.clear()

    def _drop(self, key: int) -> None:
        for node, copy in self._copies.pop(key, {}).items():
            self._dropped[key, node] = copy
            for worker in copy.users:
                self._tell(worker, "drop", key)

    def on_released(self, worker: int, key: int, node: str) -> None:
        copy = self._dropped.get((key, node))
        if copy is not None:
            copy.users.discard(worker)
            if not copy.users:
                for holder in self._dropped.pop((key, node)).holders:
                    self._tell(holder, "free", key)

    def on_locate(self, worker: int, request: int, key: int, node: str, unusable: Any) -> None:
        """Replies with the file of a worker on that node, or with None: then this worker fetches the blob."""
        copy = self._copies.setdefault(key, {}).setdefault(node, _Copy())
        copy.users.add(worker)
        copy.waiting.append((worker, request))
        if unusable is not None and unusable == copy.place:
            copy.holder = copy.place = None
        self._serve(copy)

    def on_read(self, worker: int, request: int, key: int, offset: int) -> None:
        blob = self._by_key.get(key)
        self._tell(worker, "reply", request, None if blob is None else blob.data[offset : offset + 8 * PIECE])

    def on_holds(self, worker: int, key: int, node: str, place: Any) -> None:
        """No `place` means that the worker could not fetch the blob."""
        copy = self._copies.get(key, {}).get(node)
        if copy is not None:
            copy.holders.add(worker)
            copy.holder, copy.place = (None if place is None else worker), place
            self._serve(copy)

    def on_gone(self, worker: int) -> None:
        for key, node in list(self._dropped):
            self.on_released(worker, key, node)
        for copy in [copy for copies in self._copies.values() for copy in copies.values()]:
            copy.users.discard(worker)
            copy.waiting = [entry for entry in copy.waiting if entry[0] != worker]
            if copy.holder == worker:
                copy.holder = copy.place = None
                self._serve(copy)

    def _serve(self, copy: _Copy) -> None:
        while copy.waiting and (copy.holder is None or copy.place is not None):
            worker, request = copy.waiting.pop(0)
            if copy.holder is None:
                copy.holder = worker
            self._tell(worker, "reply", request, copy.place)
