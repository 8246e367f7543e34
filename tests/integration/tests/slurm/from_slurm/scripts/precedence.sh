#!/bin/bash
#SBATCH --job-name=header --output=%x.log
printf '[%s]' "$@"
echo
#$ run job.sh
#$ SBATCH_JOB_NAME=variable run job.sh --nodes=9
#$ SBATCH_JOB_NAME=variable run -J line job.sh 'a b' '' '$HOME'
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- header.log
#> []
#> --- line.log
#> [a b][][$HOME]
#> --- variable.log
#> [--nodes=9]
