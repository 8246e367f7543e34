#!/bin/bash
#SBATCH --chdir=work --output=log
echo "${PWD#"$SLURM_SUBMIT_DIR"}"
srun --chdir=/ pwd
#$ mkdir work; run job.sh
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- work/log
#> /work
#> /
