"""Calls that are cancelled, run out of time, or kill their workers."""

from __future__ import annotations

import concurrent.futures as futures
import os
import re
import subprocess
import time
from pathlib import Path

from dc import WorkerDied
from support import DEADLINE, Case, die, is_alive, pool_of, until


def stall(mark: Path) -> None:
    """Starts a child, and then holds the GIL."""
    child = subprocess.Popen(["sleep", "1000"])
    mark.with_suffix(".new").write_text(f"{os.getpid()} {child.pid}")
    mark.with_suffix(".new").rename(mark)
    re.match("(a+)+$", "a" * 80 + "b")


class Holder:
    value = 0

    def add(self) -> int:
        self.value += 1
        return self.value

    stall = staticmethod(stall)


class Endings(Case):
    def assert_ends(self, mark: Path) -> None:
        until(lambda: not any(is_alive(int(pid)) for pid in mark.read_text().split()))

    def test_a_running_call_is_killed_with_what_it_has_started(self) -> None:
        pool, mark = pool_of(1), self.place / "mark"
        for start in (lambda: pool.submit(stall, mark), lambda: pool.submit(lambda: pool.submit(stall, mark).result())):
            call, behind = start(), pool.submit(abs, -1)
            until(mark.exists)
            self.assertEqual((call.cancel(), pool.cancel(call), call.cancelled()), (False, True, True))
            self.assertEqual(futures.wait([call], DEADLINE).done, {call})
            self.assert_ends(mark)
            self.assertEqual((behind.result(DEADLINE), pool.cancel(behind)), (1, False))
            mark.unlink()

    def test_an_actor_survives_a_cancelled_call(self) -> None:
        pool, mark = pool_of(1), self.place / "mark"
        actor = pool.actor(Holder)
        calls = [actor.add(), actor.stall(mark), actor.add()]
        until(mark.exists)
        pool.cancel(calls[1])
        self.assertEqual(calls[2].result(DEADLINE), 2)
        pool.stop_actor(actor).result(DEADLINE)

    def test_a_time_limit_counts_for_each_call_and_item(self) -> None:
        pool, mark = pool_of(1), self.place / "mark"
        # The worker's import of this module must not count against the limit.
        self.assertEqual(pool.submit(lambda: stall.__name__).result(DEADLINE), "stall")
        results = pool.with_time_limit(3).map(lambda x: stall(mark) if x == 3 else x, range(5))
        self.assertEqual([next(results) for _ in range(3)], [0, 1, 2])
        self.assertRaisesRegex(futures.TimeoutError, "time limit of 3 s", next, results)
        nested = pool.submit(lambda: pool.with_time_limit(0.1).submit(time.sleep, 1000).exception())
        self.assertIsInstance(nested.result(DEADLINE), futures.TimeoutError)

    def test_an_item_that_kills_is_tried_three_times(self) -> None:
        log = self.place / "log"

        def work(x: int) -> None:
            if x == 150:
                with log.open("a") as file:
                    file.write("x")
                die()

        self.assertRaises(WorkerDied, list, pool_of(2).map(work, range(200), timeout=DEADLINE))
        self.assertEqual(log.read_text(), "xxx")
