"""The caller's table of ranks and their processes. No I/O; docs/design/executor-states.md has the states.

A rank has a main worker, which dcrun replaces whenever it ends, and extra ones for nested calls and actors.
"""

from __future__ import annotations

import itertools
import sys
from collections import Counter
from typing import Callable, Dict, List, Optional, Set, Tuple

from ._calls import Call, WorkerDied
from ._context import Context
from ._frames import KILL, START, Outbox

# Seconds. A worker is killed if it takes longer to exit, or to give up the other calls beside a cancelled one.
_EXIT_WAIT, _CANCEL_WAIT = 10, 1
# Seconds after which an idle extra worker ends.
_EXTRA_IDLE = 10
# Seconds after a rank's start in which more are expected.
_SETTLING = 1.5
# A call fails when its node has been lost so often.
_LOSSES = 10
# A module that the caller has not loaded either is looked for on so many nodes.
_NODES_TRIED = 8


class Rank:
    def __init__(self, node: str, number: int, now: float) -> None:
        self.node, self.number = node, number
        self.workers: List[Worker] = []
        # Extra workers that dcrun has been asked for.
        self.requested = 0
        self.busy_at = now
        self.is_leaving = False
        # Why the initializer has failed here.
        self.failure: Optional[BaseException] = None

    def is_computing(self) -> bool:
        return any(worker.is_computing() for worker in self.workers if worker.actor is None)


class Worker:
    def __init__(self, number: int, rank: Rank, is_extra: bool, now: float) -> None:
        self.number, self.rank, self.is_extra = number, rank, is_extra
        self.actor: Optional[str] = None
        self.is_ready = self.is_ending = self.is_killed = False
        # It is in a call that takes longer than expected.
        self.is_overdue = False
        self.calls: Dict[int, Call] = {}
        self.load = self.call_count = self.open_scopes = self.reloads = self.failed_starts = 0
        self.context: Optional[Context] = None
        self.busy_at, self.count_seen = now, 0
        self.kill_at: Optional[float] = None
        # Its node was lost, or its rank was stopped.
        self.is_lost = False

    def is_idle(self) -> bool:
        return self.is_ready and not (self.calls or self.is_ending or self.actor)

    def is_computing(self) -> bool:
        """One of its calls runs, and it is the one that may wait."""
        return bool(self.calls) and not any(call.is_waiting() for call in self.calls.values())


