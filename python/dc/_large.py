"""Large results. A worker sends their pickle in pieces as it is written, and the caller frees the pieces as it reads them."""

from __future__ import annotations

import io
import mmap
import os
import pickle
from collections import deque
from typing import IO, Any, Callable, Deque, Dict, List, Optional, Tuple

from ._frames import LARGE, OUTCOME, PIECE

# With its note a piece fills one frame.
_PIECE = PIECE - mmap.PAGESIZE
# A worker waits for the caller after so many pieces, which dcrun may have to hold.
_WINDOW = 16


class ResultWriter:
    def __init__(self, ask: Callable[..., Any], tell: Callable[..., None]) -> None:
        self._ask, self._tell = ask, tell
        self._key = os.urandom(8)
        self._parts: List[bytes] = []
        self._bytes = self._pieces = 0

    def pack(self, value: Any) -> Tuple[bool, bytes]:
        """Whether the pickle has been sent; and its key, or else the pickle."""
        if type(value) in (int, float, bool, type(None)):
            return False, pickle.dumps(value, 5)
        try:
            pickle.dump(value, self, 5)
            if self._pieces:
                self._send_parts()
            return (True, self._key) if self._pieces else (False, b"".join(self._parts))
        except BaseException:
            if self._pieces:
                self._tell("discard", self._key)
            raise
        finally:
            self._parts, self._bytes = [], 0
            if self._pieces:
                self._key, self._pieces = os.urandom(8), 0

    def write(self, data: Any) -> None:
        view = data.raw() if isinstance(data, pickle.PickleBuffer) else memoryview(data)
        while view:
            part, view = view[: _PIECE - self._bytes], view[_PIECE - self._bytes :]
            self._parts.append(bytes(part))
            self._bytes += len(part)
            if self._bytes == _PIECE:
                self._send_parts()

    def _send_parts(self) -> None:
        data, self._parts, self._bytes = b"".join(self._parts), [], 0
        self._pieces += 1
        if self._pieces % _WINDOW:
            self._tell("piece", None, self._key, data)
        else:
            self._ask("piece", self._key, data)


class _Pieces(io.RawIOBase):
    """Each is mapped by itself, because the allocator would not give freed ones back."""

    def __init__(self) -> None:
        self._pieces: Deque[mmap.mmap] = deque()

    def append(self, data: bytes) -> None:
        if data:
            self._pieces.append(mmap.mmap(-1, len(data), mmap.MAP_PRIVATE))
            self._pieces[-1][:] = data

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._pieces[0].read(len(buffer)) if self._pieces else b""
        buffer[: len(data)] = data
        if self._pieces and self._pieces[0].tell() == len(self._pieces[0]):
            self._pieces.popleft().close()
        return len(data)


class LargeResults:
    """The caller's side."""

    def __init__(self, tell: Callable[..., None]) -> None:
        self._tell = tell
        self._results: Dict[Tuple[int, bytes], _Pieces] = {}

    def on_piece(self, worker: int, request: Optional[int], key: bytes, data: bytes) -> None:
        self._results.setdefault((worker, key), _Pieces()).append(data)
        if request is not None:
            self._tell(worker, "reply", request, None)

    def on_discard(self, worker: int, key: bytes) -> None:
        del self._results[worker, key]

    def on_gone(self, worker: int) -> None:
        self._results = {key: it for key, it in self._results.items() if key[0] != worker}

    def take(self, worker: int, answer: bytes) -> Optional[IO[bytes]]:
        """The pickle that an answer refers to, if it has none of its own."""
        return io.BufferedReader(self._results.pop((worker, answer[OUTCOME.size :]))) if answer[0] == LARGE else None
