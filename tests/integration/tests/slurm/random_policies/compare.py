"""Records what Slurm admits and starts under random policies, and checks that dc does the same.

usage: compare.py FILE record SEED COUNT | compare.py FILE check

A policy is a list of sacctmgr's commands. Compared are their statuses, the list of associations, the QOS of each job
or its refusal, and how many tasks of each job run. Every QOS has DenyOnLimit, since dc refuses a job that could never
start. The caller must be root. Slurm lets root use any QOS, so there another user submits.
"""

import difflib
import json
import pwd
import random
import re
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any

FIELDS = "Account,User,ParentName,Share,GrpJobs,GrpTRES,GrpSubmit,MaxJobs,MaxTRES,MaxSubmit,MaxWall,QOS,DefaultQOS"
JOBS_OF_A_POLICY = 14
PATIENCE_S = 60
# Slurm's states are taken once they have not changed for this long.
REST_S = 3


def random_limits(rng: random.Random, is_of_qos: bool) -> list[str]:
    def tres() -> str:
        return rng.choice([f"cpu={rng.randint(2, 12)}", f"mem={rng.randint(2, 9)}G", f"cpu={rng.randint(4, 12)},mem=6G"])

    choices = [
        f"GrpTRES={tres()}",
        f"GrpJobs={rng.randint(1, 5)}",
        f"GrpSubmitJobs={rng.randint(3, 12)}",
        f"MaxTRES={tres()}",
        f"MaxWall={rng.choice([30, 60, 120])}",
    ]
    for suffix in ["PU", "PA"] if is_of_qos else [""]:
        choices += [f"MaxJobs{suffix}={rng.randint(1, 5)}", f"MaxSubmitJobs{suffix}={rng.randint(3, 12)}"]
        if is_of_qos:
            choices.append(f"MaxTRES{suffix}={tres()}")
    return rng.sample(choices, rng.randint(0, 2))


def random_policy(rng: random.Random, number: int) -> dict[str, Any]:
    top, left, right, low, high = (f"{name}{number}" for name in ["top", "left", "right", "low", "high"])
    commands = [["add", "qos", name, "Flags=DenyOnLimit", *random_limits(rng, True)] for name in [low, high]]
    commands.append(["add", "account", top, f"qos=normal,{low}", *random_limits(rng, False)])
    for name in [left, right]:
        more = rng.choice([[], [f"qos+={high}"], [f"defaultqos={low}"], [f"fairshare={rng.randint(2, 9)}"]])
        commands.append(["add", "account", name, f"parent={top}", *more, *random_limits(rng, False)])
        more = rng.choice([[], [], [f"qos={high}", f"defaultqos={high}"], [f"qos+={high}"]])
        commands.append(["add", "user", "USER", f"account={name}", *more, *random_limits(rng, False)])
    commands.append(["modify", "account", rng.choice([top, left]), "set", "Fairshare=7", *random_limits(rng, False)])
    commands.append(["add", "account", left])
    jobs = []
    for _ in range(JOBS_OF_A_POLICY):
        job = ["-A", rng.choice([left, left, left, right, right, top]), f"-c{rng.randint(1, 5)}"]
        job += [f"--mem={rng.randint(1, 3)}G", f"-t{rng.choice([20, 20, 50, 100])}"]
        job += rng.choice([[], [], [f"--qos={low}"], [f"--qos={high}"]]) + rng.choice([[], [], [], ["--array=1-3"]])
        jobs.append(job)
    return {"top": top, "accounts": [top, left, right], "qos": [low, high], "commands": commands, "jobs": jobs}


