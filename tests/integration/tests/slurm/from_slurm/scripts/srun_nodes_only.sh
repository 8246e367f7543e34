#!/bin/bash
#SBATCH --nodes=3 --exclusive --output=log
echo "${SLURM_NTASKS-unset} $SLURM_CPUS_ON_NODE"
srun hostname | sort
srun --ntasks-per-node=4 hostname | sort | uniq -c
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> unset 4
#> n2
#> n3
#> n4
#>       4 n2
#>       4 n3
#>       4 n4
