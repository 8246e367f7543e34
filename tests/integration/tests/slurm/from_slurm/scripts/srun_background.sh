#!/bin/bash
#SBATCH --nodes=1 --ntasks=4 --mem-per-cpu=100 --output=log
for case in 1 2 3 4 5 6; do
    srun --exclusive -N1 -n1 sh -c "echo case $case, \$SLURM_NTASKS task >case.$case" &
done
wait
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- case.1
#> case 1, 1 task
#> --- case.2
#> case 2, 1 task
#> --- case.3
#> case 3, 1 task
#> --- case.4
#> case 4, 1 task
#> --- case.5
#> case 5, 1 task
#> --- case.6
#> case 6, 1 task
#> --- log
