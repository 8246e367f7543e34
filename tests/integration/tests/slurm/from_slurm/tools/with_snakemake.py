"""Snakemake's Slurm plugin: a chain of rules, a rule that fails, one that runs too long, an interrupt."""

import signal
import subprocess
import sys
from pathlib import Path

from outcomes import queued, shown, until

Path("Snakefile").write_text("""
rule first:
    output: "first"
    threads: 2
    shell: "echo $SLURM_CPUS_PER_TASK > {output}"
rule second:
    input: "first"
    output: "second"
    shell: "cat {input} {input} > {output}"
rule fails:
    output: "fails"
    shell: "exit 3"
rule hangs:
    output: "hangs"
    shell: "touch runs; sleep 600"
""")


def snakemake(target: str, minutes: int = 5) -> "subprocess.Popen[str]":
    options = "--executor slurm --jobs 2 --slurm-init-seconds-before-status-checks 2 --default-resources mem_mb=500"
    command = [sys.executable, "-m", "snakemake", target, *options.split(), f"runtime={minutes}"]
    return subprocess.Popen(command, stderr=subprocess.STDOUT, stdout=subprocess.PIPE, text=True)


run = snakemake("second")
said = run.communicate()[0]
shown("success", run.returncode == 0 and Path("second").read_text() == "2\n2\n", said)

run = snakemake("fails")
said = run.communicate()[0]
shown("failure", run.returncode == 1 and "'FAILED'" in said, said)

run = snakemake("hangs", minutes=1)
said = run.communicate()[0]
shown("time-out", run.returncode == 1 and "'TIMEOUT'" in said, said)

# A shell's background job ignores SIGINT, and Snakemake would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
Path("runs").unlink()
run = snakemake("hangs")
until("the rule's start", Path("runs").exists)
run.send_signal(signal.SIGINT)
said = run.communicate()[0]
until("the cancel", lambda: not queued())
shown("cancel", run.returncode != 0, said)
