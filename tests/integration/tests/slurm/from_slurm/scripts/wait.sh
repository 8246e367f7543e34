#!/bin/bash
#SBATCH -o log
exit 3
#$ sbatch -Q --wait job.sh; echo "status $?"
#> status 3
#> --- log
