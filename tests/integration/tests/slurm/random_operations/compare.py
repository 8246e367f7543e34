"""Records random operations on jobs under Slurm, and checks that dc answers alike.

After each operation its status and squeue's states are compared, and at the end sacct's rows. The job's number is
written J. Jobs run in folders below the current directory, which the nodes must share. The caller must be an operator.
"""

import argparse
import difflib
import json
import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Optional

from books import ALL_RUNS, LAST_RUNS, XDMOD, Books, lacks_start_time, read_books
from drive import LiveJob, NotSubmitted, operation_words, poll, submit_words, submitted
from generate import Sequence, random_sequence
from model import Job, Operation, Submission

# Each takes up to six CPUs and 600 MB.
SEQUENCES_AT_ONCE = 24
# Slurm's database tells a job's runs apart by the second of their submission.
REQUEUE_PAUSE_S = 2
# Once a sequence has failed, waiting longer could only shorten its report.
PATIENCE_AFTER_FAULT_S = 3
# The share of sequences in which Slurm may do something else than model.py says. They are not compared.
MAX_UNRECORDED = 0.05
RECORDING_ATTEMPTS = 3
# Slurm sends records to its database every five seconds.
BOOKING_PATIENCE_S = 20


class NotForeseen(Exception):
    def __init__(self, faults: dict[int, list[str]]) -> None:
        self.faults = faults


@dataclass
class Recording:
    sequence: Sequence
    # One for each operation.
    statuses: list[int]
    # Before the first operation, and after each.
    states: list[list[str]]
    books: Books

    @staticmethod
    def from_json(line: str) -> "Recording":
        fields = json.loads(line)
        sequence = fields.pop("sequence")
        operations = [Operation(**operation) for operation in sequence["operations"]]
        return Recording(Sequence(sequence["seed"], Submission(**sequence["submission"]), operations), **fields)


def report(sequence: Sequence, faults: dict[int, list[str]]) -> None:
    """Prints the commands up to the last fault. Faults are keyed by the number of operations before them."""
    commands = [submit_words(sequence.submission), *(operation_words(operation, "J") for operation in sequence.operations)]
    lines = [f"seed {sequence.seed}:"]
    for done, words in enumerate(commands[: max(faults) + 1]):
        lines.append(f"    {' '.join(words)}")
        lines += [f"        {fault}" for fault in faults.get(done, [])]
    print("\n".join(lines) + "\n", end="", flush=True)


def differences(what: str, wanted: list[str], seen: list[str], sides: str = "- Slurm, + dc") -> list[str]:
    if seen == wanted:
        return []
    lines = [line for line in difflib.ndiff(wanted, seen) if not line.startswith("?")]
    return [f"{what} differs ({sides}):", *lines]


def await_states(job: LiveJob, wanted: list[str], patience_s: float) -> list[str]:
    return poll(job.states, lambda seen: seen == wanted, patience_s)


def are_complete(books: Books, model: Job) -> bool:
    """Slurm books late. When a waiting task is split from its array, it sometimes loses or repeats rows for good."""
    for name in (ALL_RUNS, LAST_RUNS):
        rows = [line.split() for line in books[name]]
        if [row[0] for row in rows] != model.row_names(has_all_runs=name == ALL_RUNS):
            return False
        if any(row[1] in ("PENDING", "RUNNING", "SUSPENDED") for row in rows):
            return False
        # On a loaded machine, Slurm sometimes books a failed salloc without its exit code.
        if any(row[1:] == ["FAILED", "0:0"] for row in rows):
            return False
    # A stand-in for a job of which the database has only heard through a step.
    if any(line.endswith("|allocation") for line in books.get(XDMOD, [])):
        return False
    # Slurm sometimes books a requeued run without its start time, although the script has logged its start.
    if any(lacks_start_time(line) for line in books.get(XDMOD, [])):
        return False
    # The status of an srun or salloc that still runs.
    return ["None"] not in books.values()


def try_record(sequence: Sequence, patience_s: float) -> Recording:
    model = Job(sequence.submission)
    recording = Recording(sequence, [], [], {})
    with submitted(sequence.submission, patience_s) as job:
        for done, operation in enumerate([None, *sequence.operations]):
            if operation:
                if operation.verb in ("requeue", "requeuehold"):
                    time.sleep(REQUEUE_PAUSE_S)
                status, _ = job.operate(operation)
                # Now and then scancel ends a step, and fails because it is gone. The states below show that it worked.
                recording.statuses.append(0 if operation.verb == "cancel step" else status)
                model.apply(operation)
            states = await_states(job, model.describe(), patience_s)
            if states != model.describe():
                raise NotForeseen({done: differences("squeue", model.describe(), states, "- model.py, + Slurm")})
            recording.states.append(states)
        poll(lambda: read_books(job, is_slurm=True), lambda seen: are_complete(seen, model), BOOKING_PATIENCE_S)
        # The lists above were read one after the other, the first ones perhaps too early.
        recording.books = read_books(job, is_slurm=True)
    if not are_complete(recording.books, model):
        raise NotForeseen({len(sequence.operations): ["Slurm has lost or repeated rows, or lost a value:", *recording.books[ALL_RUNS]]})
    return recording


