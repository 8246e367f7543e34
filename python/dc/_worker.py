"""A worker's process: the main thread runs items, a second reads frames, and a third watches the time."""

from __future__ import annotations

import gc
import os
import sys
import threading
import time
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, Callable, Dict, List, Optional, Tuple

from . import _running, _unpack
from ._frames import CALL, EMPTY, ITEM, NOTE, OUTCOME, RETURNED, VALUE, Reader
from ._link import Closed, Link
from ._mapped import Mapped

if TYPE_CHECKING:
    from ._acting import Stage
    from ._nested import Nesting

_TICK = 0.02
# Answers wait for each other at most this long.
_BATCH = 0.002
_TICKET = CALL.pack(0)

current: Optional[Worker] = None


class Worker:
    def __init__(self) -> None:
        self.link = Link()
        self.runner = _running.Runner()
        self.token = ""
        self._greeting = os.urandom(16)
        self.is_ready = threading.Event()
        self._has_ended = threading.Event()
        self.nesting: Optional[Nesting] = None
        self._stage: Optional[Stage] = None
        self._mapped = Mapped(self.link.ask, self.link.tell)
        self._items: SimpleQueue[Optional[Tuple[int, bytes]]] = SimpleQueue()
        # When the main thread started its present work; None while it waits for an item.
        self._busy_since: Optional[float] = time.perf_counter()
        _unpack.map_blob = self._mapped.map

    def run(self) -> None:
        start_thread("dc frames", self._read)
        ticker = start_thread("dc clock", self._tick)
        guarded(self._work)
        # A thread that writes while Python exits could leave a lock held.
        self._has_ended.set()
        ticker.join()
        guarded(self.link.close)

    def _work(self) -> None:
        rank = int(os.environ.get("DC_RANK", 0))
        self.token, sys.path[:], sys.argv[:], initializer = self.link.ask("hello", rank, self._greeting)
        answer = self.runner.run(initializer, invoke=_without_result) if initializer else bytes([VALUE])
        if answer[0] != VALUE:
            self.link.flush()
            self.link.tell("broken", answer[OUTCOME.size :])
            while self._items.get() is not None:
                pass
            return
        self.link.tell("ready")
        self.is_ready.set()
        self._serve()

    def _serve(self) -> None:
        items, link, run, clock = self._items, self.link, self.runner.run, time.perf_counter
        flushed = clock()
        while True:
            try:
                item = items.get_nowait()
            except Empty:
                self._busy_since = None
                link.flush()
                item = items.get()
                flushed = clock()
            if item is None:
                return
            now = self._busy_since = clock()
            if now > flushed + _BATCH:
                link.flush()
                flushed = now
            if self._stage is not None:
                self._stage.wait_for_suspects()
            number, call = item
            link.answer(number, self._redeem(call) if call.startswith(_TICKET) else run(call))

    def _redeem(self, ticket: bytes) -> bytes:
        key = CALL.unpack_from(ticket, CALL.size)[0]
        began = time.perf_counter()
        call = self.link.ask("claim", key)
        if call is not None:
            self.link.tell("finished", key, self.runner.run(call, key))
        return OUTCOME.pack(EMPTY, time.perf_counter() - began)

    def _tick(self) -> None:
        """Nothing waits behind a long call: earlier answers are sent, and later items are returned."""
        has_peers = os.environ.get("DC_NTASKS") != "1"
        while not self._has_ended.wait(_TICK):
            now, since = time.perf_counter(), self._busy_since
            for number, kept in _running.cut_chunks(now):
                self.link.tell("cut", number, kept)
            while has_peers and since is not None and since == self._busy_since and now > since + _TICK:
                try:
                    item = self._items.get_nowait()
                except Empty:
                    break
                if item is None:
                    self._items.put(None)
                    break
                self.link.answer(item[0], OUTCOME.pack(RETURNED, 0))
            self.link.flush(whole_lines=True)

    def _read(self) -> None:
        reader = Reader(self._greeting)
        notes: Dict[str, Callable[..., None]] = {
            "reply": self.link.on_reply,
            "path": _set_path,
            "drop": self._on_drop,
            "finished": self._on_finished,
            "act": self._on_act,
        }
        for data in iter(lambda: os.read(self.link.input, 1 << 16), b""):
            for kind, number, body in reader.frames(data):
                if kind == ITEM:
                    self._items.put((number, body))
                elif kind == NOTE:
                    note = reader.note(0, body)
                    if note is not None:
                        notes[note[0]](*note[1:])
        self.link.on_end()
        self._items.put(None)

    def _on_drop(self, key: int) -> None:
        self._mapped.drop(key)
        # Cached functions may have the blob mapped.
        _unpack.functions.clear()

    def _on_finished(self, number: int, answer: bytes) -> None:
        assert self.nesting is not None
        self.nesting.on_finished(number, answer)

    def _on_act(self, *note: Any) -> None:
        if self._stage is None:
            from ._acting import Stage

            self._stage = Stage(self)
        self._stage.on_act(*note)


def _without_result(function: Any, args: Any, kwargs: Any) -> None:
    function(*args, **kwargs)


def _set_path(path: List[str]) -> None:
    sys.path[:] = path


def guarded(work: Callable[[], None]) -> None:
    """For the worker's own threads: without one of them it would hang, so it ends, and dcrun starts another."""
    try:
        work()
    except Closed:
        pass
    except BrokenPipeError:
        os._exit(1)
    except BaseException:
        sys.excepthook(*sys.exc_info())
        os._exit(1)


def start_thread(name: str, work: Callable[[], None]) -> threading.Thread:
    thread = threading.Thread(target=guarded, args=(work,), name=name, daemon=True)
    thread.start()
    return thread


def main() -> None:
    global current
    # The globals of `__main__` become the caller's.
    for name in ("main", "sys"):
        delattr(sys.modules["__main__"], name)
    current = Worker()
    current.run()
    # Python's last collections take a tenth of the time of importing numpy, and the caller waits for them.
    gc.freeze()
