"""Calls that tasks submit, on the caller's side. See _nested.py.

A scope is one attempt of a task that has submitted calls. If its worker dies before the task has ended, the task runs again
and submits its calls again, so those of the scope are given up. Otherwise they run on.
"""

from __future__ import annotations

import pickle
from concurrent.futures import CancelledError
from typing import IO, Any, Callable, Dict, Iterator, List, Optional, Tuple

from ._blobs import Blobs
from ._calls import Call
from ._frames import ERROR, OUTCOME, VALUE
from ._pack import Blob
from ._running import pack_result
from ._workers import Worker, Workers


class CallScope:
    def __init__(self, worker: Worker, call: Call) -> None:
        self.worker, self.call = worker, call
        self.is_given_up = False
        # How many of its calls are unfinished.
        self.children = 0
        self.blobs: List[Blob] = []


class _NestedCall(Call):
    """A call whose future is in a worker."""

    def __init__(self, owner: CallScope, on_end: Callable[[bytes], None]) -> None:
        super().__init__("", owner.call.context)
        self._owner, self._on_end, self._has_ended = owner, on_end, False
        self.parent, self.depth = owner.call, owner.call.depth + 1
        self._count(1)

    def ancestors(self) -> Iterator[Call]:
        call = self.parent
        while call is not None:
            yield call
            call = call.parent

    def _count(self, change: int) -> None:
        self._owner.children += change
        for call in self.ancestors():
            call.descendants += change

    def is_abandoned(self) -> bool:
        return self._has_ended or self.is_given_up()

    def is_given_up(self) -> bool:
        return any(isinstance(call, _NestedCall) and call._owner.is_given_up for call in (self, *self.ancestors()))

    def begin(self) -> bool:
        if self.is_abandoned():
            self.fail(CancelledError())
        return not self._has_ended

    def cancel(self) -> bool:
        return False

    def abort(self) -> None:
        self.future.cancel()
        self.fail(CancelledError())

    def finish(self, answer: bytes, large: Optional[IO[bytes]] = None) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._count(-1)
            self._on_end(answer if large is None else OUTCOME.pack(VALUE, 0) + large.read())

    def fail(self, error: BaseException) -> None:
        self.finish(OUTCOME.pack(ERROR, 0) + pickle.dumps((pack_result(error), str(error), "", "")))


class Scopes:
    def __init__(self, workers: Workers, blobs: Blobs, start: Callable[[Call], None]) -> None:
        self._workers, self._blobs, self._start = workers, blobs, start
        # Both by the worker and its own number for them.
        self._scopes: Dict[Tuple[int, int], CallScope] = {}
        self._calls: Dict[Tuple[int, int], _NestedCall] = {}

    def is_busy(self) -> bool:
        return bool(self._scopes)

    def on_open(self, number: int, scope: int, running: int) -> None:
        worker = self._workers.by_number[number]
        # A thread of a task may be late.
        call = worker.calls.get(running) or Call("", worker.context)
        call.scope = self._scopes[number, scope] = CallScope(worker, call)
        worker.open_scopes += 1
        worker.is_overdue = bool(worker.calls)

    def on_store(self, worker: int, request: int, scope: int, data: bytes) -> None:
        blob = self._blobs.store(memoryview(data))
        self._scopes[worker, scope].blobs.append(blob)
        self._workers.outbox.tell(worker, "reply", request, blob.key)

    def on_submit(self, worker: int, scope: int, number: int, fields: Dict[str, Any], keys: List[int]) -> None:
        def on_end(answer: bytes) -> None:
            del self._calls[worker, number]
            self._workers.outbox.tell(worker, "finished", number, answer)

        call = self._calls[worker, number] = _NestedCall(self._scopes[worker, scope], on_end)
        vars(call).update(fields, blobs=self._blobs.find(keys))
        if call.actor is not None and not call.is_given_up():
            for ancestor in call.ancestors():
                ancestor.has_called_actor = True
        self._start(call)

    def on_cancel(self, worker: int, number: int) -> None:
        if (worker, number) in self._calls:
            self._calls[worker, number].abort()
            self._workers.look_for_abandoned_calls()

    def on_close(self, worker: int, number: int) -> None:
        scope = self._scopes.pop((worker, number))
        scope.worker.open_scopes -= 1
        if scope.call.scope is scope:
            scope.call.scope = None

    def on_gone(self, worker: Worker) -> None:
        unfinished = set(worker.calls.values())
        for key in [key for key in self._scopes if key[0] == worker.number]:
            scope = self._scopes[key]
            scope.is_given_up = scope.call in unfinished
            self.on_close(*key)
            self._workers.look_for_abandoned_calls()
