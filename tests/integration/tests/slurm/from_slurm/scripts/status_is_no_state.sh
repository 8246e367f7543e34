#!/bin/bash
#SBATCH -o log-%x
exit "$1"
#$ run -J a job.sh 124
#$ run -J b job.sh 143
#$ run -J c job.sh 253
#> Submitted batch job ID
#> FAILED 124:0
#> Submitted batch job ID
#> FAILED 143:0
#> Submitted batch job ID
#> FAILED 253:0
#> --- log-a
#> --- log-b
#> --- log-c
