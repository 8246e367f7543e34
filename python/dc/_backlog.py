"""The calls that wait for a worker, in the order in which they start, and the time that each is expected to take."""

from __future__ import annotations

import heapq
import itertools
from collections import deque
from typing import Deque, Dict, List, Optional, Tuple

from ._calls import Call

# A worker holds calls of this weight, which stands for so many seconds; or one heavier call.
WEIGHT_MAX, _AHEAD = 1500, 0.03
ALONE = WEIGHT_MAX + 1
_NAMES = 1000


class Backlog:
    def __init__(self) -> None:
        self._plain: Deque[Call] = deque()
        self._ranked: List[Tuple[float, int, Call]] = []
        self._order = itertools.count()
        self._seconds: Dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._plain) + len(self._ranked)

    def add(self, call: Call, priority: float) -> None:
        if priority:
            heapq.heappush(self._ranked, (-priority, next(self._order), call))
        else:
            self._plain.append(call)

    def put_back(self, call: Call, priority: float) -> None:
        """Before the other calls of its priority, all of which came later."""
        heapq.heappush(self._ranked, (-priority, next(self._order) - (1 << 62), call))

    def first(self) -> Optional[Call]:
        """Drops calls that nobody waits for."""
        while self._ranked or self._plain:
            call = self._ranked[0][2] if self._ranked else self._plain[0]
            if not call.is_abandoned():
                return call
            self._pop().begin()
        return None

    def _pop(self) -> Call:
        return heapq.heappop(self._ranked)[2] if self._ranked else self._plain.popleft()

    def take(self, load: int, count: int) -> List[Call]:
        """Begins at most `count` calls of one context, for a worker that holds this weight."""
        taken: List[Call] = []
        plain, ranked, times = self._plain, self._ranked, self._seconds
        name = None
        weight = ALONE
        while (ranked or plain) and len(taken) < count:
            call = ranked[0][2] if ranked else plain[0]
            if call.name != name:
                name = call.name
                weight = 1 + int(times[name] * (WEIGHT_MAX / _AHEAD)) if name in times else ALONE
            # A call that may have killed a worker runs alone, so that a second death tells.
            call.weight = ALONE if call.deaths or call.time_limit else weight
            if load and load + call.weight > WEIGHT_MAX or taken and call.context is not taken[0].context:
                break
            heapq.heappop(ranked) if ranked else plain.popleft()
            if call.begin():
                load += call.weight
                taken.append(call)
        return taken

    def record(self, name: str, seconds: float) -> None:
        known = self._seconds.get(name)
        if known is None and len(self._seconds) >= _NAMES:
            self._seconds.clear()
        self._seconds[name] = seconds if known is None else (3 * known + seconds) / 4

    def forget(self, name: str) -> None:
        self._seconds.pop(name, None)

    def calls(self) -> List[Call]:
        return [*(entry[2] for entry in self._ranked), *self._plain]

    def cancel(self) -> None:
        self._ranked = [entry for entry in self._ranked if not entry[2].cancel()]
        heapq.heapify(self._ranked)
        self._plain = deque(call for call in self._plain if not call.cancel())
