"""Calls that tasks submit, on the caller's side. See _nested.py.

A scope is a running task that has submitted calls. Each such call is offered twice: to any worker, by a ticket that dcrun
dispatches like an item, and to the workers of the scopes above it, which steal it while their tasks wait. The first to ask runs
it. A waiting task can therefore always run what it waits for, and tasks never pile up on a worker beyond the depth of
their nesting.
"""

from __future__ import annotations

import itertools
import math
import pickle
from collections import deque
from typing import Callable, Deque, Dict, Iterator, Optional, Tuple

from ._calls import Call
from ._frames import CALL, ERROR, OUTCOME
from ._pack import Blob
from ._running import pack_result

_Tell = Callable[..., None]


class _Scope:
    def __init__(self, worker: int, parent: Optional[_Scope]) -> None:
        self.worker = worker
        self.parent = parent
        self.is_open = True
        self.offered: Deque[Child] = deque()
        # The request of its worker for a call to steal.
        self.request: Optional[int] = None
        self.blobs: Dict[int, Blob] = {}

    def upwards(self) -> Iterator[_Scope]:
        scope: Optional[_Scope] = self
        while scope is not None:
            yield scope
            scope = scope.parent


class Child(Call):
    """A call whose future is in a worker."""

    __slots__ = ("scope", "number", "tell", "key", "thief", "is_taken")

    def __init__(self, scope: _Scope, number: int, key: int, tell: _Tell) -> None:
        super().__init__("")
        self.scope, self.number, self.key, self.tell = scope, number, key, tell
        self.thief: Optional[int] = None
        self.is_taken = False

    def begin(self) -> bool:
        return self.scope.is_open

    def cancel(self) -> bool:
        return False

    def finish(self, answer: bytes) -> None:
        self.tell(self.scope.worker, "finished", self.number, answer)

    def fail(self, error: BaseException) -> None:
        self.finish(OUTCOME.pack(ERROR, 0) + pickle.dumps((pack_result(error), str(error), "")))


class _Ticket(Call):
    __slots__ = ("child", "scopes")

    def __init__(self, child: Child, scopes: Scopes) -> None:
        super().__init__(child.name, math.inf)
        self.child, self.scopes = child, scopes
        self.data = CALL.pack(0) + CALL.pack(child.key)

    def begin(self) -> bool:
        return self.scopes.is_claimable(self.child)

    def cancel(self) -> bool:
        return False

    def finish(self, answer: bytes) -> None:
        pass

    def fail(self, error: BaseException) -> None:
        if self.begin():
            self.scopes.forget(self.child).fail(error)


class Scopes:
    def __init__(self, tell: _Tell, start: Callable[[Call], None]) -> None:
        self._tell, self._start = tell, start
        self._scopes: Dict[Tuple[int, int], _Scope] = {}
        self._children: Dict[int, Child] = {}
        self._keys = itertools.count()

    def on_open(self, worker: int, number: int, running: Optional[int]) -> None:
        """`running` is the key of the task itself, if it is a nested call."""
        child = None if running is None else self._children.get(running)
        self._scopes[worker, number] = _Scope(worker, None if child is None else child.scope)

    def keep(self, worker: int, scope: int, blob: Blob) -> None:
        self._scopes[worker, scope].blobs[blob.key] = blob

    def submit(self, worker: int, scope: int, number: int, call: Call) -> None:
        child = Child(self._scopes[worker, scope], number, next(self._keys), self._tell)
        child.data, child.blobs, child.name, child.actor = call.data, call.blobs, call.name, call.actor
        if child.actor is None:
            self._children[child.key] = child
            self._offer(child)
        else:
            self._start(child)

    def _offer(self, child: Child) -> None:
        child.is_taken, child.thief = False, None
        for scope in child.scope.upwards():
            scope.offered.append(child)
            self._serve(scope)
            if child.is_taken:
                return
        self._start(_Ticket(child, self))

    def _serve(self, scope: _Scope) -> None:
        while scope.offered and (scope.offered[0].is_taken or not scope.offered[0].scope.is_open):
            scope.offered.popleft()
        if scope.offered and scope.request is not None:
            child = scope.offered.popleft()
            child.is_taken, child.thief = True, scope.worker
            self._tell(scope.worker, "reply", scope.request, (child.key, child.data))
            scope.request = None

    def is_claimable(self, child: Child) -> bool:
        """Also if it was claimed before: dcrun dispatches a ticket again only after a death."""
        return child.key in self._children and child.thief is None

    def forget(self, child: Child) -> Child:
        del self._children[child.key]
        child.is_taken = True
        return child

    def on_claim(self, worker: int, request: int, key: int) -> None:
        child = self._children.get(key)
        if child is None or not self.is_claimable(child):
            self._tell(worker, "reply", request, None)
        else:
            child.is_taken = True
            self._tell(worker, "reply", request, child.data)

    def on_steal(self, worker: int, request: int, number: int) -> None:
        """Replies with a call when there is one, or with None when the scope is closed."""
        scope = self._scopes.get((worker, number))
        if scope is None:
            self._tell(worker, "reply", request, None)
        else:
            scope.request = request
            self._serve(scope)

    def on_finished(self, worker: int, key: int, answer: bytes) -> None:
        if key in self._children:
            self.forget(self._children[key]).finish(answer)

    def on_close(self, worker: int, number: int) -> None:
        scope = self._scopes.pop((worker, number))
        scope.is_open = False
        scope.offered.clear()
        if scope.request is not None:
            self._tell(worker, "reply", scope.request, None)
            scope.request = None

    def on_gone(self, worker: int) -> None:
        """The worker's tasks run again, and submit their calls again. Calls that it stole from living tasks are offered again."""
        for key in [key for key in self._scopes if key[0] == worker]:
            self.on_close(*key)
        for child in list(self._children.values()):
            if not child.scope.is_open:
                self.forget(child)
            elif child.thief == worker:
                self._offer(child)
