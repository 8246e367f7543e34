# shellcheck shell=bash
# Functions for the login host of a site under Slurm or dc.
set -euo pipefail
export LC_ALL=C

# hold COUNT OPTION...: submits jobs that do not end. One that is refused counts as not running.
hold() {
    for _ in $(seq "$1"); do
        sbatch -Q -J counted -o /dev/null "${@:2}" --wrap 'exec sleep 600' >&2 || true
    done
}

# occupy OPTION...: starts a job that is not counted.
occupy() {
    hold 1 -J other "$@"
    while [ -n "$(squeue -h -t PD)" ]; do sleep 0.2; done
}

# Prints the number of running jobs once none waits, or none has started for 3 s.
count_running() {
    local before='' waiting
    while waiting=$(squeue -h -t PD -o %i) && [ -n "$waiting" ] && [ "$waiting" != "$before" ]; do
        before=$waiting
        sleep 3
    done
    squeue -h -t R -n counted | wc -l
}

wait_until_empty() {
    while [ -n "$(squeue -h)" ]; do sleep 1; done
}

cancel_all() {
    scancel -t PD -u "$(id -un)"
    scancel -u "$(id -un)"
    wait_until_empty
}

# timed INDEX SECONDS OPTION...: submits a job that notes where it starts. Its limit is as many minutes.
timed() {
    sbatch -Q -p mixed -o /dev/null -t "$2" "${@:3}" >&2 \
        --wrap "echo $1 \$SLURM_JOB_NODELIST \$SLURM_JOB_CPUS_PER_NODE >>starts; exec sleep $2"
}
