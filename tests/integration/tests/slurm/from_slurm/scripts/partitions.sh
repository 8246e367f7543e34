#!/bin/bash
#SBATCH --partition=debug,gpu --output=log
echo "$SLURM_JOB_PARTITION $(hostname)"
#$ submit -p debug --exclusive -o /dev/null --wrap 'sleep 60'; reaches RUNNING; first=$job
#$ run job.sh; scancel "$first"
#> Submitted batch job ID
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> gpu n4
