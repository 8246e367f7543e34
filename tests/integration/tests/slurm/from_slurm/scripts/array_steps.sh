#!/bin/bash
#SBATCH -a 0,1 -n2 -o %A_%3a.out
srun -o %A_%a_%t.task sh -c 'echo $SLURM_ARRAY_TASK_ID $SLURM_PROCID'
srun -n1 -o %j.own echo own
cat "$SLURM_JOB_ID.own" && rm "$SLURM_JOB_ID.own"
#> Submitted batch job ID
#> COMPLETED 0:0
#> COMPLETED 0:0
#> --- ID_000.out
#> own
#> --- ID_001.out
#> own
#> --- ID_0_0.task
#> 0 0
#> --- ID_0_1.task
#> 0 1
#> --- ID_1_0.task
#> 1 0
#> --- ID_1_1.task
#> 1 1
