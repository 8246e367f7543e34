#!/bin/bash
#SBATCH --job-name=chain --output=log --open-mode=append
echo "round $1 with ${SLURM_NTASKS-unset} tasks"
[ "$1" = 3 ] || sbatch -Q --dependency=singleton job.sh $(($1 + 1))
#$ submit job.sh 1; gone
#> Submitted batch job ID
#> --- log
#> round 1 with unset tasks
#> round 2 with unset tasks
#> round 3 with unset tasks
