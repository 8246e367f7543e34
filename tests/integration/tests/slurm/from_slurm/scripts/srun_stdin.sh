#!/bin/bash
#SBATCH -N2 -n2 -o log
seq 3 | srun -l wc -l | sort
seq 3 | srun -l --input=0 sh -c '[ $SLURM_PROCID = 0 ] && wc -l || true'
seq 3 | srun -l --input=none wc -l | sort
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 0: 3
#> 1: 3
#> 0: 3
#> 0: 0
#> 1: 0
