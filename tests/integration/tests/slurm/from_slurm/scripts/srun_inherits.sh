#!/bin/bash
#SBATCH --nodes=3 --ntasks-per-node=2 --output=log
srun sh -c 'echo $SLURM_PROCID $SLURM_LOCALID $SLURM_NODEID $SLURM_NTASKS $SLURMD_NODENAME $(hostname) "<$SLURM_JOB_ID>"' | sort
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 0 0 0 6 n2 n2 <ID>
#> 1 1 0 6 n2 n2 <ID>
#> 2 0 1 6 n3 n3 <ID>
#> 3 1 1 6 n3 n3 <ID>
#> 4 0 2 6 n4 n4 <ID>
#> 5 1 2 6 n4 n4 <ID>
