#!/bin/bash
#SBATCH --nodes=1 --tasks-per-node=4 --output=log
module load mpich
srun --mpi=pmi2 ../hello.mpich
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 4 ranks on 1 hosts
