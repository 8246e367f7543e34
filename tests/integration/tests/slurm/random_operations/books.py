"""Reads what sacct says of an ended job, without what differs from one run or site to the next."""

import grp
import os
import pwd
import re
import time
from functools import cache

from drive import LiveJob, run
from model import INTERACTIVE_KINDS

# Lines by the name of the list that they come from.
Books = dict[str, list[str]]
Row = dict[str, str]

ALL_RUNS = "sacct -D"
LAST_RUNS = "sacct"
XDMOD = "XDMoD's sacct"
FIELDS = ["jobid", "jobidraw", "state", "exitcode", "nodelist"]
# What XDMoD's xdmod-slurm-helper asks for.
XDMOD_OPTIONS = ["--allusers", "--parsable2", "--noheader", "--allocations", "--duplicates"]
XDMOD_FIELDS = (
    "jobid jobidraw cluster partition qos account group gid user uid submit eligible start end elapsed exitcode state "
    "nnodes ncpus reqcpus reqmem reqtres alloctres timelimit nodelist jobname"
).split()
STOP_SIGNALS = ("0:9", "0:15")
TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d"
TASK_RANGES = re.compile(r"(\d+)_\[([\d,-]+)\]")


@cache
def cluster_name() -> str:
    found = re.search(r"^ClusterName *= *(\S+)", run("scontrol", "show", "config").stdout, re.MULTILINE)
    assert found, "scontrol show config names no cluster"
    return found[1]


def single_names(name: str) -> list[str]:
    """Tasks that never started may share a row, as 7_[1-2]."""
    found = TASK_RANGES.fullmatch(name)
    if not found:
        return [name]
    names = []
    for part in found[2].split(","):
        first, _, last = part.partition("-")
        names += [f"{found[1]}_{index}" for index in range(int(first), int(last or first) + 1)]
    return names


def task_of(row: Row) -> str:
    return row["jobid"].partition(".")[0]


def has_started(row: Row) -> bool:
    return row["nodelist"] != "None assigned"


def has_stale_exit_code(row: Row) -> bool:
    """Slurm books what it remembers: the status of the run before, or the signal of a cancel that was booked as 0:0."""
    if "." in row["jobid"]:
        return False
    return not has_started(row) or (row["state"].startswith(("REQUEUED", "CANCELLED")) and row["exitcode"] in STOP_SIGNALS)


def parse(text: str, fields: list[str], is_slurm: bool) -> list[Row]:
    rows = [dict(zip(fields, line.split("|"), strict=True)) for line in text.splitlines()]
    for row in rows:
        if is_slurm and has_stale_exit_code(row):
            row["exitcode"] = "0:0"
    return rows


def rows_by_task(rows: list[Row], job: LiveJob) -> list[Row]:
    """A task's rows keep sacct's order, which is that of its runs."""
    single = []
    for row in rows:
        for name in single_names(row["jobid"]):
            # dc's released sacct prints CANCELLED without the user, and scripts compare that word.
            state = row["state"].removesuffix(f" by {os.getuid()}")
            single.append({**row, "jobid": re.sub(rf"^{job.number}(?!\d)", "J", name), "state": state})
    return sorted(single, key=task_of)


def state_line(row: Row) -> str:
    exit_code = row["exitcode"]
    # Which of Slurm's two signals ends a step depends on timing.
    if "." in row["jobid"] and row["state"].startswith("CANCELLED") and exit_code in STOP_SIGNALS:
        exit_code = "0:SIGNAL"
    return f"{row['jobid']} {row['state']} {exit_code}"


def number_facts(rows: list[Row], job: LiveJob) -> list[str]:
    numbers = {(task_of(row), row["jobidraw"].partition(".")[0]) for row in rows}
    tasks = {task for task, _ in numbers}
    raw = {number for _, number in numbers}
    listed = run("squeue", "-h", "-t", "all", "-n", job.name, "-o", "%A").stdout.split()
    return [
        f"below 2^31: {all(number.isdigit() and int(number) < 2**31 for number in [*raw, *listed])}",
        f"one for each task, and distinct: {len(numbers) == len(tasks) == len(raw)}",
        f"one in sacct is the job's own: {job.number in raw}",
        f"one in squeue is the job's own: {job.number in listed}",
    ]


def xdmod_line(row: Row, job: LiveJob) -> str:
    patterns = {
        "jobidraw": r"\d+",
        "cluster": re.escape(cluster_name()),
        "partition": r"\w+",
        "group": re.escape(grp.getgrgid(os.getgid()).gr_name),
        "gid": str(os.getgid()),
        "user": re.escape(pwd.getpwuid(os.getuid()).pw_name),
        "uid": str(os.getuid()),
        "submit": TIME,
        # Slurm does not always book when a job was released.
        "eligible": f"{TIME}|Unknown",
        "start": TIME,
        "end": TIME,
        "elapsed": r"\d\d:\d\d:\d\d",
        "nodelist": r"[\w.-]+",
        "jobname": re.escape(job.name),
    }
    values = []
    for name, value in row.items():
        is_masked = name in patterns and re.fullmatch(patterns[name], value)
        values.append(name.upper() if is_masked else value)
    return "|".join(values)


def lacks_start_time(line: str) -> bool:
    """Takes a line of `xdmod_lines`, which lists only runs that have started."""
    row = dict(zip(XDMOD_FIELDS, line.split("|"), strict=False))
    return row.get("start") == "None"


def xdmod_lines(job: LiveJob, is_slurm: bool) -> list[str]:
    # XDMoD asks up to the present, which would miss a job of this very second.
    end = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() + 6 * 3600))
    options = ["--clusters", cluster_name(), "--format", ",".join(XDMOD_FIELDS), "--starttime", "1970-01-02T00:00:00", "--endtime", end]
    # Without -j, Slurm loses a run that was held while it ran.
    if is_slurm:
        options += ["-j", job.number]
    done = run("env", "TZ=UTC", "sacct", *XDMOD_OPTIONS, *options)
    rows = [row for row in parse(done.stdout, XDMOD_FIELDS, is_slurm) if row["jobid"].partition("_")[0] == job.number]
    # Slurm's fields of a run that never started depend on timing.
    lines = [xdmod_line(row, job) for row in rows_by_task(rows, job) if has_started(row)]
    return [*lines, f"status {done.returncode}", *done.stderr.splitlines()]


def read_books(job: LiveJob, is_slurm: bool) -> Books:
    sacct = ["sacct", "-nP", "-j", job.number, "-o", ",".join(FIELDS)]
    all_runs = run(*sacct, "-D")
    all_rows = parse(all_runs.stdout, FIELDS, is_slurm)
    last_rows = parse(run(*sacct).stdout, FIELDS, is_slurm)
    books = {
        ALL_RUNS: [*map(state_line, rows_by_task(all_rows, job)), *all_runs.stderr.splitlines()],
        LAST_RUNS: [state_line(row) for row in rows_by_task(last_rows, job)],
        "job numbers": number_facts(all_rows, job),
    }
    if job.submission.kind not in INTERACTIVE_KINDS:
        books[XDMOD] = xdmod_lines(job, is_slurm)
    # The status of a cancelled client depends on timing in Slurm.
    if job.client and not any(line.startswith("J CANCELLED") for line in books[ALL_RUNS]):
        books[f"status of {job.submission.kind}"] = [str(job.client.poll())]
    return books
