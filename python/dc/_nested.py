"""Calls that tasks submit, on a worker's side. See _scopes.py."""

from __future__ import annotations

import itertools
import os
import sys
import threading
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, Callable, Dict, List, Optional, Sequence, Tuple

from . import _future, _pack, _running, _unpack, _worker
from ._calls import Backend, Call
from ._frames import PIECE, split_call
from ._pack import Blob, Packed

_lock = threading.Lock()
_local = threading.local()


def scope(token: str) -> Optional[Scope]:
    """The scope of the running task, if this process is a worker of that executor."""
    worker = _worker.current
    if worker is None or worker.token != token:
        return None
    found: Optional[Scope] = getattr(_local, "scope", None)
    if found is not None:
        return found
    # Threads that a task starts count as that task.
    runner = worker.runner
    with _lock:
        if not runner.call:
            raise RuntimeError("cannot schedule new futures after the task has ended")
        if runner.number is None:
            raise RuntimeError("the initializer cannot use the executor")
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
            _local.scope = scope
            work()
            scope.hold(-1)

    def on_finished(self, number: int, answer: bytes) -> None:
        scope, call = self.sent.pop(number)
        self.work.put((scope, lambda: call.finish(answer)))


class Scope(Backend):
    """The executor in one task. It stays open until the task and the calls that it has submitted have ended."""

    def __init__(self, worker: _worker.Worker, nesting: Nesting, runner: _running.Runner) -> None:
        self.token, self.workers, self.counts_calls = worker.token, worker.peers, worker.counts_calls
        self.growing = set()
        self.environment = os.environ
        self.arguments = sys.argv
        self._link, self._nesting, self._initializer = worker.link, nesting, worker.initializer
        self._number = next(nesting.numbers)
        self._definitions = dict(runner.definitions)
        for part in split_call(runner.call):
            self._definitions.update(_unpack.definitions_of(part))
        self._lock = threading.RLock()
        # The task, its unfinished calls, and work for the thread of the futures.
        self._open = 1
        self._link.tell("open", self._number, runner.number)

    def initializer(self) -> Any:
        return [_unpack.without_definitions(part) for part in (split_call(self._initializer) if self._initializer else ())]

    def sent_globals(self) -> List[str]:
        return list(self._definitions)

    def _store(self, data: memoryview) -> Blob:
        return Blob(self._link.ask("store", self._number, data.tobytes()))

    def pack(self, value: Any, futures: Optional[List[Future[Any]]] = None, limit: int = PIECE) -> Packed:
        return _pack.pack(value, self._store, self._definitions, futures, limit)

    def pack_function(self, function: Any) -> Packed:
        return self.pack(function)

    def hold(self, change: int) -> None:
        with self._lock:
            self._open += change
            if self._open == 0:
                self._link.tell("close", self._number)

    def soon(self, work: Any, new: bool = False) -> None:
        with self._lock:
            if self._open == 0:
                if new:
                    raise RuntimeError("cannot schedule new futures after the task has ended")
                return
            self._open += 1
        if not isinstance(work, Call):
            self._nesting.work.put((self, work))
        elif work.begin():
            number = next(self._nesting.numbers)
            self._nesting.sent[number] = self, work
            fields = {name: getattr(work, name) for name in ("name", "actor", "data", "time_limit", "deaths", "deaths_max")}
            self._link.tell("submit", self._number, number, fields, [blob.key for blob in work.blobs])
        else:
            self.hold(-1)

    def abort(self, future: _future.Future) -> bool:
        for number, (_, call) in list(self._nesting.sent.items()):
            if call.future is future:
                self._link.tell("cancel", number)
        return future.abort()

    def submit(self, call: Call, function: Packed, args: Sequence[Any], kwargs: Dict[str, Any], new: bool = True) -> None:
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
