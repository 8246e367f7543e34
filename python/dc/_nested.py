"""Calls that tasks submit, on a worker's side. See _scopes.py."""

from __future__ import annotations

import itertools
import os
import threading
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, Callable, Dict, List, Optional, Sequence, Tuple

from . import _future, _pack, _running, _unpack, _worker
from ._calls import Backend, Call
from ._frames import PIECE, split_call
from ._pack import Blob, Packed

# A task that does not say that it waits, as in concurrent.futures.wait, gives other workers this long to take its calls.
_PATIENCE = 0.02

_lock = threading.Lock()


def scope(token: str) -> Optional[Scope]:
    """The scope of the running task, if this process is a worker of that executor."""
    worker = _worker.current
    if worker is None or worker.token != token:
        return None
    found: Optional[Scope] = getattr(_running.local, "scope", None)
    if found is not None:
        return found
    # Threads that a task starts count as the task of the main thread.
    runner: _running.Runner = getattr(_running.local, "runner", worker.runner)
    with _lock:
        if not runner.call:
            raise RuntimeError("cannot schedule new futures after the task has ended")
        worker.nesting = worker.nesting or Nesting()
        runner.scope = runner.scope or Scope(worker, worker.nesting, runner)
        return runner.scope


class Nesting:
    """The thread that completes the futures of all scopes of a worker."""

    def __init__(self) -> None:
        self.numbers = itertools.count()
        self.sent: Dict[int, Tuple[Scope, Call]] = {}
        self.work: SimpleQueue[Tuple[Scope, Callable[[], None]]] = SimpleQueue()
        _worker.start_thread("dc futures", self._serve)

    def _serve(self) -> None:
        while True:
            scope, work = self.work.get()
            _running.local.scope = scope
            work()
            scope.hold(-1)

    def on_finished(self, number: int, answer: bytes) -> None:
        scope, call = self.sent.pop(number)
        self.work.put((scope, lambda: call.finish(answer)))


class Scope(Backend):
    def __init__(self, worker: _worker.Worker, nesting: Nesting, runner: _running.Runner) -> None:
        self.token = worker.token
        self.workers = int(os.environ.get("DC_NTASKS", 1))
        self.growing = set()
        self._link, self._nesting = worker.link, nesting
        self._number = next(nesting.numbers)
        self._definitions = dict(runner.definitions)
        for part in split_call(runner.call):
            self._definitions.update(_unpack.definitions_of(part))
        self._changed = threading.Condition()
        self._open = 0
        self._is_closed = False
        self._is_waiting = threading.Event()
        self._thief: Optional[threading.Thread] = None
        self._link.tell("open", self._number, runner.key)

    def _store(self, data: memoryview) -> Blob:
        return Blob(self._link.ask("store", self._number, data.tobytes()))

    def pack(self, value: Any, futures: Optional[List[Future[Any]]] = None, limit: int = PIECE) -> Packed:
        return _pack.pack(value, self._store, self._definitions, futures, limit)

    def pack_function(self, function: Any) -> Packed:
        return self.pack(function)

    def hold(self, change: int) -> None:
        with self._changed:
            self._open += change
            if self._open == 0:
                self._changed.notify()

    def soon(self, work: Any, new: bool = False) -> None:
        with self._changed:
            if self._is_closed:
                if new:
                    raise RuntimeError("cannot schedule new futures after the task has ended")
                return
            self._open += 1
        if not isinstance(work, Call):
            self._nesting.work.put((self, work))
        elif work.begin():
            self._send(work)
        else:
            self.hold(-1)

    def _send(self, call: Call) -> None:
        number = next(self._nesting.numbers)
        self._nesting.sent[number] = self, call
        self._link.tell("submit", self._number, number, call.name, call.actor, call.data, [b.key for b in call.blobs])
        with self._changed:
            if call.actor is None and self._thief is None:
                self._thief = _worker.start_thread("dc task", self._steal)

    def submit(self, call: Call, function: Packed, args: Sequence[Any], kwargs: Dict[str, Any], new: bool = True) -> None:
        call.future = _Awaited(self._is_waiting)
        super().submit(call, function, args, kwargs, new)
        if call.actor is not None and not call.data:
            # Later calls of the actor must not overtake one that waits for its arguments.
            call.future.exception()

    def reserve(self, call: Call) -> None:
        pass

    def resume(self, call: Call, error: Optional[BaseException]) -> None:
        if error is None:
            self.soon(call)
        else:
            call.fail(error)

    def _steal(self) -> None:
        """Runs calls below this task. In a thread, so that the task may wait in any way, and with a timeout."""
        runner = _running.Runner()
        self._is_waiting.wait(_PATIENCE)
        while stolen := self._link.ask("steal", self._number):
            key, call = stolen
            self._link.tell("finished", key, runner.run(call, key))

    def close(self) -> None:
        """A task ends after all calls that it has submitted."""
        self._is_waiting.set()
        with self._changed:
            self._changed.wait_for(lambda: self._open == 0)
            self._is_closed = True
        self._link.tell("close", self._number)
        if self._thief is not None:
            self._thief.join()


class _Awaited(_future.Future):
    def __init__(self, is_waiting: threading.Event) -> None:
        super().__init__()
        self._is_waiting = is_waiting

    def result(self, timeout: Optional[float] = None) -> Any:
        self._is_waiting.set()
        return super().result(timeout)
