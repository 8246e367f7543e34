#!/bin/bash
#SBATCH -N2 -n2 -o log
srun --kill-on-bad-exit=1 sh -c '[ $SLURM_PROCID = 0 ] && exit 3; sleep 60; echo survived' || echo failed
srun --wait=1 sh -c '[ $SLURM_PROCID = 0 ] && exit; sleep 60; echo survived' || echo failed
srun sh -c '[ $SLURM_PROCID = 0 ] && { touch over; exit 3; }; until [ -e over ]; do sleep 0.05; done; sleep 0.3; echo survived'
#> Submitted batch job ID
#> FAILED 3:0
#> --- log
#> failed
#> failed
#> survived
#> --- over
