"""usage: compare.py FILE record FIRST_SEED COUNT, under Slurm; then compare.py FILE check THREADS_PER_CORE, under dc.

dc must run what Slurm runs, and keep the promises of meaning.py. If it chooses other nodes, it is tried on Slurm's too.
There it must hold as much, and if it divides that alike, the script and all tasks must see the same.
Where Slurm itself breaks a promise, its result is not compared.
"""

import json
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import Optional

from differences import do_tasks_follow_gpus, is_plain_srun_refused, job_differences, may_be_refused, may_differ_in_size
from generate import NODES, Request, random_request, words
from meaning import broken, job_promises, task_promises
from observe import NEVER_STARTS, JobResult, Variables, run_request

# Slurm lets some impossible jobs and steps wait for ever.
SLURM_PATIENCE_S = 6
DC_PATIENCE_S = 60
# Prefixes of the variables that only Slurm's own programs read, and of the one that dc sets only in scripts.
NOT_RECORDED = tuple(
    "SLURM_CONF SLURM_WORKING_CLUSTER SLURM_STEP_LAUNCHER_PORT SLURM_SRUN_COMM_PORT SLURM_JOB_CPUS_PER_NODE_PACK "
    "SLURM_ARBITRARY_NODELIST SLURMD_TRES_BIND SLURM_CPU_BIND SLURM_TASK_PID".split()
)


def all_variables(job: JobResult) -> list[Variables]:
    return [job["script"], *(task for step in job["steps"] for task in step["tasks"])]


def abridge(job: JobResult) -> None:
    """Leaves each task the variables in which it differs from the one before. An empty value unsets."""
    before: Variables = {}
    for variables in all_variables(job):
        whole = {name: value for name, value in variables.items() if not name.startswith(NOT_RECORDED)}
        whole.update({name: "a path" for name in ("SLURM_SUBMIT_DIR", "SLURM_HOSTFILE") if name in whole})
        variables.clear()
        variables.update({name: whole.get(name, "") for name in sorted({*whole, *before}) if whole.get(name) != before.get(name)})
        before = whole


def restore(job: JobResult) -> None:
    before: Variables = {}
    for variables in all_variables(job):
        before = {name: value for name, value in {**before, **variables}.items() if value}
        variables.clear()
        variables.update(before)


def record(file: Path, first_seed: int, count: int) -> None:
    with file.open("w") as out:
        for request in map(random_request, range(first_seed, first_seed + count)):
            job, _ = run_request(request, SLURM_PATIENCE_S)
            if job:
                abridge(job)
            print(json.dumps([asdict(request), job], separators=(",", ":")), file=out)


def broken_promises(request: Request, job: JobResult, threads: int) -> Iterator[str]:
    yield from broken(job_promises(request.header, job, threads))
    for options, step in zip(request.steps, job["steps"]):
        if step["tasks"]:
            promised = {name: value for name, value in options.items() if f"--{name}={value}, ignoring it" not in step["message"]}
            for what in broken(task_promises(promised, step["tasks"], "overcommit" in request.header)):
                yield f"srun {' '.join(words(options))}: {what}"
        elif "signal" in step["message"] or "error" not in step["message"]:
            yield f"srun {' '.join(words(options))} neither runs nor is refused: {step['message']}"


def totals(job: JobResult) -> list[int]:
    return [len(job["steps"][0]["tasks"]), *map(sum, zip(*job["nodes"].values()))]


def check_request(request: Request, slurm: Optional[JobResult], threads: int) -> tuple[str, list[str]]:
    """Returns how far the request was compared, and dc's faults."""
    dc, why = run_request(request, DC_PATIENCE_S)
    if dc and is_plain_srun_refused(request.header, dc):
        return "its plain srun is refused by dc, as documented", []
    faults = list(broken_promises(request, dc, threads)) if dc else [why] * (why == NEVER_STARTS)
    if not slurm:
        return "met, though Slurm refuses" if dc else "refused by both", faults
    if broken(job_promises(request.header, slurm, threads)):
        return "not met by Slurm", faults
    others = [name for name in NODES if name not in slurm["nodes"]]
    if dc and set(dc["nodes"]) & set(others):
        dc, why = run_request(replace(request, header={**request.header, "exclude": ",".join(others)}), DC_PATIENCE_S)
        faults += broken_promises(request, dc, threads) if dc else []
    if not dc:
        return "refused by dc", [why] * (why == NEVER_STARTS or not may_be_refused(request.header))
    if dc["nodes"] == slurm["nodes"] and not do_tasks_follow_gpus(request.header, slurm, dc):
        return "compared in full", faults + list(job_differences(request, slurm, dc))
    if set(dc["nodes"]) == set(slurm["nodes"]) and totals(dc) != totals(slurm) and not may_differ_in_size(request.header, threads):
        faults.append(f"it holds {dc['nodes']}, and under Slurm {slurm['nodes']}")
    return "met in another shape", faults


def check(file: Path, threads: int) -> bool:
    outcomes: Counter[str] = Counter()
    for fields, slurm in map(json.loads, file.read_text().splitlines()):
        if slurm:
            restore(slurm)
        outcome, faults = check_request(Request(**fields), slurm, threads)
        outcomes["wrong" if faults else outcome] += 1
        if faults:
            print(" ".join(["sbatch", *words(fields["header"]), *fields["host_file"]]), *faults, sep="\n    ", flush=True)
    for outcome, count in sorted(outcomes.items()):
        print(f"trust: {threads} CPUs a core, {outcome}: {count} requests")
    return outcomes["compared in full"] > 0 and not outcomes["wrong"]


if __name__ == "__main__":
    if sys.argv[2] == "record":
        record(Path(sys.argv[1]), int(sys.argv[3]), int(sys.argv[4]))
    else:
        sys.exit(not check(Path(sys.argv[1]), int(sys.argv[3])))