class Workers:
    def __init__(self, outbox: Outbox, warn: Callable[[str], None]) -> None:
        self.outbox, self.warn = outbox, warn
        self.now = 0.0
        self.by_number: Dict[int, Worker] = {}
        self.ranks: Dict[Tuple[str, int], Rank] = {}
        self.expected_ranks = 0
        self._settled_at = 0.0
        self._failed_starts: Counter[int] = Counter()
        self._call_numbers = itertools.count()
        self._looks_for_abandoned = False
        self._lacking: Dict[str, Set[str]] = {}
        self._avoided: Set[str] = set()

    # Starts and ends.

    def add(self, number: int, key: Tuple[str, int], is_extra: bool) -> None:
        if key not in self.ranks:
            self.ranks[key] = Rank(*key, self.now)
            self.expect(self.expected_ranks)
        rank = self.ranks[key]
        rank.requested = max(0, rank.requested - is_extra)
        rank.workers.append(self.by_number.setdefault(number, Worker(number, rank, is_extra, self.now)))

    def set_ready(self, worker: Worker) -> None:
        worker.is_ready, worker.busy_at = True, self.now
        self._failed_starts.pop(worker.rank.number, None)

    def remove(self, number: int, why: str) -> Worker:
        worker = self.by_number.pop(number)
        rank = worker.rank
        rank.workers.remove(worker)
        # A request that named this worker has been dropped.
        rank.requested = 0
        if not rank.workers:
            del self.ranks[rank.node, rank.number]
        worker.is_lost = why.endswith(" is lost") or why.startswith("stopped with its rank")
        if not (worker.is_ready or worker.is_lost or worker.is_killed):
            self._failed_starts[rank.number] += 1
            worker.failed_starts = self._failed_starts[rank.number]
        return worker

    def start_extra(self, rank: Rank) -> None:
        rank.requested += 1
        self.outbox.send(START, rank.workers[0].number)

    def end(self, worker: Worker) -> None:
        worker.is_ending, worker.kill_at = True, self.now + _EXIT_WAIT
        self.outbox.tell(worker.number, "exit")

    def kill(self, worker: Worker) -> None:
        worker.is_ending = worker.is_killed = True
        worker.kill_at = None
        self.outbox.send(KILL, worker.number)

    def expect(self, ranks: int) -> None:
        self.expected_ranks, self._settled_at = ranks, self.now + _SETTLING

    def is_settled(self) -> bool:
        """Whether no further rank is about to start."""
        return bool(self.ranks) and (len(self.ranks) >= self.expected_ranks or self.now > self._settled_at)

    def ready_count(self) -> int:
        return sum(worker.is_ready and not worker.is_extra for worker in self.by_number.values())

    def tick(self) -> None:
        for worker in self.by_number.values():
            if worker.calls or worker.actor or worker.open_scopes or worker.call_count != worker.count_seen:
                worker.busy_at, worker.rank.busy_at, worker.count_seen = self.now, self.now, worker.call_count
            if worker.kill_at is not None and self.now > worker.kill_at:
                self.kill(worker) if worker.is_ending else self.look_for_abandoned_calls()
            elif worker.is_extra and worker.is_idle() and self.now > worker.busy_at + _EXTRA_IDLE:
                self.end(worker)

    # Calls.

    def send(self, worker: Worker, note: str, calls: List[Call]) -> None:
        """The calls have one context."""
        numbered = dict(zip(itertools.islice(self._call_numbers, len(calls)), calls))
        worker.calls.update(numbered)
        worker.load += sum([call.weight for call in calls])
        worker.call_count += len(calls)
        if calls[0].time_limit:
            calls[0].deadline = self.now + calls[0].time_limit
        context, worker.context = (None if calls[0].context is worker.context else calls[0].context), calls[0].context
        self.outbox.tell(worker.number, note, context, list(numbered), [call.data for call in calls])

    def may_run_again(self, call: Call, worker: Worker, why: str) -> bool:
        """For a call that a dead worker had. Fails it if not."""
        call.losses += worker.is_lost
        call.deaths += not (worker.is_lost or worker.is_killed)
        if call.losses >= _LOSSES or call.deaths >= call.deaths_max:
            call.fail(WorkerDied(f"{call.name or 'the call'}: {why}"))
            return False
        return call.begin()

    def look_for_abandoned_calls(self) -> None:
        self._looks_for_abandoned = True

    def kill_for_abandoned_calls(self) -> None:
        """Other calls in the same process get some time to be answered or returned."""
        if not self._looks_for_abandoned:
            return
        self._looks_for_abandoned = False
        for worker in self.by_number.values():
            if worker.is_ending:
                continue
            abandoned = [number for number, call in worker.calls.items() if call.is_abandoned()]
            if worker.actor is not None:
                # An actor is not killed for the death of a task that has called it.
                abandoned = [number for number in abandoned if worker.calls[number].future.cancelled()]
                for number in abandoned:
                    self.outbox.tell(worker.number, "skip", number)
                is_due = abandoned[:1] == [next(iter(worker.calls), None)]
            else:
                is_due = len(abandoned) == len(worker.calls) or worker.kill_at is not None and self.now > worker.kill_at
            if abandoned and is_due:
                self.kill(worker)
            elif not abandoned:
                worker.kill_at = None
            elif worker.kill_at is None or self.now > worker.kill_at:
                worker.kill_at = self.now + _CANCEL_WAIT

    # Nodes that lack a module.

    def usable_ranks(self) -> List[Rank]:
        ranks = [rank for rank in self.ranks.values() if not rank.is_leaving and rank.failure is None]
        return self._avoided and [rank for rank in ranks if rank.node not in self._avoided] or ranks

    def avoid(self, node: str, error: BaseException) -> bool:
        """Whether there is another node on which a call that has raised this may find its module."""
        name = str(getattr(error, "name", None) or error)
        lacking = self._lacking.setdefault(name, set())
        lacking.add(node)
        others = {rank.node for rank in self.ranks.values() if rank.failure is None} - lacking
        if not others or name not in sys.modules and len(lacking) > _NODES_TRIED:
            self._avoided -= lacking
            return False
        self._avoided = self._avoided | lacking if others - self._avoided else set(lacking)
        self.warn(f"{node} lacks the module {name}: its calls run again on other nodes")
        return True

    def set_unusable(self, worker: Worker, failure: BaseException) -> None:
        """The initializer has not found a module."""
        worker.rank.failure = failure

    def initializer_failure(self) -> Optional[BaseException]:
        """If no rank is usable."""
        failed = [rank for rank in self.ranks.values() if rank.failure is not None]
        if failed and len(failed) == len(self.ranks):
            return failed[0].failure if self.is_settled() else None
        for rank in failed if self.ready_count() else ():
            self.warn(f"{rank.node} gets no calls, because the initializer has failed: {rank.failure}")
        return None