class Site:
    def __init__(self, user: str) -> None:
        self.user = user
        entry = pwd.getpwnam(user)
        as_user = ["setpriv", f"--reuid={entry.pw_uid}", f"--regid={entry.pw_gid}", "--clear-groups"]
        self.as_user = [] if entry.pw_uid == 0 else as_user

    def run(self, *words: str) -> "subprocess.CompletedProcess[str]":
        line = [self.user if word == "USER" else word for word in words]
        return subprocess.run(line, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)

    def rows(self) -> list[list[str]]:
        return [line.split("|") for line in self.run("squeue", "-hr", "-o", "%F|%t|%q").stdout.splitlines()]

    def running(self, ids: list[str]) -> list[int]:
        counts = Counter(job for job, state, _ in self.rows() if state == "R")
        return [counts[job] for job in ids]

    def wait_for_running(self, ids: list[str], wanted: "list[int] | None", rest_s: float) -> list[int]:
        """Waits until the wanted numbers of tasks run, or else until the numbers have rested."""
        deadline = time.monotonic() + (PATIENCE_S if wanted else rest_s)
        seen = self.running(ids)
        while seen != wanted and time.monotonic() < deadline:
            time.sleep(0.1)
            before, seen = seen, self.running(ids)
            if not wanted and seen != before:
                deadline = time.monotonic() + rest_s
        return seen

    def observe(self, policy: dict[str, Any], wanted: "dict[str, Any] | None") -> dict[str, Any]:
        statuses = [self.run("sacctmgr", "-i", *command).returncode for command in policy["commands"]]
        accounts = "account=" + ",".join(policy["accounts"])
        listed = self.run("sacctmgr", "-nP", "show", "assoc", accounts, f"format={FIELDS}").stdout
        associations = sorted(re.sub(rf"(?m)^(\w+)\|{self.user}\|", r"\1|USER|", listed).splitlines())
        if not wanted:
            # The controller learns of changes a moment after the database.
            time.sleep(1)
        ids = []
        for job in policy["jobs"]:
            words = ["sbatch", "--parsable", "-o", "/dev/null", "-D", "/", *job, "--wrap", "exec sleep 600"]
            ids.append(self.run(*self.as_user, *words).stdout.strip())
        qos_of = {job: qos for job, _, qos in self.rows()}
        admitted = [qos_of.get(job, "refused") for job in ids]
        is_comparable = wanted is not None and wanted["admitted"] == admitted
        running = self.wait_for_running(ids, wanted["running"] if wanted and is_comparable else None, REST_S)
        self.run("scancel", "-u", "USER", "-t", "PENDING")
        self.run("scancel", "-u", "USER")
        deadline = time.monotonic() + PATIENCE_S
        while self.rows() and time.monotonic() < deadline:
            time.sleep(0.1)
        return {"statuses": statuses, "associations": associations, "admitted": admitted, "running": running}


def record(file: Path, seed: int, count: int) -> None:
    site = Site("daemon")
    site.run("sacctmgr", "-i", "modify", "qos", "normal", "set", "Flags=DenyOnLimit")
    rng = random.Random(seed)
    with file.open("w") as out:
        for number in range(count):
            policy = random_policy(rng, number)
            print(json.dumps({"policy": policy, "answers": site.observe(policy, None)}), file=out)


def describe(policy: dict[str, Any], answers: dict[str, Any]) -> list[str]:
    jobs = zip(policy["jobs"], answers["admitted"], answers["running"])
    lines = [f"{' '.join(job)}: {qos}, {running} running" for job, qos, running in jobs]
    return [f"statuses {answers['statuses']}", *answers["associations"], *lines]


def check(file: Path) -> None:
    site = Site("root")
    faults = []
    cases = [json.loads(line) for line in file.read_text().splitlines()]
    for case in cases:
        policy, wanted = case["policy"], case["answers"]
        found = site.observe(policy, wanted)
        if found != wanted:
            faults.append("\n".join(" ".join(words) for words in policy["commands"]))
            faults += difflib.ndiff(describe(policy, wanted), describe(policy, found))
        deleted = [site.run("sacctmgr", "-i", "delete", "account", policy["top"])]
        deleted.append(site.run("sacctmgr", "-i", "delete", "qos", ",".join(policy["qos"])))
        faults += [done.stderr for done in deleted if done.returncode != 0]
    if faults or not cases:
        sys.exit("\n".join(faults) or "no policies")
    print(f"trust: {len(cases)} policies with {len(cases) * JOBS_OF_A_POLICY} jobs as in Slurm")


if __name__ == "__main__":
    if sys.argv[2] == "record":
        record(Path(sys.argv[1]), int(sys.argv[3]), int(sys.argv[4]))
    else:
        check(Path(sys.argv[1]))
