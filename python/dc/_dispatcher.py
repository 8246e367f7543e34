"""Decides which worker gets which call, and when. No I/O; docs/design/executor-states.md has the rules.

Calls stay here as long as possible, since here they can be cancelled and ordered by cost. A rank computes one call at a
time. While that waits for calls that it has submitted, another process of the rank may run nested calls.
"""

from __future__ import annotations

from concurrent.futures import TimeoutError
from typing import List, Optional, Tuple

from ._backlog import WEIGHT_MAX, Backlog
from ._calls import ActorCallerDied, Call, unpack_error
from ._frames import MISSING, OUTCOME, RETURNED, VALUE
from ._large import LargeResults
from ._workers import Rank, Worker, Workers

# A rank starts so many extra workers for any nested call, and more only for one that is deeper than all that wait there.
_EXTRAS_FREE = 2
# Beyond so many, it starts one only if no task or actor can go on without that.
_EXTRAS_USUAL = 32
# Beyond so many, the nested call fails. In a thread of a worker that waits it could change that task's state.
_EXTRAS_MAX = 128
# Seconds for which all tasks may wait, as for an actor, before a call starts whatever its depth.
_STALL = 0.2


class Dispatcher:
    def __init__(self, workers: Workers, large: LargeResults, calls_max: Optional[int]) -> None:
        self._workers, self._large, self._calls_max = workers, large, calls_max or 1 << 62
        self._backlog, self._nested = Backlog(), Backlog()
        self._reloads = 0
        self._computed_at = 0.0
        self._interrupted: List[Call] = []
        # Calls that lack a module while more nodes are expected, with their nodes and answers.
        self._postponed: List[Tuple[Call, str, bytes]] = []

    def add(self, call: Call) -> None:
        if call.context is not None and call.context.reloads > self._reloads:
            self._reloads = call.context.reloads
        if call.depth or self._interrupted:
            call.depth = call.depth or 1
            self._nested.add(call, call.depth)
        else:
            self._backlog.add(call, call.cost)

    def _put_back(self, call: Call) -> None:
        (self._nested if call.depth else self._backlog).put_back(call, call.depth or call.cost)

    def _task_workers(self) -> List[Worker]:
        return [worker for worker in self._workers.by_number.values() if worker.actor is None]

    def calls(self) -> List[Call]:
        running = [call for worker in self._task_workers() for call in worker.calls.values()]
        return [*running, *self._backlog.calls(), *self._nested.calls(), *(entry[0] for entry in self._postponed)]

    def waiting_count(self) -> int:
        return len(self._backlog) + len(self._nested)

    def is_busy(self) -> bool:
        has_waiting = self._backlog.first() or self._nested.first() or self._postponed
        return bool(has_waiting) or any(worker.calls for worker in self._workers.by_number.values())

    def cancel(self) -> None:
        self._backlog.cancel()
        self._nested.cancel()

    def interrupt(self) -> None:
        self._interrupted = self.calls()
        for call in self._interrupted:
            call.is_interrupted = True

    def tick(self) -> None:
        while self._interrupted and self._interrupted[-1].is_abandoned():
            self._interrupted.pop()
        postponed, self._postponed = self._postponed, []
        for entry in postponed:
            self._on_missing_module(*entry)
        for worker in self._task_workers():
            self._takes_calls(worker)
            for call in list(worker.calls.values())[:1]:
                if call.time_limit and self._workers.now > call.deadline and not call.is_abandoned():
                    limit = f"{call.time_limit:g} s on {worker.rank.node}"
                    call.fail(TimeoutError(f"{call.name} has reached its time limit of {limit}"))
                    self._workers.look_for_abandoned_calls()

    def _takes_calls(self, worker: Worker) -> bool:
        """Ends a worker that has had its calls, or has loaded modules before a reload, once it is idle."""
        if not worker.is_ready or worker.is_ending or worker.actor is not None:
            return False
        is_spent = worker.call_count >= self._calls_max or worker.reloads < self._reloads
        if is_spent and not worker.calls and not worker.open_scopes:
            self._workers.end(worker)
        return not is_spent

    def dispatch(self) -> None:
        if self._nested.first() is not None:
            self._dispatch_nested()
        if not self._backlog:
            return
        takers = [
            worker
            for rank in self._workers.usable_ranks()
            for worker in rank.workers
            if not (worker.is_extra or worker.is_overdue or worker.load > WEIGHT_MAX * 2 // 3) and self._takes_calls(worker)
            if len(rank.workers) == 1 or worker.calls or not rank.is_computing()
        ]
        takers.sort(key=lambda worker: worker.load)
        for left, worker in zip(range(len(takers), 0, -1), takers):
            share = min(-(-len(self._backlog) // left), self._calls_max - worker.call_count)
            calls = self._backlog.take(worker.load, share)
            if calls:
                self._workers.send(worker, "run", calls)

    def _dispatch_nested(self) -> None:
        ranks = self._workers.usable_ranks()
        free = [rank for rank in ranks if not rank.is_computing()]
        if len(free) < len(ranks):
            self._computed_at = self._workers.now
        unserved = []
        # Main workers first, whose ranks have no task that may go on at any moment.
        for rank in sorted(free, key=lambda it: sum(len(worker.calls) for worker in it.workers)):
            idle = next((worker for worker in rank.workers if worker.is_idle() and self._takes_calls(worker)), None)
            unserved.append(rank) if idle is None else self._send_nested(idle)
        for rank in unserved[: len(self._nested)]:
            self._make_room(rank)

    def _send_nested(self, worker: Worker) -> None:
        calls = self._nested.take(0, 1)
        if calls:
            self._computed_at = self._workers.now
            self._workers.send(worker, "run", calls)

    def _make_room(self, rank: Rank) -> None:
        """For the first nested call, on a rank whose workers all wait."""
        call, workers = self._nested.first(), [worker for worker in rank.workers if worker.actor is None]
        waiting = [worker for worker in workers if worker.calls and not worker.is_ending]
        is_starting = any(not worker.is_ready or worker.is_ending and not worker.is_extra for worker in workers)
        if call is None or rank.requested or is_starting:
            return
        deepest = max((it.depth for worker in waiting for it in worker.calls.values()), default=0)
        if len(waiting) > _EXTRAS_FREE and call.depth <= deepest and self._workers.now < self._computed_at + _STALL:
            return
        if len(waiting) > _EXTRAS_USUAL and any(worker.is_computing() for worker in self._workers.by_number.values()):
            return
        if len(waiting) <= _EXTRAS_MAX:
            self._workers.start_extra(rank)
            return
        for refused in self._nested.take(0, 1):
            refused.fail(RecursionError(f"{refused.name} gets no process, because {len(waiting)} tasks wait on one core: nest less deeply"))

    def on_done(self, number: int, answers: List[Tuple[int, bytes]]) -> None:
        worker = self._workers.by_number[number]
        calls, unpack, record = worker.calls, OUTCOME.unpack_from, self._backlog.record
        name, total, count, kind = "", 0.0, 0, VALUE
        for key, answer in answers:
            call = calls.pop(key)
            worker.load -= call.weight
            kind, seconds = unpack(answer)
            if kind == RETURNED:
                worker.call_count -= 1
                self._backlog.forget(call.name)
                self._put_back(call)
            elif kind == MISSING:
                self._on_missing_module(call, worker.rank.node, answer)
            else:
                if call.name != name and count:
                    record(name, total / count)
                    total = count = 0
                name, total, count = call.name, total + seconds, count + 1
                call.finish(answer, None if kind == VALUE else self._large.take(number, answer))
        if count and kind != RETURNED:
            record(name, total / count)
        worker.is_overdue = kind == RETURNED and bool(calls)
        if worker.kill_at is not None:
            self._workers.look_for_abandoned_calls()

    def _on_missing_module(self, call: Call, node: str, answer: bytes) -> None:
        if self._workers.avoid(node, unpack_error(answer[OUTCOME.size :])):
            self._put_back(call)
        elif self._workers.is_settled():
            call.finish(answer)
        else:
            self._postponed.append((call, node, answer))

    def on_gone(self, worker: Worker, why: str) -> None:
        for call in worker.calls.values():
            if call.has_called_actor:
                call.fail(ActorCallerDied(f"{call.name or 'the call'}: {why}; it has called an actor, and so is not run again"))
            elif self._workers.may_run_again(call, worker, why):
                self._put_back(call)
