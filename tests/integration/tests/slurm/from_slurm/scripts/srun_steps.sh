#!/bin/bash
#SBATCH -N2 -n2 -o log
for _ in 1 2 3; do
    srun -N1 -n1 sh -c 'echo $SLURM_STEP_ID $SLURM_STEP_NUM_TASKS $SLURM_JOB_NUM_NODES'
done
srun -N1 -n1 --export=ALL,CASE=3 printenv CASE
srun -N1 -n1 squeue -h -o '%j %T %D'
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 0 1 2
#> 1 1 2
#> 2 1 2
#> 3
#> job.sh RUNNING 2
