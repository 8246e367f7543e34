#!/bin/bash
#SBATCH --job-name=serial
#SBATCH --time=00:10:00
#SBATCH --mem=100M
echo "<$SLURM_JOB_ID> <$SLURM_JOBID> $SLURM_JOB_NAME $SLURM_JOB_PARTITION ${SLURM_NTASKS-unset} $SLURM_MEM_PER_NODE"
[ "$SLURM_SUBMIT_DIR" = "$PWD" ] && echo "in the submit directory of $SLURM_SUBMIT_HOST"
echo to standard error >&2
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- slurm-ID.out
#> <ID> <ID> serial all unset 100
#> in the submit directory of n1
#> to standard error
