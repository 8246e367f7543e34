#!/bin/bash
#SBATCH -n 6 -o log
# Each task waits for all others.
srun sh -c 'touch here.$SLURM_PROCID; until [ "$(ls here.* | wc -l)" = 6 ]; do sleep 0.05; done'
echo "status $?"
rm here.*
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> status 0
