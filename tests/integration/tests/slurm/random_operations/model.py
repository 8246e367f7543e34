"""What Slurm 22.05 does to a job, as far as is needed to choose operations and to know what to wait for.

dc is compared with Slurm's recorded answers, never with this model.
"""

from dataclasses import dataclass, field
from typing import Literal, Optional

Kind = Literal["script", "no-requeue", "array", "srun", "salloc"]
Start = Literal["now", "held", "later"]
Verb = Literal["hold", "release", "update", "suspend", "resume", "requeue", "requeuehold", "cancel", "end", "cancel step", "end step"]
# The gate at which a run waits.
Gate = Literal["step", "script"]

INTERACTIVE_KINDS = ("srun", "salloc")
ARRAY_TASKS = (1, 2, 3)
# The index of the only task of a job that is no array.
NO_INDEX = 0
FIRST_LIMIT_MINUTES = 120
ENDED_STATES = ("COMPLETED", "FAILED", "CANCELLED")


@dataclass(frozen=True)
class Submission:
    kind: Kind
    start: Start
    has_steps: bool

    def task_indices(self) -> tuple[int, ...]:
        return ARRAY_TASKS if self.kind == "array" else (NO_INDEX,)

    def step_names(self) -> list[str]:
        if self.kind == "srun":
            return ["0"]
        names = [] if self.kind == "salloc" else ["batch"]
        return [*names, "0", "1"] if self.has_steps else names


@dataclass(frozen=True)
class Operation:
    verb: Verb
    # None names the whole job.
    task: Optional[int] = None
    # The minutes of an update, or the status of an end.
    value: int = 0


def describe_task(state: str, is_held: bool, limit_minutes: str, runs: int, gate: str) -> str:
    words = [state, f"limit {limit_minutes}", f"runs {runs}"]
    if state == "PENDING" and is_held:
        words.append("held")
    if state in ("RUNNING", "SUSPENDED"):
        words.append(f"in its {gate}")
    return ", ".join(words)


@dataclass
class Task:
    submission: Submission
    is_held: bool
    state: str = "PENDING"
    limit_minutes: int = FIRST_LIMIT_MINUTES
    runs: int = 0
    # For each run before a requeue, whether it had started.
    earlier_runs: list[bool] = field(default_factory=list)
    gate: Gate = "script"
    was_cancelled_suspended: bool = False

    def describe(self) -> str:
        return describe_task(self.state, self.is_held, str(self.limit_minutes), self.runs, self.gate)

    def has_started(self) -> bool:
        return self.runs > sum(self.earlier_runs)

    def has_ended(self) -> bool:
        return self.state in ENDED_STATES

    def can_be_requeued(self) -> bool:
        return self.submission.kind in ("script", "array") and self.state != "PENDING"

    def maybe_start(self) -> None:
        if self.state == "PENDING" and not self.is_held and self.submission.start != "later":
            self.state = "RUNNING"
            self.runs += 1
            self.gate = "step" if self.submission.has_steps else "script"

    def apply(self, operation: Operation) -> None:
        verb = operation.verb
        if verb in ("requeue", "requeuehold"):
            if self.can_be_requeued():
                self.state = "PENDING"
                self.earlier_runs.append(self.has_started())
                self.was_cancelled_suspended = False
                self.is_held = self.is_held or verb == "requeuehold"
        elif self.has_ended():
            return
        elif verb in ("hold", "release"):
            self.is_held = verb == "hold"
        elif verb == "update":
            self.limit_minutes = operation.value
        elif verb == "suspend" and self.state == "RUNNING":
            self.state = "SUSPENDED"
        elif verb == "resume" and self.state == "SUSPENDED":
            self.state = "RUNNING"
        elif verb == "cancel":
            self.was_cancelled_suspended = self.state == "SUSPENDED"
            self.state = "CANCELLED"
        elif verb == "end":
            self.state = "FAILED" if operation.value else "COMPLETED"
        elif verb in ("cancel step", "end step"):
            self.gate = "script"
        self.maybe_start()


@dataclass
class Job:
    submission: Submission
    tasks: dict[int, Task] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for index in self.submission.task_indices():
            self.tasks[index] = Task(self.submission, is_held=self.submission.start == "held")
            self.tasks[index].maybe_start()

    def named_by(self, operation: Operation) -> list[Task]:
        if operation.task is None:
            return list(self.tasks.values())
        return [self.tasks[operation.task]]

    def apply(self, operation: Operation) -> None:
        for task in self.named_by(operation):
            task.apply(operation)

    def describe(self) -> list[str]:
        return [f"{task_name('J', index)} {task.describe()}" for index, task in self.tasks.items()]

    def row_names(self, has_all_runs: bool) -> list[str]:
        """The JobID of each of sacct's rows."""
        names = []
        for index, task in self.tasks.items():
            name = task_name("J", index)
            earlier_runs = task.earlier_runs if has_all_runs else []
            for has_started in [*earlier_runs, task.has_started()]:
                names.append(name)
                if has_started:
                    names += [f"{name}.{step}" for step in self.submission.step_names()]
        return names


def task_name(job: str, index: Optional[int]) -> str:
    return f"{job}_{index}" if index else job
