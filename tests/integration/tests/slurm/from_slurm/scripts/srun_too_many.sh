#!/bin/bash
#SBATCH -N1 -n2 -o log
srun -n 5 echo ran
echo "tasks: $?"
srun -N 2 echo ran
echo "nodes: $?"
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> tasks: 1
#> nodes: 1
