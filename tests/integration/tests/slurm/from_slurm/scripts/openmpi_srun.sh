#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=2 --output=log
module load openmpi
srun --mpi=pmix ../hello.openmpi
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 4 ranks on 2 hosts
