#!/bin/bash
#SBATCH -o log
trap 'echo cleaning up; exit 0' TERM
sleep 60 &
touch ready
wait
#$ submit job.sh; appears ready; scancel "$job"; ended | cut -d' ' -f1
#> Submitted batch job ID
#> CANCELLED
#> --- log
#> cleaning up
#> --- ready
