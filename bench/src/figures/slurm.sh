#!/bin/bash
# usage: slurm.sh all TASKS FEW REPEATS, on the login host of a Slurm with four idle nodes of two cores.
# Prints a line for each measurement: its name, how many tasks, microseconds, and RPCs of slurmctld.
set -euo pipefail
export LC_ALL=C
tasks=$2 few=$3 repeats=$4

# Without those of sdiag itself.
rpcs() {
    sdiag | awk '/by user/ { over = 1 } !over && /count:/ && !/STATS_INFO/ { sub(/.*count:/, ""); n += $1 } END { print n }'
}

# measure NAME COUNT COMMAND...: until the command's end, or the time that it has left in `ended`.
measure() {
    local before began ended=
    before=$(rpcs)
    began=${EPOCHREALTIME/.}
    "${@:3}" >&2
    : "${ended:=${EPOCHREALTIME/.}}"
    echo "$1 $2 $((ended - began)) $(($(rpcs) - before))" >>figures
}

first_rank() {
    ended=$(dcrun -q -N 4 date +%s%6N | sort | sed -n 1p)
}

# With the start and the end of the daemons.
subtasks() {
    dcrun -q -n "$tasks" /bin/true
    "$DC_SLURM" end
}

# sbatch --wait looks too seldom: the last task ends the wait.
array() {
    mkfifo ends && exec 3<>ends
    sbatch -Q --array="1-$few" -o /dev/null --wrap '/bin/true; echo >ends'
    head -c "$few" <&3 >/dev/null
}

# Both launchers run the same blocks, without checkpoints. Ranks of different nodes share this machine's cores.
# Each gets both cores of its node: dc would confine all four to CPU 0 otherwise, and this Slurm confines nothing.
shallow() {
    local mask=$SOURCE/examples/ocean/sea-mask-1deg.pbm turn
    export OMPI_MCA_mpi_yield_when_idle=1 DC_CHECKPOINT_INTERVAL=3600
    make -sC "$SOURCE/examples/shallow" MPICC=mpicc.openmpi DC_LIB="${PATH%%:*}" OUT="$PWD" "$PWD/shallow"
    dcrun -q -n 4 --domain "$mask" sh -c 'export -p | grep -E " DC_(SUBTASK|CELLS|BLOCK|GRID|DOMAIN.*)=" >block.$DC_SUBTASK'
    for ((turn = 0; turn < repeats; turn += 2)); do
        measure shallow 1 dcrun -q -N 4 -n 4 -c 2 --domain "$mask" ./shallow 6
        measure pmix 1 srun --overlap --mpi=pmix -N4 -n4 -c2 sh -c '. ./block.$SLURM_PROCID; DC_SPOOL=$(mktemp -d) exec ./shallow 6'
    done
}

allocation() {
    for _ in $(seq "$repeats"); do
        measure srun 1 srun -N4 -n4 true
        measure first 1 first_rank
        "$DC_SLURM" end
    done
    measure dcrun "$tasks" subtasks
    measure steps "$few" xargs -a <(seq "$few") -P8 -n1 srun -Q --overlap -N1 -n1 /bin/true
    if command -v parallel; then
        measure parallel "$tasks" parallel --will-cite -j8 -a <(seq "$tasks") /bin/true
    fi
    if command -v mpicc.openmpi && [[ $(srun --mpi=list 2>&1) == *pmix* ]]; then
        shallow
    fi
    DC_SCHED=$("$DC_SLURM" | sed -n 1p) measure dcbatch "$tasks" dcbatch -W -a "1-$tasks" -o /dev/null --wrap /bin/true
    "$DC_SLURM" end
}

if [ "$1" = all ]; then
    measure array "$few" array
    # Polling for the job's end would count as RPCs.
    mkfifo over
    sbatch -Q -N4 -n8 -t 30 -o job.out --wrap "$0 allocation $tasks $few $repeats; echo \$? >over"
    [ "$(<over)" = 0 ] || { cat figures job.out >&2 && exit 1; }
    cat figures
else
    allocation
fi
