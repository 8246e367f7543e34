"""On a cluster: asks for more ranks while calls wait, and gives idle ranks back. No I/O."""

from __future__ import annotations

import struct
from typing import Sequence

from ._frames import RANKS
from ._workers import Rank, Workers

# Seconds between two requests, each of which the scheduler writes to its journal.
_PAUSE = 0.25


class RankLimit:
    def __init__(self, workers: Workers, idle_seconds: float) -> None:
        self._workers, self._idle_seconds = workers, idle_seconds
        # The ranks at the start, at most, and at present. `_most` is 0 if the number is fixed.
        self._first = self._most = self._limit = 0
        self._changed_at = self._needed_at = 0.0

    def begin(self, first: int, most: int) -> None:
        self._first, self._most, self._needed_at = first, most, self._workers.now
        self._workers.expect(first)
        if most:
            self._set(first)

    def tick(self, waiting_calls: int, actors: int, has_maps: bool) -> None:
        now = self._workers.now
        self._needed_at = now if waiting_calls else self._needed_at
        ranks = [rank for rank in self._workers.ranks.values() if not rank.is_leaving]
        if not self._most or not ranks or now < self._changed_at + _PAUSE:
            return
        wanted = actors
        if waiting_calls and all(any(worker.calls for worker in rank.workers) for rank in self._workers.usable_ranks()):
            # A map submits only a few chunks for each worker.
            wanted = max(wanted, len(ranks) + waiting_calls, self._first if has_maps else 0)
        if min(wanted, self._most) > self._limit:
            self._set(min(wanted, self._most))
            self._workers.expect(max(min(self._limit, self._first), len(ranks)))
        elif now > self._needed_at + self._idle_seconds:
            # One rank stays, so that the next call starts at once.
            idle = [rank for rank in ranks if now > rank.busy_at + self._idle_seconds and self._is_unused(rank)]
            idle.sort(key=lambda rank: (rank.failure is None, -rank.number))
            idle = idle[: len(ranks) - max(1, min(actors, len(ranks)))]
            limit = max(len(ranks) - len(idle), min(actors, self._most))
            if idle or limit < self._limit:
                self._set(limit, idle)
                self._workers.expect(limit)

    def _is_unused(self, rank: Rank) -> bool:
        return not rank.requested and all(worker.is_idle() or rank.failure for worker in rank.workers)

    def _set(self, limit: int, leaving: Sequence[Rank] = ()) -> None:
        self._limit, self._changed_at = limit, self._workers.now
        for rank in leaving:
            rank.is_leaving = True
        self._workers.outbox.send(RANKS, limit, b"".join(struct.pack("<I", rank.number) for rank in leaving))
