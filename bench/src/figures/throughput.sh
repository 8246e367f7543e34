#!/bin/bash
# usage: throughput.sh scripts|array JOBS, on the login host of an idle site with Slurm's commands.
# Prints the microseconds from the first sbatch until the queue is empty.
set -euo pipefail
export LC_ALL=C
kind=$1 jobs=$2

rm -f ends
mkfifo ends
exec 3<>ends
printf '#!/bin/sh\necho >ends\n' >short.sh

began=${EPOCHREALTIME/.}
if [ "$kind" = array ]; then
    sbatch -Q -o /dev/null --array="1-$jobs" short.sh
else
    seq "$jobs" | xargs -P2 -n1 sbatch -Q -o /dev/null short.sh
fi
# Polling would slow the scheduler down, so it begins when all scripts have run.
head -c "$jobs" <&3 >/dev/null
until [ -z "$(squeue -h)" ]; do sleep 0.05; done
echo $((${EPOCHREALTIME/.} - began))
