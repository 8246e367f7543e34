#!/bin/bash
#SBATCH --time=1 --signal=B:USR1@30 --output=log
trap 'echo warned' USR1
sleep 300 &
until wait; do :; done
echo "not stopped"
#$ submit job.sh; ended | cut -d' ' -f1
#> Submitted batch job ID
#> TIMEOUT
#> --- log
#> warned
