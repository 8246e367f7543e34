#!/bin/bash
#SBATCH -o log
echo new
#$ echo old >log; run job.sh
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> new
