"""Actors, on the caller's side: where each lives, and what restores it. See _acting.py.

An actor's log is the call that makes it, which is its constructor or its last checkpoint, and the calls that it has
answered since. After the death of its process the next call replays the log in another, unless that would repeat a call of
an actor.
"""

from __future__ import annotations

import pickle
from collections import Counter, deque
from typing import Any, Callable, Deque, Dict, List, Optional, Sequence, Tuple

from ._calls import CREATE, STOP, Call, WorkerDied, unpack_error
from ._frames import MISSING, OUTCOME, RETURNED, VALUE
from ._large import LargeResults
from ._pack import Blob
from ._workers import Rank, Worker, Workers

# Calls that are sent ahead, so that `Future.cancel` cannot end them.
_AHEAD = 256
# The longest log, in calls and in bytes. Only an actor that cannot be pickled gets there.
_LOG_CALLS, _LOG_BYTES = 100_000, 1 << 30


class _Replay(Call):
    """An entry of a log. It does not keep the result alive."""

    def __init__(self, call: Call) -> None:
        super().__init__(call.name, call.context)
        self.data, self.blobs = call.data, call.blobs
        # The call may have left nested calls running.
        self.original = call if call.descendants or call.has_called_actor else None

    def would_repeat_effects(self) -> bool:
        calls = (self, self.original or self)
        return any(call.has_called_actor or call.descendants > 0 for call in calls)


class _Actor:
    def __init__(self, name: str) -> None:
        self.name = name
        self.rank: Optional[Rank] = None
        self.worker: Optional[Worker] = None
        self.is_restored = False
        self.queue: Deque[Call] = deque()
        # None if it became too long.
        self.log: Optional[List[_Replay]] = []
        self.log_bytes = 0
        self.failure: Optional[BaseException] = None


