#!/bin/bash
#SBATCH -N2 -n2 -c2 -o log
for name in "${!SLURM_@}"; do
    [[ $name = SLURM_JOB_ID || $name = SLURM_CONF ]] || unset "$name"
done
srun -n1 -N1 --cpu-bind=q --cpus-per-task=2 printenv SLURM_CPUS_PER_TASK
srun -l echo task | sort
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 2
#> 0: task
#> 1: task
