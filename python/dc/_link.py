"""A worker's connection to the caller: answers, notes, and the tasks' standard output."""

from __future__ import annotations

import fcntl
import io
import itertools
import os
import sys
import threading
from queue import SimpleQueue
from typing import Any, Dict, List, Tuple

from ._frames import PIECE, note_frames
from ._mapped import free_range, memory_file


class Closed(BaseException):
    """The caller has no more work, and replies to nothing."""


class Link:
    def __init__(self) -> None:
        # Tasks and their child processes must not touch the frames.
        self.input = os.dup(0)
        self._output = open(os.dup(1), "wb", buffering=1 << 16)
        null = os.open(os.devnull, os.O_RDONLY)
        os.dup2(null, 0)
        os.close(null)
        # What C code and child processes print. Not a pipe: C code that holds the GIL would block on a full one for ever.
        self._printed = memory_file()
        fcntl.fcntl(self._printed, fcntl.F_SETFL, os.O_APPEND)
        os.dup2(self._printed, 1)
        self._printed_sent = 0
        self._stdout = sys.stdout = io.TextIOWrapper(
            io.BufferedWriter(_Printer(self)), "utf-8", "backslashreplace", line_buffering=True
        )
        self._lock = threading.RLock()
        # Numbers of calls and their answers, which are sent at the next flush.
        self.answers: List[Tuple[int, bytes]] = []
        self._numbers = itertools.count()
        self._requests: Dict[int, SimpleQueue[Any]] = {}
        self._is_closed = False

    def flush(self, whole_lines: bool = False) -> None:
        if not whole_lines and not self._stdout.closed:
            self._stdout.flush()
        self._send([])

    def tell(self, *note: Any) -> None:
        self._send(note_frames(0, note))

    def _send(self, frames: List[bytes]) -> None:
        with self._lock:
            # Other threads append meanwhile. What a task has printed goes before its answer.
            count = len(self.answers)
            size = os.lseek(self._printed, 0, os.SEEK_END)
            if size < self._printed_sent:  # Truncated by `> /dev/stdout`.
                self._printed_sent = 0
            while self._printed_sent < size:
                printed = os.pread(self._printed, PIECE, self._printed_sent)
                if not printed:
                    break
                self._printed_sent += len(printed)
                self._output.writelines(note_frames(0, ("print", printed)))
                self._free_printed(self._printed_sent - len(printed))
            self._output.writelines((note_frames(0, ("done", self.answers[:count])) if count else []) + frames)
            del self.answers[:count]
            self._output.flush()

    def _free_printed(self, before: int) -> None:
        """Gives memory back whenever a whole piece of the file has been sent."""
        if before // PIECE < self._printed_sent // PIECE:
            free_range(self._printed, before // PIECE * PIECE, PIECE)

    def ask(self, name: str, *arguments: Any) -> Any:
        """Sends a note, and waits for the reply."""
        number = next(self._numbers)
        replies = self._requests[number] = SimpleQueue()
        self.tell(name, number, *arguments)
        reply = Closed if self._is_closed else replies.get()
        if reply is Closed:
            raise Closed
        return reply

    def on_reply(self, number: int, reply: Any) -> None:
        self._requests.pop(number).put(reply)

    def on_end(self) -> None:
        self._is_closed = True
        for replies in list(self._requests.values()):
            replies.put(Closed)

    def close(self) -> None:
        """C and Fortran flush their buffers when the process exits: that output goes to standard error."""
        self.flush()
        os.dup2(2, 1)


class _Printer(io.RawIOBase):
    """Sends each line at once, so that the last one before a crash is seen."""

    name = "<stdout>"

    def __init__(self, link: Link) -> None:
        self._link = link
        self._pid = os.getpid()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return 1

    def write(self, data: Any) -> int:
        if os.getpid() != self._pid:  # A task has forked.
            return os.write(1, data)
        self._link.tell("print", bytes(data))
        return len(data)
