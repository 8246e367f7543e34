#!/bin/bash
#SBATCH -o log
printf '10%%\r50%%\r'
until [ -e seen ]; do sleep 0.05; done
echo 100%
#$ submit job.sh; eventually grep -qs 50% log; touch seen; ended
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 10%<CR>50%<CR>100%
#> --- seen
