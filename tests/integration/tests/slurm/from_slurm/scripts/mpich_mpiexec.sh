#!/bin/bash
#SBATCH --nodes=3 --ntasks-per-node=2 --output=log
module load mpich
mpiexec sh -c 'echo $PMI_RANK of $PMI_SIZE on $(hostname)' | sort
# Over several hosts MPICH 4.0 often hangs in MPI_Finalize.
mpiexec -n 2 ../hello.mpich
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 0 of 6 on n2
#> 1 of 6 on n2
#> 2 of 6 on n3
#> 3 of 6 on n3
#> 4 of 6 on n4
#> 5 of 6 on n4
#> 2 ranks on 1 hosts
