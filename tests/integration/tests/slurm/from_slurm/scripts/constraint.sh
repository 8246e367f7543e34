#!/bin/bash
echo "$SLURM_JOB_NODELIST"
#$ run -o one -C a100 job.sh
#$ run -o and -N2 --constraint='cpu&skylake' job.sh
#$ run -o or -N3 -C 'skylake|a100' job.sh
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- and
#> n[2-3]
#> --- one
#> n4
#> --- or
#> n[2-4]
