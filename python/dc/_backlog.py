"""Decides which call goes to dcrun next, and when. No I/O.

Calls stay here as long as possible, since here they can be cancelled and ordered by cost. dcrun has one long call for
each worker and one more, or about `_AHEAD` seconds of short calls for each.
"""

from __future__ import annotations

import heapq
import itertools
from collections import deque
from typing import Deque, Dict, List, Tuple

from ._calls import Call
from ._frames import HEADER, ITEM

_AHEAD = 0.01
# The weight of a long call, or of one whose time is unknown.
_WHOLE = 1024
_NAMES = 1000


class Backlog:
    def __init__(self) -> None:
        self._plain: Deque[Call] = deque()
        self._costly: List[Tuple[float, int, Call]] = []
        self._order = itertools.count()
        self._seconds: Dict[str, float] = {}
        self._load = 0
        self._numbers = 0
        # A worker has returned a call: until the next answer, only idle workers get more.
        self._is_crowded = False
        self.sent: Dict[int, Call] = {}

    def add(self, call: Call) -> None:
        if call.cost:
            heapq.heappush(self._costly, (-call.cost, next(self._order), call))
        else:
            self._plain.append(call)

    def is_busy(self) -> bool:
        while self._plain and self._plain[0].future.cancelled():
            self._plain.popleft().begin()
        while self._costly and self._costly[0][2].future.cancelled():
            heapq.heappop(self._costly)[2].begin()
        return bool(self.sent or self._plain or self._costly)

    def take(self, workers: int) -> List[bytes]:
        """The frames of the calls to send now."""
        taken = []
        plain, costly, sent, seconds = self._plain, self._costly, self.sent, self._seconds
        room = (workers + 1) * _WHOLE if workers else 0
        while (plain or costly) and self._load < room and not (self._is_crowded and len(sent) >= workers):
            call = heapq.heappop(costly)[2] if costly else plain.popleft()
            if call.begin():
                time = seconds.get(call.name)
                call.weight = _WHOLE if time is None else 1 + int(_WHOLE * time / (time + _AHEAD))
                self._load += call.weight
                sent[self._numbers] = call
                taken.append(HEADER.pack(len(call.data), ITEM, self._numbers) + call.data)
                self._numbers += 1
        return taken

    def remove(self, number: int) -> Call:
        call = self.sent.pop(number)
        self._load -= call.weight
        return call

    def answered(self, number: int, seconds: float) -> Call:
        call = self.remove(number)
        self._is_crowded = False
        known = self._seconds.get(call.name)
        if known is None and len(self._seconds) >= _NAMES:
            self._seconds.clear()
        self._seconds[call.name] = seconds if known is None else (3 * known + seconds) / 4
        return call

    def returned(self, number: int) -> None:
        """The call's worker is busy with a call that takes longer than expected."""
        call = self.remove(number)
        self._is_crowded = True
        self._seconds.pop(call.name, None)
        # Before the other calls of its cost, all of which came later.
        heapq.heappush(self._costly, (-call.cost, number - (1 << 62), call))

    def cancel(self) -> None:
        self._costly = [entry for entry in self._costly if not entry[2].cancel()]
        heapq.heapify(self._costly)
        self._plain = deque(call for call in self._plain if not call.cancel())

    def abandon(self) -> List[Call]:
        calls = [*self.sent.values(), *(entry[2] for entry in self._costly), *self._plain]
        self.sent, self._costly, self._plain = {}, [], deque()
        return calls
