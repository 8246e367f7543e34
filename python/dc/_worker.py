"""A worker's process: the main thread runs calls, a second reads frames, and a third watches the time."""

from __future__ import annotations

import gc
import os
import sys
import threading
import time
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, Callable, Dict, List, Optional, Set, Tuple

from . import _running, _unpack
from ._applying import WorkerSettings
from ._context import Context, ImportHooks, WorkerLogging
from ._frames import ERROR, NOTE, OUTCOME, RETURNED, VALUE, Reader
from ._link import Closed, Link
from ._mapped import Mapped

if TYPE_CHECKING:
    from ._nested import Nesting

_TICK = 0.02
# Answers wait for each other at most this long.
_BATCH = 0.002
_RETURNED = OUTCOME.pack(RETURNED, 0)

current: Optional[Worker] = None


class Worker:
    def __init__(self) -> None:
        self.link = Link()
        self.runner = _running.Runner(self.link)
        self.token, self.peers, self.counts_calls, self.initializer = "", 1, False, b""
        self.nesting: Optional[Nesting] = None
        self._greeting = os.urandom(16)
        self._has_ended = threading.Event()
        self._mapped = Mapped(self.link.ask, self.link.tell)
        self._logs = WorkerLogging(self.link.tell)
        self._settings = WorkerSettings()
        ImportHooks({"logging": self._logs.on_import, "multiprocessing.resource_tracker": _leave_shared_memory})
        self._calls: SimpleQueue[Optional[Tuple[int, bytes, Any]]] = SimpleQueue()
        self._is_actor = False
        self._skipped: Set[int] = set()
        # That of the last call that has arrived, and of the last that has started.
        self._latest_context: Optional[Context] = None
        self._context: Optional[Context] = None
        # When the main thread started its present call; None while it waits for one.
        self._busy_since: Optional[float] = None
        _unpack.map_blob, _unpack.ask = self._mapped.map, self.link.ask

    def run(self) -> None:
        start_thread("dc frames", self._read)
        ticker = start_thread("dc clock", self._tick)
        guarded(self._work)
        # A thread that writes while Python exits could leave a lock held.
        self._has_ended.set()
        ticker.join()
        guarded(self.link.close)

    def _work(self) -> None:
        facts = self.link.ask("hello", self._greeting)
        self.token, _unpack.node, self.peers, self.counts_calls, sys.argv[:], package, context, self.initializer = facts
        sys.modules["__main__"].__package__ = package
        context.apply(None)
        self._settings.follow(context.settings, is_ready=False)
        self._logs.follow(context, is_ready=False)
        self._context = context
        answer = self.runner.run(None, self.initializer, _initialize) if self.initializer else bytes([VALUE])
        self.link.flush()
        if answer[0] != VALUE:
            self.link.tell("broken", answer[OUTCOME.size :])
            self._calls.get()
            return
        _unpack.initialized.update(_unpack.defined)
        self._settings.follow(context.settings, is_ready=True)
        self._logs.follow(context, is_ready=True)
        self.link.tell("ready")
        first = self._calls.get()
        (self._serve_actor if self._is_actor else self._serve_tasks)(first)

    def _enter(self, context: Context) -> Optional[bytes]:
        """An answer if that fails."""
        try:
            context.apply(self._context)
        except OSError as error:
            return OUTCOME.pack(ERROR, 0) + _running.pack_error(error)
        self._context = context
        self._settings.follow(context.settings, is_ready=True)
        self._logs.follow(context, is_ready=True)
        return None

    def _serve_tasks(self, item: Optional[Tuple[int, bytes, Any]]) -> None:
        calls, link, run, clock = self._calls, self.link, self.runner.run, time.perf_counter
        flushed = clock()
        while item is not None:
            now = self._busy_since = clock()
            if now > flushed + _BATCH:
                link.flush()
                flushed = now
            number, call, context = item
            link.answers.append((number, context is not self._context and self._enter(context) or run(number, call)))
            try:
                item = calls.get_nowait()
            except Empty:
                self._busy_since = None
                link.flush()
                item = calls.get()
                flushed = clock()

    def _serve_actor(self, item: Optional[Tuple[int, bytes, Any]]) -> None:
        from ._acting import ActorObject

        actor = ActorObject(self.link, self.runner)
        while item is not None:
            number, call, context = item
            refusal = _RETURNED if number in self._skipped else context is not self._context and self._enter(context)
            self.link.tell("acted", number, refusal, None) if refusal else actor.run(number, call)
            try:
                item = self._calls.get(timeout=actor.idle_seconds())
            except Empty:
                actor.save()
                item = self._calls.get()

    def _tick(self) -> None:
        """Nothing waits behind a long call: earlier answers are sent, and later calls are returned."""
        while not self._has_ended.wait(_TICK):
            now, since = time.perf_counter(), self._busy_since
            for number, kept in _running.cut_chunks(now):
                self.link.tell("cut", number, kept)
            while since is not None and since == self._busy_since and now > since + _TICK:
                try:
                    item = self._calls.get_nowait()
                except Empty:
                    break
                if item is None:
                    self._calls.put(None)
                    break
                self.link.answers.append((item[0], _RETURNED))
            self._mapped.report_released()
            self.link.flush(whole_lines=True)

    def _read(self) -> None:
        reader = Reader(self._greeting)
        notes: Dict[str, Callable[..., None]] = {
            "reply": self.link.on_reply,
            "run": self._on_run,
            "act": self._on_act,
            "skip": self._skipped.add,
            "drop": self._on_drop,
            "free": self._mapped.free,
            "finished": self._on_finished,
            "exit": lambda: self._calls.put(None),
        }
        for data in iter(lambda: os.read(self.link.input, 1 << 16), b""):
            for kind, _, body in reader.frames(data):
                note = reader.note(0, body) if kind == NOTE else None
                if note is not None:
                    notes[note[0]](*note[1:])
        self.link.on_end()
        self._calls.put(None)

    def _on_run(self, context: Optional[Context], numbers: List[int], calls: List[bytes]) -> None:
        context = self._latest_context = context or self._latest_context
        for number, call in zip(numbers, calls):
            self._calls.put((number, call, context))

    def _on_act(self, *note: Any) -> None:
        self._is_actor = True
        self._on_run(*note)

    def _on_drop(self, key: int) -> None:
        self._mapped.drop(key)
        # Cached functions may have the blob mapped.
        _unpack.functions.clear()

    def _on_finished(self, number: int, answer: bytes) -> None:
        assert self.nesting is not None
        self.nesting.on_finished(number, answer)


def _leave_shared_memory(tracker: Any) -> None:
    """A worker's own tracker would remove the caller's segments when the worker ends."""

    def skipping(track: Callable[[str, str], None]) -> Callable[[str, str], None]:
        return lambda name, kind: None if kind == "shared_memory" else track(name, kind)

    tracker.register, tracker.unregister = skipping(tracker.register), skipping(tracker.unregister)


def _initialize(function: Any, args: Any, kwargs: Any) -> None:
    from ._reads import initializing

    with initializing():
        function(*args, **kwargs)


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
    for name in ("gc", "main", "sys"):
        delattr(sys.modules["__main__"], name)
    gc.freeze()
    gc.enable()
    current = Worker()
    current.run()
    # Python's last collections take a tenth of the time of importing numpy, and the caller waits for them.
    gc.freeze()
