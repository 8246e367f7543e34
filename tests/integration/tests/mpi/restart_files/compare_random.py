"""Runs random_program.py under plain --restarts and with dc's options for restart files, and compares the two runs.

usage: compare_random.py FIRST_SEED COUNT
It prints what is wrong for each seed, and ends with 1 if anything is.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from random_program import GRACE_S, Fault, Plan, dc_options, make_plan

PROGRAM = Path(__file__).resolve().with_name("random_program.py")
SEEDS_AT_ONCE = 4
STOPPED = 143


@dataclass(frozen=True)
class Run:
    status: int
    events: list[dict[str, Any]]
    messages: str

    def attempts(self) -> list[list[dict[str, Any]]]:
        """The events before the first fault, and those after each."""
        attempts: list[list[dict[str, Any]]] = [[]]
        for event in self.events:
            attempts[-1].append(event)
            if event["event"] == "fault":
                attempts.append([])
        return attempts

    def first_restart(self) -> dict[str, Any] | None:
        after_fault = [event for attempt in self.attempts()[1:] for event in attempt]
        return next((event for event in after_fault if event["event"] == "start"), None)


def run_job(seed: int, options: list[str]) -> Run:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "work").mkdir()
        dcrun = ["dcrun", "--continue", "../job", "--restarts", "9", *options, sys.executable, "-BS", str(PROGRAM), str(seed)]
        command = ["sh", "-c", 'echo $$ >../dcrun.pid; exec "$@"', "sh", *dcrun]
        environment = {**os.environ, "DC_GRACE": str(GRACE_S), "XDG_STATE_HOME": name}
        messages = ""
        for _ in range(len(make_plan(seed).faults) + 1):
            done = subprocess.run(
                command, cwd=directory / "work", env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300
            )
            messages += done.stderr
            if done.returncode != STOPPED:
                break
        events = [json.loads(line) for line in (directory / "journal").read_text().splitlines()]
        notes = [path.name for path in (directory / "work").glob(".dc-*")]
        return Run(done.returncode, [*events, {"event": "notes", "names": notes}], messages)


def lost_files(run: Run) -> list[str]:
    """The files that were there at a kill, and under no name at the next start."""
    lost: list[str] = []
    for event, following in zip(run.events, run.events[1:]):
        if event["event"] == "fault" and not event["is_stop"] and following["event"] == "attempt":
            lost += Counter(event["files"]) - Counter(following["files"])
    return lost


def is_last_save_seen(plan: Plan, fault: Fault) -> bool:
    """Whether dc has evidence of the last save before a fault: its marker, or the time to see it closed."""
    rest_s = fault.delay_s if fault.moment == "saved" else plan.compute_s
    return plan.has_marker or fault.moment == "start" or rest_s > 2


def lost_saves(plan: Plan, run: Run) -> list[str]:
    """The restarts before the last save that was finished, where the next one cannot have overwritten that."""
    is_in_place = plan.layout in ("one file", "one directory")
    problems = []
    saved = 0
    has_begun_next = False
    faults = iter(plan.faults)
    for event in run.events:
        if event["event"] == "saved":
            saved = event["step"]
        elif event["event"] == "fault":
            fault = next(faults)
            has_begun_next = fault.is_stop or fault.moment in ("open", "part")
            if not is_last_save_seen(plan, fault):
                saved = 0
        elif event["event"] == "start":
            if event["step"] < saved and not (is_in_place and has_begun_next):
                problems.append(f"it had saved step {saved}, and went on from {event['step']}")
            saved = event["step"] if not event["is_damaged"] else 0
    return problems


def compare(seed: int) -> list[str]:
    plan = make_plan(seed)
    with ThreadPoolExecutor() as pool:
        plain, guarded = pool.map(lambda options: run_job(seed, options), [[], dc_options(plan)])
    problems = [f"a file has disappeared: {file}" for file in lost_files(guarded)] + lost_saves(plan, guarded)
    # Files that are overwritten without a marker or a rest may never be stored, so torn saves can use up the restarts.
    may_lack_generation = plan.layout == "one directory" and not plan.has_marker and plan.compute_s < 2
    if guarded.status != 0:
        if guarded.status != plain.status or not may_lack_generation:
            problems.append(f"its status is {guarded.status}, and {plain.status} under plain --restarts")
    elif guarded.events[-1]["names"]:
        problems.append(f"it has left {guarded.events[-1]['names']}")
    plain_start = plain.first_restart()
    start = guarded.first_restart()
    # Later restarts cannot be compared, since the runs then differ. Nor can those after a stop, which comes at any moment.
    if plain_start and start and not plan.faults[0].is_stop and not plain_start["is_damaged"]:
        is_earlier = start["step"] < plain_start["step"] and is_last_save_seen(plan, plan.faults[0])
        if start["is_damaged"] or is_earlier:
            problems.append(f"it went on from {start}, and from {plain_start} under plain --restarts")
    # Before dc has seen two saves apart, nothing tells a shard that is newer than the marker from a log.
    is_faster_than_listings = plan.layout == "one directory" and plan.compute_s + plan.part_s < 0.05
    if plan.has_marker and not is_faster_than_listings and any(event.get("is_damaged") for event in guarded.events):
        problems.append("it went on from a save without its marker")
    if not problems:
        return []
    history = " ".join(f"{event['event']}:{event.get('step', '')}" for event in guarded.events)
    return [f"seed {seed}: {'; '.join(problems)}\n{plan}\n{history}\n{guarded.messages}"]


def main() -> None:
    first = int(sys.argv[1])
    seeds = range(first, first + int(sys.argv[2]))
    with ThreadPoolExecutor(SEEDS_AT_ONCE) as pool:
        problems = [problem for of_seed in pool.map(compare, seeds) for problem in of_seed]
    print("\n".join(problems))
    sys.exit(1 if problems else 0)


if __name__ == "__main__":
    main()
