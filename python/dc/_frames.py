"""The bytes between caller and workers: dcrun's frames (docs/formats/item-frames.md), and what this package puts into them.

The caller chooses each call's worker, so everything travels as notes. A call is `CALL` with the length of the packed
function, that function, and the packed arguments. An answer is `OUTCOME` and a packed value or error.

A note is a pickled tuple whose first element names it:

    to the caller   hello ready broken log cut                       _hub.py
                    print                                            _output.py
                    done                                             _dispatcher.py
                    piece discard                                    _large.py
                    locate read holds released                       _blobs.py
                    open store submit cancel close                   _scopes.py
                    acted checkpoint                                 _actors.py
                    read_file write_file                             _memmaps.py
                    use_object                                       _proxies.py
    to a worker     reply run act skip                               _worker.py
                    drop free finished exit die

The second element of a note that `Link.ask` sends is a number that the reply repeats.

Notes for a dead process may reach its successor. So hello carries a random greeting, which the caller returns in a frame
of its own, and the worker drops what comes before that.
"""

from __future__ import annotations

import pickle
import struct
from typing import Any, Dict, List, Optional, Tuple

HEADER = struct.Struct("<IBQ")
OPEN, NOTE, GONE, STARTED, START, KILL, RANKS = range(4, 11)

CALL = struct.Struct("<Q")

# Kind and seconds. RETURNED: not started. LARGE: sent before, in pieces. MISSING: an error that another node may not have.
OUTCOME = struct.Struct("<Bf")
VALUE, ERROR, RETURNED, LARGE, MISSING = range(5)

# Longer notes and results go in pieces, and longer arguments as blobs.
PIECE = 1 << 20

Frame = Tuple[int, int, bytes]
Note = Tuple[Any, ...]


def frame(kind: int, number: int, data: bytes) -> bytes:
    return HEADER.pack(len(data), kind, number) + data


def note_frames(worker: int, note: Note) -> List[bytes]:
    """The first byte of each frame's data is 1 if more pieces follow."""
    data = memoryview(pickle.dumps(note, 5))
    return [
        frame(NOTE, worker, (b"\1" if at + PIECE < len(data) else b"\0") + data[at : at + PIECE])
        for at in range(0, len(data), PIECE)
    ]


def split_call(call: bytes) -> Tuple[bytes, bytes]:
    """Function and arguments."""
    end = CALL.size + CALL.unpack_from(call)[0]
    return call[CALL.size : end], call[end:]


class Outbox:
    """The caller's frames that dcrun has not read."""

    def __init__(self) -> None:
        self.data = bytearray(frame(OPEN, 1, b""))

    def send(self, kind: int, number: int, data: bytes = b"") -> None:
        self.data += frame(kind, number, data)

    def tell(self, worker: int, *note: Any) -> None:
        for piece in note_frames(worker, note):
            self.data += piece


class Reader:
    """Cuts a stream into frames, and joins the pieces of notes."""

    def __init__(self, greeting: Optional[bytes] = None) -> None:
        self._awaited = greeting
        self._parts: List[bytes] = []
        self._missing = 0
        self._pieces: Dict[int, List[bytes]] = {}

    def frames(self, data: bytes) -> List[Frame]:
        if self._parts:
            self._parts.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return []
            data = b"".join(self._parts)
        frames = []
        at, size, unpack, header = 0, len(data), HEADER.unpack_from, HEADER.size
        self._missing = 0
        while at + header <= size:
            length, kind, number = unpack(data, at)
            end = at + header + length
            if end > size:
                self._missing = end - size
                break
            frames.append((kind, number, data[at + header : end]))
            at = end
        self._parts = [data[at:]] if at < size else []
        return frames

    def note(self, worker: int, piece: bytes) -> Optional[Note]:
        """The note that this piece completes."""
        if self._awaited is not None:
            if piece == self._awaited:
                self._awaited = None
            return None
        if piece[0]:
            self._pieces.setdefault(worker, []).append(piece[1:])
            return None
        note: Note = pickle.loads(b"".join([*self._pieces.pop(worker, ()), memoryview(piece)[1:]]))
        return note

    def forget(self, worker: int) -> None:
        self._pieces.pop(worker, None)
