"""A seeded program that knows nothing of dc: it saves in one of many ways, and finds its newest save by itself.

usage: random_program.py SEED
It runs in ./work, and appends what it sees to ../journal. The seed also decides its faults, which it causes itself, so that two
runs of one seed can be compared.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import sys
import time
from dataclasses import dataclass
from pathlib import Path

JOURNAL = Path("../journal")
GRACE_S = 2.0
LAST_STEP = 6
# For each layout: the pattern for dc, and the path of a save's file.
LAYOUTS = {
    "one file": ("state", "state"),
    "renamed file": ("state", "state"),
    "two files in turn": ("state.{a,b}", "state.{turn}"),
    "numbered files": ("state.*", "state.{step}"),
    "numbered directories": ("checkpoint-*", "checkpoint-{step}/shard{part}"),
    "times": ("[0-9]*", "{time}/field{part}"),
    "saves in a directory": ("out", "out/checkpoint-{step}/shard{part}"),
    "one directory": ("out", "out/shard{part}"),
}
MARKER = "finished"
# dc writes its note under a temporary name first.
FILES_OF_DC = (".dc-", ".tmp-")


@dataclass(frozen=True)
class Fault:
    """What ends one attempt. A stop is SIGTERM to dcrun, after which the job is continued."""

    is_stop: bool
    step: int
    # "open": in the middle of a file; "part": between two files; "saved": just after the save; "start": before any save.
    moment: str
    delay_s: float


@dataclass(frozen=True)
class Plan:
    layout: str
    parts: int
    has_marker: bool
    log: str
    part_s: float
    compute_s: float
    kept: int
    # What the program does with a damaged save: "skip" to the one before, "fail", or "accept" it.
    on_damage: str
    saves_at_sigterm: bool
    size_change: int
    faults: list[Fault]


def make_plan(seed: int) -> Plan:
    rng = random.Random(seed)
    layout = rng.choice(sorted(LAYOUTS))
    parts = rng.choice([2, 4]) if "{part}" in LAYOUTS[layout][1] else 1
    steps = sorted(rng.choices(range(1, LAST_STEP), k=rng.choice([1, 2, 3])))
    faults = [
        Fault(rng.random() < 0.3, step, rng.choice(["open", "part", "saved", "saved", "start"]), rng.choice([0, 0.3, 2.5]))
        for step in steps
    ]
    return Plan(
        layout=layout,
        parts=parts,
        has_marker=parts > 1 and rng.random() < 0.5,
        log=rng.choice(["none", "open", "appended"]),
        part_s=rng.choice([0, 0, 0.15, 0.7]),
        compute_s=rng.choice([0.02, 0.4, 2.5]),
        kept=rng.choice([2, LAST_STEP]),
        on_damage=rng.choice(["skip", "fail", "accept"]),
        saves_at_sigterm=rng.random() < 0.5,
        size_change=rng.choice([0, 0, 30, -30]),
        faults=faults,
    )


def dc_options(plan: Plan) -> list[str]:
    marker = ["--checkpoint-done", MARKER] if plan.has_marker else []
    return ["--checkpoint-files", LAYOUTS[plan.layout][0], *marker]


def record(event: str, **fields: object) -> None:
    with JOURNAL.open("a") as journal:
        print(json.dumps({"event": event, **fields}), file=journal)


def contents() -> list[str]:
    """The first line and the length of each file that the program has written, under whatever name it has."""
    files = [path for path in Path().rglob("*") if not path.name.startswith(FILES_OF_DC) and path.is_file()]
    return [f"{path.read_text()[:24]!r} {path.stat().st_size}" for path in files]


class Program:
    def __init__(self, plan: Plan, fault: Fault | None) -> None:
        self.plan = plan
        self.fault = fault
        self.is_terminated = False
        self.log = Path("out/events.log" if LAYOUTS[plan.layout][0] == "out" else "events.log")

    def path(self, step: int, part: int) -> Path:
        template = LAYOUTS[self.plan.layout][1]
        return Path(template.format(step=step * 100, part=part, turn="ab"[step % 2], time=f"{step / 4:g}"))

    def text(self, step: int) -> str:
        return f"step {step}\n".ljust(1000 + step * self.plan.size_change, ".") + "\n"

    def is_whole(self, step: int) -> bool:
        paths = [self.path(step, part) for part in range(self.plan.parts)]
        return all(path.exists() and path.read_text() == self.text(step) for path in paths)

    def is_begun(self, step: int) -> bool:
        path = self.path(step, 0)
        if path.exists() and path.read_text().startswith(f"step {step}\n"):
            return True
        return path.parent != self.path(step + 1, 0).parent and path.parent.exists()

    def find_save(self) -> int:
        for step in range(LAST_STEP, 0, -1):
            if self.is_whole(step):
                record("start", step=step, is_damaged=False)
                return step
            if self.is_begun(step) and self.plan.on_damage == "fail":
                record("refusal", step=step)
                sys.exit(3)
            if self.is_begun(step) and self.plan.on_damage == "accept":
                record("start", step=step, is_damaged=True)
                return step
        record("start", step=0, is_damaged=False)
        return 0

    def maybe_fail(self, step: int, moment: str) -> None:
        fault = self.fault
        if fault is None or fault.moment != moment or moment != "start" and step < fault.step:
            return
        self.fault = None
        # A program that rests between two files of a save cannot be told from one that has finished it.
        time.sleep(fault.delay_s if moment != "part" or self.plan.has_marker else min(fault.delay_s, 0.3))
        record("fault", is_stop=fault.is_stop, files=contents())
        if fault.is_stop:
            os.kill(int(Path("../dcrun.pid").read_text()), signal.SIGTERM)
            if moment in ("saved", "start"):
                self.compute(GRACE_S * 4)
        else:
            os.kill(os.getpid(), signal.SIGKILL)

    def save(self, step: int) -> None:
        directory = self.path(step, 0).parent
        directory.mkdir(parents=True, exist_ok=True)
        for part in range(self.plan.parts):
            path = self.path(step, part)
            written = Path("state.tmp") if self.plan.layout == "renamed file" else path
            with written.open("w") as file:
                print(self.text(step)[:400], end="", file=file, flush=True)
                if part == self.plan.parts // 2:
                    self.maybe_fail(step, "open")
                time.sleep(self.plan.part_s / 2)
                file.write(self.text(step)[400:])
            written.rename(path)
            if part + 1 < self.plan.parts:
                self.maybe_fail(step, "part")
                time.sleep(self.plan.part_s / 2)
        if self.plan.has_marker:
            (directory / MARKER).write_text(f"{step}\n")
        record("saved", step=step)
        self.remove_old(step - self.plan.kept)

    def remove_old(self, step: int) -> None:
        old = self.path(step, 0)
        if step < 1 or old == self.path(step + 2, 0):
            return
        if self.plan.parts > 1:
            shutil.rmtree(old.parent, ignore_errors=True)
        else:
            old.unlink(missing_ok=True)

    def compute(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end and not self.is_terminated:
            time.sleep(0.01)

    def on_sigterm(self, _number: int, _frame: object) -> None:
        self.is_terminated = True

    def run(self) -> None:
        record("attempt", files=contents())
        if self.plan.saves_at_sigterm:
            signal.signal(signal.SIGTERM, self.on_sigterm)
        first = self.find_save() + 1
        self.log.parent.mkdir(exist_ok=True)
        open_log = self.log.open("a", buffering=1) if self.plan.log == "open" else None
        self.maybe_fail(first, "start")
        for step in range(first, LAST_STEP + 1):
            if open_log is not None:
                print(f"log {step}", file=open_log)
            elif self.plan.log == "appended":
                with self.log.open("a") as log:
                    print(f"log {step}", file=log)
            self.compute(self.plan.compute_s)
            is_last = self.is_terminated
            self.save(step)
            if is_last:
                sys.exit(128 + signal.SIGTERM)
            self.maybe_fail(step, "saved")
        record("end")


def main() -> None:
    plan = make_plan(int(sys.argv[1]))
    done = JOURNAL.read_text().count('"fault"') if JOURNAL.exists() else 0
    Program(plan, plan.faults[done] if done < len(plan.faults) else None).run()


if __name__ == "__main__":
    main()
