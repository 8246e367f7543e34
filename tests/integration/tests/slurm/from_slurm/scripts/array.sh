#!/bin/bash
#SBATCH --array=1-7:3%2 --job-name=sweep
echo "<$SLURM_ARRAY_JOB_ID> $SLURM_ARRAY_TASK_ID of $SLURM_ARRAY_TASK_COUNT, $SLURM_ARRAY_TASK_MIN to $SLURM_ARRAY_TASK_MAX"
mkdir "scratch.$SLURM_JOB_ID" || exit
[ "$SLURM_ARRAY_TASK_ID" != 4 ]
#$ run job.sh; ls -d scratch.* | wc -l
#> Submitted batch job ID
#> COMPLETED 0:0
#> COMPLETED 0:0
#> FAILED 1:0
#> 3
#> --- slurm-ID_1.out
#> <ID> 1 of 3, 1 to 7
#> --- slurm-ID_4.out
#> <ID> 4 of 3, 1 to 7
#> --- slurm-ID_7.out
#> <ID> 7 of 3, 1 to 7
