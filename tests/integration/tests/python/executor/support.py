"""What the executor's tests share. They run on whatever dcrun finds: this machine, a cluster or an allocation."""

from __future__ import annotations

import os
import signal
import tempfile
import time
import unittest
from pathlib import Path
from typing import Any, Callable, Dict

from dc import Executor

DEADLINE = 40.0

_pools: Dict[int, Executor] = {}


def pool_of(workers: int) -> Executor:
    """Shared by tests, since starting Python costs more than most of them."""
    if workers not in _pools:
        # Where the test has several nodes, the workers are spread over them.
        _pools[workers] = Executor(workers, options=["-N", str(min(workers, int(os.environ.get("NODES", 1))))])
    return _pools[workers]


def until(condition: Callable[[], Any]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError("the deadline has passed")
        time.sleep(0.005)


def block(began: Path, gate: Path) -> int:
    """Occupies a worker until the gate exists."""
    began.touch()
    until(gate.exists)
    return os.getpid()


def unknown(function: Callable[[], Any]) -> Callable[[], Any]:
    """Renames it, so that the executor has no measured time for it."""
    function.__qualname__ = os.urandom(8).hex()
    return function


def process() -> str:
    """Differs also between nodes."""
    return f"{os.uname().nodename}-{os.getpid()}"


def meet(place: Path, count: int) -> str:
    """Returns when this many workers are in it."""
    (place / f"met-{process()}").touch()
    until(lambda: len(list(place.glob("met-*"))) >= count)
    return process()


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def die_once(mark: Path) -> None:
    if not mark.exists():
        mark.touch()
        die()


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


class Case(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory(dir=".")
        self.addCleanup(directory.cleanup)
        self.place = Path(directory.name).resolve()

    def occupy(self, pool: Executor) -> Callable[[], None]:
        """Blocks one worker; gives the function that releases it."""
        began, gate = self.place / "began", self.place / "gate"
        future = pool.submit(unknown(lambda: block(began, gate)))
        until(began.exists)

        def release() -> None:
            gate.touch()
            future.result(DEADLINE)

        self.addCleanup(release)
        return release
