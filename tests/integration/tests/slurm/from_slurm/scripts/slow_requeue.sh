#!/bin/bash
#SBATCH --requeue --open-mode=append --output=log
echo "restart ${SLURM_RESTART_COUNT-0}"
[ -z "$SLURM_RESTART_COUNT" ] || exit 0
scontrol requeue "$SLURM_JOB_ID"
sleep 300
#$ submit job.sh; eventually grep -qs 'restart 1' log; ended
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> restart 0
#> restart 1
