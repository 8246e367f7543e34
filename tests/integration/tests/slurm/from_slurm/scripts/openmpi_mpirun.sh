#!/bin/bash
#SBATCH --nodes=3 --ntasks-per-node=2 --output=log
module load openmpi
mpirun ../hello.openmpi
mpirun -np 2 ../hello.openmpi
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 6 ranks on 3 hosts
#> 2 ranks on 1 hosts
