#!/bin/bash
#SBATCH -a 1-2%1 -o /dev/null
until [ -e "go$SLURM_ARRAY_TASK_ID" ]; do sleep 0.05; done
#$ submit job.sh; array=$job; reaches RUNNING "${array}_1"
#$ submit -d "after:$array" -o /dev/null --wrap 'test -e go1'; waits_for Dependency
#$ touch go1; ended; touch go2
#> Submitted batch job ID
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- go1
#> --- go2
