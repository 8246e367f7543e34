"""Submits a sequence's job with the commands on PATH, operates on it, and reads its states.

A run waits at gates, which are named pipes: it ends only when it is told to, with the status that it is told.
"""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Optional, TypeVar

from model import FIRST_LIMIT_MINUTES, INTERACTIVE_KINDS, NO_INDEX, Operation, Submission, describe_task, task_name

Seen = TypeVar("Seen")

COMMAND_TIMEOUT_S = 300
SCRIPT = """#!/bin/sh
export task=${SLURM_ARRAY_TASK_ID:-0}
echo start >>log.$task
if [ "$1" = steps ]; then
    srun -n2 sh -c 'exit $((SLURM_PROCID * 5))'
    srun -n1 sh -c 'echo step >>log.$task; read status <step.$task; exit $status'
fi
echo script >>log.$task
read status <script.$task
exit $status
"""


class NotSubmitted(Exception):
    pass


def run(*words: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S)


def poll(look: Callable[[], Seen], is_awaited: Callable[[Seen], bool], patience_s: float) -> Seen:
    """Returns the first awaited result, or one that was looked up after the deadline."""
    deadline = time.monotonic() + patience_s
    pause_s = 0.05
    while True:
        is_late = time.monotonic() > deadline
        seen = look()
        if is_awaited(seen) or is_late:
            return seen
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, 1.5)


def submit_words(submission: Submission) -> list[str]:
    words: list[str] = [submission.kind] if submission.kind in INTERACTIVE_KINDS else ["sbatch", "--parsable"]
    words += {"no-requeue": ["--no-requeue"], "array": ["--array=1-3"]}.get(submission.kind, [])
    words += {"held": ["--hold"], "later": ["--begin=now+5hours"]}.get(submission.start, [])
    words += ["-N1", "-n2" if submission.has_steps else "-n1", "--mem=200", f"--time={FIRST_LIMIT_MINUTES}"]
    return [*words, "--account=root", "--qos=normal", "./job", "steps" if submission.has_steps else "plain"]


def operation_words(operation: Operation, job: str) -> list[str]:
    """The command. For an end, which has none, it is a description."""
    name = task_name(job, operation.task)
    if operation.verb == "end":
        return [f"(the script of {name} exits with {operation.value})"]
    if operation.verb == "end step":
        return [f"(step {name}.1 exits with {operation.value})"]
    if operation.verb == "cancel":
        return ["scancel", name]
    if operation.verb == "cancel step":
        return ["scancel", f"{name}.1"]
    if operation.verb == "update":
        return ["scontrol", "update", f"JobId={name}", f"TimeLimit={operation.value}"]
    return ["scontrol", operation.verb, name]


def minutes(limit: str) -> str:
    parts = limit.split(":")
    if len(parts) == 3 and parts[0].isdigit() and parts[2] == "00":
        return str(60 * int(parts[0]) + int(parts[1]))
    return limit


class LiveJob:
    def __init__(self, submission: Submission, folder: Path, gates: dict[str, int]) -> None:
        self.submission = submission
        self.folder = folder
        self.gates = gates
        self.name = folder.name
        self.number = ""
        self.client: Optional[subprocess.Popen[bytes]] = None

    def submit(self, patience_s: float) -> None:
        program, *arguments = submit_words(self.submission)
        said = self.folder / "said"
        with said.open("w") as out:
            words = [program, f"--job-name={self.name}", *arguments]
            client = subprocess.Popen(words, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
        if self.submission.kind in INTERACTIVE_KINDS:
            self.client = client
        elif client.wait(COMMAND_TIMEOUT_S) != 0:
            raise NotSubmitted(said.read_text())
        numbers = poll(lambda: run("squeue", "-h", "-n", self.name, "-o", "%F").stdout.split(), bool, patience_s)
        if not numbers:
            raise NotSubmitted(said.read_text())
        self.number = min(numbers, key=int)

    def operate(self, operation: Operation) -> tuple[int, str]:
        """Returns the command's status and its messages."""
        if operation.verb in ("end", "end step"):
            gate = "script" if operation.verb == "end" else "step"
            os.write(self.gates[f"{gate}.{operation.task or NO_INDEX}"], f"{operation.value}\n".encode())
            return 0, ""
        done = run(*operation_words(operation, self.number))
        return done.returncode, (done.stdout + done.stderr).strip()

    def states(self) -> list[str]:
        """A line for each task in squeue, with what its runs have logged."""
        lines = []
        for row in run("squeue", "-h", "-r", "-t", "all", "-n", self.name, "-o", "%i|%T|%l|%r").stdout.splitlines():
            name, state, limit, reason = row.split("|", 3)
            number, _, index = name.partition("_")
            log = self.folder / f"log.{index or NO_INDEX}"
            events = log.read_text().split() if log.exists() else []
            gate = events[-1] if events else "launch"
            described = describe_task(state, "held" in reason.lower(), minutes(limit), events.count("start"), gate)
            lines.append(f"{name.replace(number, 'J', 1) if number == self.number else name} {described}")
        return sorted(lines)

    def clean_up(self) -> None:
        if self.number:
            run("scancel", self.number)
        # The command of a cancelled salloc may still wait.
        for gate in self.gates.values():
            os.write(gate, b"0\n")
        if self.client:
            try:
                self.client.wait(10)
            except subprocess.TimeoutExpired:
                self.client.kill()
                self.client.wait()


@contextmanager
def submitted(submission: Submission, patience_s: float) -> Iterator[LiveJob]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="job", dir=".", ignore_cleanup_errors=True))).resolve()
        # A process of its own writes the script: one that another thread forks now would keep it busy.
        subprocess.run(["sh", "-c", 'printf %s "$0" >job && chmod +x job', SCRIPT], cwd=folder, check=True)
        gates = {}
        for index in submission.task_indices():
            for name in (f"script.{index}", f"step.{index}"):
                os.mkfifo(folder / name)
                gates[name] = os.open(folder / name, os.O_RDWR)
                stack.callback(os.close, gates[name])
        job = LiveJob(submission, folder, gates)
        stack.callback(job.clean_up)
        job.submit(patience_s)
        yield job
