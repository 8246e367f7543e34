#!/bin/sh
echo "${SLURM_JOB_NAME:-sbatch}"
#$ run -o wrapped --wrap 'echo $SLURM_JOB_NAME | tr a-z A-Z'
#$ run -o piped <job.sh
#$ run -o named job.sh
#$ sbatch --parsable -H job.sh | tr -d 0-9 | wc -c; scancel -n job.sh
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> 1
#> --- named
#> job.sh
#> --- piped
#> sbatch
#> --- wrapped
#> WRAP
