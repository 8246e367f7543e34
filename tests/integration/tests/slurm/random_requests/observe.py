"""Runs a request with the sbatch on PATH, on idle nodes, and collects what its script and tasks see."""

import os
import re
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Optional, TypedDict

from generate import Options, Request, words

Variables = dict[str, str]


class StepResult(TypedDict):
    # Empty if the step did not run.
    tasks: list[Variables]
    message: str


class JobResult(TypedDict):
    script: Variables
    # The CPUs and MiB that sinfo shows as allocated on each of the job's nodes.
    nodes: dict[str, list[int]]
    # squeue's numbers of CPUs and nodes.
    listed: str
    steps: list[StepResult]


VARIABLE = re.compile(r"(?: *(\d+): )?(SLURM\w+|CUDA_VISIBLE_DEVICES|DC_CPUS)=(.*)")


def variables_by_task(text: str) -> list[Variables]:
    tasks: dict[int, Variables] = {}
    for found in filter(None, map(VARIABLE.fullmatch, text.splitlines())):
        tasks.setdefault(int(found[1] or 0), {})[found[2]] = found[3]
    return [tasks[task] for task in sorted(tasks)]


def script_text(header: Options, steps: list[Options], patience_s: int) -> str:
    lines = ["#!/bin/sh", *(f"#SBATCH {word}" for word in words(header)), "env >script"]
    lines += ["sinfo -hN -O nodelist,cpusstate,allocmem >nodes", "squeue -h -j $SLURM_JOB_ID -o '%C %D' >listed"]
    lines += [f"timeout {patience_s} srun -l {' '.join(words(step))} env >{at}.out 2>{at}.err" for at, step in enumerate(steps)]
    return "\n".join([*lines, ": >ended", ""])


def appears(file: Path, patience_s: int) -> bool:
    deadline = time.monotonic() + patience_s
    while not file.exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    return file.exists()


def wait_until_idle() -> None:
    subprocess.run(["sh", "-c", 'while [ -n "$(squeue -h)" ]; do sleep 0.02; done'], timeout=120, check=True)


def read_result(folder: Path, step_count: int) -> JobResult:
    rows = [line.split() for line in (folder / "nodes").read_text().splitlines()]
    return JobResult(
        script=variables_by_task((folder / "script").read_text())[0],
        nodes={name: [int(cpus.split("/")[0]), int(memory)] for name, cpus, memory in rows if not cpus.startswith("0/")},
        listed=(folder / "listed").read_text().strip(),
        steps=[
            StepResult(tasks=variables_by_task((folder / f"{at}.out").read_text()), message=(folder / f"{at}.err").read_text())
            for at in range(step_count)
        ],
    )


NEVER_STARTS = "it is accepted, and never starts"


def run_request(request: Request, patience_s: int) -> tuple[Optional[JobResult], str]:
    """Returns the result, or else the reason. A job or step that waits longer than `patience_s` is given up."""
    with tempfile.TemporaryDirectory(dir=".") as name:
        folder, env = Path(name).resolve(), dict(os.environ)
        (folder / "job").write_text(script_text(request.header, request.steps, patience_s))
        if request.host_file:
            (folder / "hosts").write_text("".join(f"{host}\n" for host in request.host_file))
            env["SLURM_HOSTFILE"] = str(folder / "hosts")
        sbatch = subprocess.run(["sbatch", "--parsable", "job"], cwd=folder, env=env, capture_output=True, text=True)
        if sbatch.returncode != 0:
            return None, sbatch.stderr.strip()
        has_run = appears(folder / "script", patience_s) and appears(folder / "ended", 10 * patience_s)
        if not has_run:
            subprocess.run(["scancel", sbatch.stdout.strip()], check=True)
        wait_until_idle()
        return (read_result(folder, len(request.steps)), "") if has_run else (None, NEVER_STARTS)
