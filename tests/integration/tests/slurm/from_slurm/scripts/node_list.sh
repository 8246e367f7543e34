#!/bin/bash
echo "$SLURM_JOB_NODELIST $SLURM_NNODES"
#$ run -o both -w n3,n4 job.sh
#$ run -o others -N2 -x n3 job.sh
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- both
#> n[3-4] 2
#> --- others
#> n[2,4] 2
