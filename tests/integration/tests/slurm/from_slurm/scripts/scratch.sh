#!/bin/bash
#SBATCH -o log
scratch=${TMPDIR:-/tmp}/$USER/$SLURM_JOB_ID
mkdir -p "$scratch" && cd "$scratch" || exit
seq 3 >result
cp result "$SLURM_SUBMIT_DIR/result.$SLURM_JOB_ID"
rm -r "$scratch"
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> --- result.ID
#> 1
#> 2
#> 3
