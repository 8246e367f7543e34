#!/bin/bash
#SBATCH -N1 -n1 -o log
mkfifo pipe
srun --overlap cat pipe &
srun --overlap --jobid="$SLURM_JOB_ID" sh -c 'echo through >pipe'
wait
rm pipe
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> through
