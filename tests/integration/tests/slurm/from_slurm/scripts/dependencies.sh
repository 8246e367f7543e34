#!/bin/bash
#SBATCH -o /dev/null
echo "$SLURM_JOB_NAME" >>order
exit "${1-0}"
#$ a=$(sbatch --parsable -H -J a job.sh)
#$ b=$(sbatch --parsable -J b --depend=afterok:$a job.sh 1)
#$ c=$(sbatch --parsable -J c -d afternotok:$b,afterok:$a job.sh)
#$ d=$(sbatch --parsable -J d -d "afterok:$b?afterany:$c" job.sh)
#$ job=$(sbatch --parsable -J e -d "$d" job.sh)
#$ waits_for Dependency; scontrol release "$a"; ended
#> COMPLETED 0:0
#> --- order
#> a
#> b
#> c
#> d
#> e
