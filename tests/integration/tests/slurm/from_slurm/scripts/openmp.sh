#!/bin/bash
#SBATCH --ntasks=1 --cpus-per-task=4 --hint=nomultithread --output=log
export OMP_NUM_THREADS=$SLURM_CPUS_PER_TASK
srun --cpu-bind=cores --cpus-per-task="$SLURM_CPUS_PER_TASK" sh -c 'echo $OMP_NUM_THREADS $SLURM_CPUS_PER_TASK'
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 4 4
