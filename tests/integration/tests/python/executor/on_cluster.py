"""An executor on three hosts of two cores. executor.rs starts the third node when this prints "two nodes"."""

from __future__ import annotations

import contextlib
import importlib
import io
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Set

from dc import Executor
from support import DEADLINE, meet, until

# Each host has its own directory of this name.
PRIVATE = Path(sys.argv[1])


def nodes_of(pool: Executor, count: int) -> Set[str]:
    """Returns when so many calls run at once."""
    place = Path(tempfile.mkdtemp(dir=".")).resolve()
    return {call.result(DEADLINE).rpartition("-")[0] for call in [pool.submit(meet, place, count) for _ in range(count)]}


def writes_arrive(pool: Executor) -> None:
    numpy = importlib.import_module("numpy")
    shared, private = numpy.memmap(PRIVATE / "values", "f8", "w+", shape=(6, 3)), numpy.zeros(1 << 18)
    place = Path(tempfile.mkdtemp(dir=".")).resolve()

    def fill(view: Any, other: Any, row: int) -> None:
        meet(place, 6)
        view[row], other[0] = row + 1, 1

    for call in [pool.submit(fill, shared[::-1, 1:], private, row) for row in range(6)]:
        call.result(DEADLINE)
    assert shared.tolist() == [[0, row, row] for row in range(6, 0, -1)] and not private.any(), shared


def waiting_is_explained() -> None:
    with Executor(6, idle_timeout=None) as holder, contextlib.redirect_stderr(io.StringIO()) as said:
        nodes_of(holder, 6)
        with Executor(1) as waiting:
            call = waiting.submit(abs, -1)
            until(lambda: " waits" in said.getvalue())
            call.cancel()


with Executor(idle_timeout=0.5) as executor:
    assert len(nodes_of(executor, 4)) == 2
    print("two nodes", flush=True)
    assert len(nodes_of(executor, 6)) == 3
    subprocess.run(["dcrun", "--quiet", "--exclusive", "-N", "2", "true"], check=True, timeout=DEADLINE)
    writes_arrive(executor)

with Executor(6) as executor:
    (PRIVATE / "local.py").write_text("import os; NODE = os.uname().nodename")
    sys.path.append(str(PRIVATE))
    nodes_of(executor, 6)
    assert set(executor.map(lambda _: importlib.import_module("local").NODE, range(500))) == {os.uname().nodename}
    error = str(executor.submit(importlib.import_module, "nowhere").exception(DEADLINE))
    assert error.startswith("No module named 'nowhere' (on "), error

with Executor(6, initializer=lambda: importlib.import_module("local")) as executor:
    assert nodes_of(executor, 2) == {os.uname().nodename}

waiting_is_explained()
