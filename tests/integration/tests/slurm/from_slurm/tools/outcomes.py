"""Shared by the scripts that take a workflow tool through success, failure, time-out and cancel."""

import subprocess
import time
from collections.abc import Callable

PATIENCE_S = 240


def until(what: str, condition: Callable[[], object]) -> None:
    limit = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < limit, f"waited in vain for {what}"
        time.sleep(0.2)


def queued(*options: str) -> list[str]:
    return subprocess.check_output(["squeue", "-h", "-o", "%i", *options], text=True).split()


def shown(outcome: str, is_right: object, seen: object) -> None:
    assert is_right, f"{outcome}: {seen}"
    print(outcome, flush=True)