def record_sequence(sequence: Sequence, patience_s: float) -> Optional[Recording]:
    for _ in range(RECORDING_ATTEMPTS):
        try:
            return try_record(sequence, patience_s)
        except NotForeseen as error:
            faults = error.faults
    report(sequence, faults)
    return None


def find_faults(job: LiveJob, slurm: Recording, patience_s: float) -> dict[int, list[str]]:
    """Stops at the first difference of states, since later operations would then mean something else."""
    faults: dict[int, list[str]] = {}
    operations = slurm.sequence.operations
    for done, operation in enumerate([None, *operations]):
        if operation:
            status, message = job.operate(operation)
            if status != slurm.statuses[done - 1]:
                faults[done] = [f"the status is {status}, and under Slurm {slurm.statuses[done - 1]}", *message.splitlines()]
        states = await_states(job, slurm.states[done], PATIENCE_AFTER_FAULT_S if done in faults else patience_s)
        if states != slurm.states[done]:
            faults.setdefault(done, []).extend(differences("squeue", slurm.states[done], states))
            return faults
    books = poll(lambda: read_books(job, is_slurm=False), lambda seen: seen == slurm.books, patience_s)
    for name, wanted in slurm.books.items():
        if books.get(name, []) != wanted:
            faults.setdefault(len(operations), []).extend(differences(name, wanted, books.get(name, [])))
    return faults


def check_sequence(slurm: Recording, patience_s: float) -> bool:
    try:
        with submitted(slurm.sequence.submission, patience_s) as job:
            faults = find_faults(job, slurm, patience_s)
    except NotSubmitted as error:
        faults = {0: ["there is no such job", *str(error).splitlines()]}
    if faults:
        report(slurm.sequence, faults)
    return not faults


def record(file: Path, seeds: range, patience_s: float) -> bool:
    with ThreadPoolExecutor(SEQUENCES_AT_ONCE) as pool:
        results = list(pool.map(lambda seed: record_sequence(random_sequence(seed), patience_s), seeds))
    recordings = [recording for recording in results if recording]
    file.write_text("".join(json.dumps(asdict(recording), separators=(",", ":")) + "\n" for recording in recordings))
    unrecorded = len(seeds) - len(recordings)
    print(f"trust: operations, not foreseen under Slurm: {unrecorded} sequences")
    return unrecorded <= MAX_UNRECORDED * len(seeds)


def check(file: Path, seeds: list[int], patience_s: float) -> bool:
    recordings = [Recording.from_json(line) for line in file.read_text().splitlines()]
    if seeds:
        recordings = [recording for recording in recordings if recording.sequence.seed in seeds]
    with ThreadPoolExecutor(SEQUENCES_AT_ONCE) as pool:
        results = list(pool.map(lambda recording: check_sequence(recording, patience_s), recordings))
    outcomes: Counter[str] = Counter()
    for recording, is_equal in zip(recordings, results):
        outcomes[f"{recording.sequence.submission.kind}, {'as in Slurm' if is_equal else 'wrong'}"] += 1
    for outcome, count in sorted(outcomes.items()):
        print(f"trust: operations on {outcome}: {count} sequences")
    return bool(results) and all(results)


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--patience", type=float, default=120, help="seconds to wait for a state")
    parser.add_argument("commands", type=Path, help="the directory of sbatch and the other commands")
    parser.add_argument("file", type=Path, help="Slurm's answers")
    modes = parser.add_subparsers(dest="mode", required=True)
    record_mode = modes.add_parser("record", help="under Slurm")
    record_mode.add_argument("first_seed", type=int)
    record_mode.add_argument("count", type=int)
    check_mode = modes.add_parser("check", help="under dc")
    check_mode.add_argument("seeds", type=int, nargs="*", help="only these")
    arguments = parser.parse_args()
    if not (arguments.commands / "sbatch").exists():
        parser.error(f"{arguments.commands} has no sbatch")
    os.environ["PATH"] = f"{arguments.commands.resolve()}:{os.environ['PATH']}"
    if arguments.mode == "record":
        return record(arguments.file, range(arguments.first_seed, arguments.first_seed + arguments.count), arguments.patience)
    return check(arguments.file, arguments.seeds, arguments.patience)


if __name__ == "__main__":
    sys.exit(not main())
