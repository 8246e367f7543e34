"""Seeded random sequences: one job, and operations on it that leave it ended."""

import random
from dataclasses import dataclass

from model import ARRAY_TASKS, Job, Kind, Operation, Start, Submission, Task, Verb

# Consecutive seeds take these in turn, so that a few sequences have all kinds.
KINDS: list[Kind] = ["script", "array", "no-requeue", "array", "srun", "script", "array", "salloc"]
STARTS: dict[Start, int] = {"now": 14, "held": 5, "later": 1}
VERBS: dict[Verb, int] = {
    "hold": 2,
    "release": 4,
    "update": 2,
    "suspend": 2,
    "resume": 4,
    "requeue": 3,
    "requeuehold": 2,
    "cancel": 1,
    "end": 4,
    "cancel step": 2,
    "end step": 4,
}
# How often an operation is kept that is refused or changes nothing.
IDLE_CHANCE = 0.2


@dataclass
class Sequence:
    seed: int
    submission: Submission
    operations: list[Operation]


def is_comparable(operation: Operation, task: Task) -> bool:
    """Whether the operation can be carried out, and Slurm's answer is one that dc should give."""
    verb = operation.verb
    if verb == "end":
        return task.state == "RUNNING" and task.gate == "script"
    if verb in ("cancel step", "end step"):
        return task.state == "RUNNING" and task.gate == "step"
    # dc gives an array's new time limit to its ended tasks too, so that one which has timed out can be requeued with it.
    if verb == "update" and task.submission.kind == "array" and operation.task is None and task.has_ended():
        return False
    if task.submission.kind == "array" and task.runs == 0:
        # Slurm has one record for the tasks that have not started, and forgets a task that is cancelled out of it.
        if verb == "cancel" and operation.task is not None:
            return False
        if verb in ("requeue", "requeuehold") and task.has_ended():
            return False
    # Slurm marks both a hold and a suspension with priority 0, so that one undoes the other, and a requeue holds.
    if verb == "requeue" and task.can_be_requeued():
        return task.state != "SUSPENDED" and not task.was_cancelled_suspended
    # The release of an array also reaches a task that has ended while it was held. In Slurm that task stays held.
    if verb == "release" and task.submission.kind == "array" and operation.task is None:
        if task.has_ended() and task.is_held:
            return False
    if verb in ("hold", "release"):
        return task.state != "SUSPENDED"
    if verb == "suspend":
        return not (task.state == "RUNNING" and task.is_held)
    return True


def random_operation(rng: random.Random, submission: Submission) -> Operation:
    verb = rng.choices(list(VERBS), list(VERBS.values()))[0]
    task = None
    if submission.kind == "array" and (verb in ("end", "cancel step", "end step") or rng.random() < 0.7):
        task = rng.choice(ARRAY_TASKS)
    if verb == "update":
        return Operation(verb, task, rng.choice([70, 90, 150]))
    if verb in ("end", "end step"):
        return Operation(verb, task, rng.choice([0, 0, 3, 7]))
    return Operation(verb, task)


def random_sequence(seed: int) -> Sequence:
    rng = random.Random(seed)
    kind = KINDS[seed % len(KINDS)]
    start = rng.choices(list(STARTS), list(STARTS.values()))[0]
    submission = Submission(kind, start, has_steps=kind != "srun" and rng.random() < 0.5)
    job = Job(submission)
    operations: list[Operation] = []
    length = rng.randint(4, 9)
    while len(operations) < length:
        operation = random_operation(rng, submission)
        if not all(is_comparable(operation, task) for task in job.named_by(operation)):
            continue
        before = repr(job)
        job.apply(operation)
        if repr(job) != before or rng.random() < IDLE_CHANCE:
            operations.append(operation)
    if not all(task.has_ended() for task in job.tasks.values()):
        operations.append(Operation("cancel"))
    return Sequence(seed, submission, operations)