class Actors:
    def __init__(self, workers: Workers, large: LargeResults, blobs: Callable[[Sequence[int]], Tuple[Blob, ...]]) -> None:
        self._workers, self._large, self._blobs = workers, large, blobs
        self._actors: Dict[str, _Actor] = {}
        # Actors that have calls, and no process that is ready.
        self._unplaced: Dict[str, _Actor] = {}

    def count(self) -> int:
        return len(self._actors)

    def is_busy(self) -> bool:
        return any(actor.queue for actor in self._actors.values())

    def calls(self) -> List[Call]:
        return [call for it in self._actors.values() for call in (*(it.worker.calls.values() if it.worker else ()), *it.queue)]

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
            actor.failure = error if call.is_creation() else actor.failure
            call.fail(error)
        self._send(actor)

    def _send(self, actor: _Actor) -> None:
        worker = actor.worker
        while actor.queue and actor.queue[0].data and (worker is None or len(worker.calls) < _AHEAD):
            call = actor.queue[0]
            if call.actor == (actor.name, STOP):
                if worker is None or not worker.calls:
                    self._stop(actor)
                return
            if actor.failure is not None:
                actor.queue.popleft().fail(actor.failure)
            elif worker is None or not worker.is_ready or worker.is_ending:
                self._unplaced[actor.name] = actor
                return
            elif actor.queue.popleft().begin():
                for replay in (actor.log or ()) if not actor.is_restored else ():
                    self._workers.send(worker, "act", [replay])
                actor.is_restored = True
                self._workers.send(worker, "act", [call])
            elif call.is_creation():
                actor.failure = WorkerDied("the task that has made the actor has died, and makes it again")

    def place(self) -> None:
        """Finds processes for the actors that wait for one."""
        waiting: Counter[Rank] = Counter()
        for actor in list(self._unplaced.values()):
            if actor.worker is None and actor.queue and actor.failure is None:
                if actor.rank is None or not actor.rank.workers or actor.rank.is_leaving:
                    actor.rank = self._choose_rank()
                if actor.rank is not None:
                    self._claim_process(actor, actor.rank, waiting)
            del self._unplaced[actor.name]
            self._send(actor)

    def _choose_rank(self) -> Optional[Rank]:
        """One with the fewest actors, on the node with the fewest. None while ranks are starting."""
        if not self._workers.is_settled():
            return None
        ranks = list(self._workers.usable_ranks())
        on_rank = Counter(other.rank for other in self._actors.values())
        on_node = Counter(getattr(rank, "node", None) for rank in on_rank.elements())
        ranks.sort(key=lambda rank: (on_rank[rank], on_node[rank.node]))
        return ranks[0] if ranks else None

    def _claim_process(self, actor: _Actor, rank: Rank, waiting: Counter[Rank]) -> None:
        fresh = (it for it in rank.workers if it.is_extra and not (it.actor or it.is_ready or it.is_ending))
        actor.worker, actor.is_restored = next(fresh, None), False
        if actor.worker is not None:
            actor.worker.actor = actor.name
            return
        waiting[rank] += 1
        if waiting[rank] > rank.requested:
            self._workers.start_extra(rank)

    def _stop(self, actor: _Actor) -> None:
        del self._actors[actor.name]
        self._unplaced.pop(actor.name, None)
        if actor.worker is not None:
            (self._workers.end if actor.worker.is_ready else self._workers.kill)(actor.worker)
        stop = actor.queue.popleft()
        if stop.begin():
            stop.finish(OUTCOME.pack(VALUE, 0) + pickle.dumps(None))
        while actor.queue:
            self.add(actor.queue.popleft())

    def on_acted(self, number: int, key: int, answer: bytes, checkpoint: Any) -> None:
        worker = self._workers.by_number[number]
        actor, call, large = self._actors[str(worker.actor)], worker.calls[key], self._large.take(number, answer)
        is_first = call.is_creation() or call in (actor.log or [])[:1]
        if answer[0] == MISSING and is_first and self._workers.avoid(worker.rank.node, unpack_error(answer[OUTCOME.size :])):
            self._workers.kill(worker)
        if worker.is_killed and is_first or key != next(iter(worker.calls)):
            # The object was not made. This call and those behind it go to the next process.
            return
        del worker.calls[key]
        if not isinstance(call, _Replay) and answer[0] != RETURNED:
            self._log(actor, call)
            self.on_checkpoint(number, checkpoint)
            call.finish(answer, large)
        self._send(actor)

    def _log(self, actor: _Actor, call: Call) -> None:
        if actor.log is not None:
            actor.log.append(_Replay(call))
            actor.log_bytes += len(call.data) + sum(len(blob.data) for blob in call.blobs)
            if len(actor.log) > _LOG_CALLS or (actor.log_bytes > _LOG_BYTES and len(actor.log) > 2):
                actor.log = None

    def on_checkpoint(self, number: int, checkpoint: Any) -> None:
        """A checkpoint is a call that makes the actor as it is after the answers so far, and the keys of its blobs."""
        worker = self._workers.by_number[number]
        actor = self._actors.get(str(worker.actor))
        if actor is not None and checkpoint is not None and not any(isinstance(it, _Replay) for it in worker.calls.values()):
            call = Call("a checkpoint", worker.context)
            call.data, call.blobs = checkpoint[0], self._blobs(checkpoint[1])
            actor.log, actor.log_bytes = [_Replay(call)], 0

    def on_gone(self, worker: Worker, why: str) -> None:
        actor = self._actors.get(str(worker.actor))
        if actor is None:
            return
        actor.worker = actor.rank = None
        if actor.log is None or any(entry.would_repeat_effects() for entry in actor.log):
            reason = "has no checkpoint" if actor.log is None else "would repeat calls of actors if it were restored"
            actor.failure = WorkerDied(f"the actor is lost, since its process died and it {reason}: {why}")
        calls = deque(call for call in worker.calls.values() if not isinstance(call, _Replay))
        if calls:
            # Only the first can have started. A death in a replay counts against it too.
            first = calls[0]
            if first.has_called_actor:
                first.fail(WorkerDied(f"{first.name} is not run again, since it had called an actor when its process died: {why}"))
            if not self._workers.may_run_again(first, worker, why):
                calls.popleft()
                if first.is_creation():
                    actor.failure = WorkerDied(f"the actor's process died in its constructor: {why}")
        actor.queue.extendleft(reversed(calls))
        self._send(actor)

    def cancel(self) -> None:
        for actor in list(self._actors.values()):
            actor.queue = deque(call for call in actor.queue if call.is_creation() or not call.cancel())
            self._send(actor)
