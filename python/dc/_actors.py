"""Actors, on the caller's side: where each lives, and what restores it. See _acting.py.

An actor's log is the call that makes it, which is its constructor or its last checkpoint, and the calls that it has
answered since. After the death of its worker the next call replays the log on another.
"""

from __future__ import annotations

import pickle
from collections import Counter, deque
from typing import Any, Callable, Collection, Deque, Dict, List, Optional, Sequence, Tuple

from ._calls import CREATE, METHOD, STOP, Call, WorkerDied
from ._frames import OUTCOME, VALUE
from ._pack import Blob

DEATHS = 3
# Calls that are sent ahead, and so cannot be cancelled.
_AHEAD = 256
# The longest log, in calls and in bytes. Only an actor that cannot be pickled gets there.
_LOG_CALLS, _LOG_BYTES = 100_000, 1 << 30

_Entry = Tuple[str, bytes, Tuple[Blob, ...]]


class _Actor:
    def __init__(self, name: str) -> None:
        self.name = name
        self.worker: Optional[int] = None
        self.queue: Deque[Call] = deque()
        self.sent: Deque[Call] = deque()
        # None if it became too long.
        self.log: Optional[List[_Entry]] = []
        self.log_bytes = 0
        self.failure: Optional[BaseException] = None


class Actors:
    def __init__(
        self, tell: Callable[..., None], workers: Collection[int], blobs: Callable[[Sequence[int]], Tuple[Blob, ...]]
    ) -> None:
        self._tell, self._workers, self._blobs = tell, workers, blobs
        self._actors: Dict[str, _Actor] = {}
        # How often an actor's call was running at a death.
        self.deaths = 0

    def is_busy(self) -> bool:
        return any(actor.queue or actor.sent for actor in self._actors.values())

    def add(self, call: Call) -> None:
        assert call.actor is not None
        name, role = call.actor
        if role == CREATE:
            self._actors[name] = _Actor(name)
        if name in self._actors:
            self._actors[name].queue.append(call)
            self._send(self._actors[name])
        else:
            call.fail(RuntimeError("the actor has been stopped"))

    def resume(self, call: Call, error: Optional[BaseException]) -> None:
        """For a call that was added without its data."""
        actor = self._actors.get(call.actor[0] if call.actor else "")
        if actor is None or call not in actor.queue:
            return
        if error is not None:
            actor.queue.remove(call)
            self._fail(actor, call, error)
        self._send(actor)

    def _fail(self, actor: _Actor, call: Call, error: BaseException) -> None:
        if call.actor == (actor.name, CREATE):
            actor.failure = error
        call.fail(error)

    def _send(self, actor: _Actor) -> None:
        while actor.queue and actor.queue[0].data and len(actor.sent) < _AHEAD:
            call = actor.queue[0]
            assert call.actor is not None
            if call.actor[1] == STOP:
                if not actor.sent:
                    self._stop(actor)
                return
            if actor.failure is None and actor.worker is None and not self._place(actor, call):
                return
            actor.queue.popleft()
            if actor.failure is not None:
                call.fail(actor.failure)
            elif call.begin():
                actor.sent.append(call)
                self._tell(actor.worker, "act", actor.name, call.actor[1], call.data, False, call.deaths > 0)

    def _place(self, actor: _Actor, first: Call) -> bool:
        living = Counter(other.worker for other in self._actors.values())
        actor.worker = min(self._workers, key=living.__getitem__, default=None)
        for role, data, _ in actor.log or () if actor.worker is not None else ():
            self._tell(actor.worker, "act", actor.name, role, data, True, first.deaths > 0)
        return actor.worker is not None

    def _stop(self, actor: _Actor) -> None:
        del self._actors[actor.name]
        if actor.worker is not None:
            self._tell(actor.worker, "act", actor.name, STOP, b"", True, False)
        stop = actor.queue.popleft()
        if stop.begin():
            stop.finish(OUTCOME.pack(VALUE, 0) + pickle.dumps(None))
        while actor.queue:
            self.add(actor.queue.popleft())

    def on_acted(self, worker: int, name: str, answer: bytes, checkpoint: Any) -> None:
        """A checkpoint is a call that makes the actor, and the keys of its blobs."""
        actor = self._actors[name]
        call = actor.sent.popleft()
        if checkpoint is not None:
            actor.log, actor.log_bytes = [(CREATE, checkpoint[0], self._blobs(checkpoint[1]))], 0
        elif actor.log is not None:
            actor.log.append((METHOD if actor.log else CREATE, call.data, call.blobs))
            actor.log_bytes += len(call.data) + sum(len(blob.data) for blob in call.blobs)
            if len(actor.log) > _LOG_CALLS or (actor.log_bytes > _LOG_BYTES and len(actor.log) > 2):
                actor.log = None
        call.finish(answer)
        self._send(actor)

    def on_joined(self) -> None:
        for actor in list(self._actors.values()):
            self._send(actor)

    def on_gone(self, worker: int, why: str) -> None:
        for actor in [actor for actor in self._actors.values() if actor.worker == worker]:
            actor.worker = None
            if actor.log is None:
                actor.failure = WorkerDied(f"the actor has no checkpoint, and its worker died: {why}")
            if actor.sent:
                self.deaths += 1
                actor.sent[0].deaths += 1
                if actor.sent[0].deaths >= DEATHS:
                    self._fail(actor, actor.sent.popleft(), WorkerDied(f"the actor's worker died {DEATHS} times: {why}"))
            actor.queue.extendleft(reversed(actor.sent))
            actor.sent.clear()
            self._send(actor)

    def cancel(self) -> None:
        for actor in list(self._actors.values()):
            creation = actor.name, CREATE
            actor.queue = deque(call for call in actor.queue if call.actor == creation or not call.cancel())
            self._send(actor)

    def abandon(self) -> List[Call]:
        calls = [call for actor in self._actors.values() for call in (*actor.sent, *actor.queue)]
        self._actors.clear()
        return calls
