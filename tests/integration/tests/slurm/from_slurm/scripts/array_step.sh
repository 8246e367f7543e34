#!/bin/bash
#SBATCH -o /dev/null
[ "$SLURM_ARRAY_TASK_ID" != 1 ] || echo "$1 $SLURM_ARRAY_TASK_STEP" >>steps
#$ for tasks in 1,3-6:3 1,3 1-3:2,6-9:3%2; do sbatch -QW -a "$tasks" job.sh "$tasks"; done
#> --- steps
#> 1,3-6:3 3
#> 1,3 1
#> 1-3:2,6-9:3%2 2
