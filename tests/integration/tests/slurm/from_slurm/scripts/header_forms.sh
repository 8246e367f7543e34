#!/bin/bash

  # The options below an indented comment count.
#SBATCH --job=forms   # an abbreviation
#SBATCH --out="a log"
#SBATCH --tasks=2 -c2
##SBATCH --nodes=99
# SBATCH --nodes=99
#SBATCH -N 1
echo "$SLURM_JOB_NAME $SLURM_NTASKS $SLURM_CPUS_PER_TASK $SLURM_CPUS_ON_NODE"
#SBATCH --nodes=99
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- a log
#> forms 2 2 4
