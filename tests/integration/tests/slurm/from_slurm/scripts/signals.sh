#!/bin/bash
#SBATCH -o log
trap 'echo script got USR1; touch got' USR1
srun bash -c 'trap "echo step got USR2; exit" USR2; touch ready; while sleep 0.05; do :; done 2>/dev/null; sleep 9' &
until wait; do :; done
#$ submit job.sh; appears ready; scancel --batch --signal=USR1 "$job"; appears got; scancel -s USR2 "$job"; ended
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- got
#> --- log
#> script got USR1
#> step got USR2
#> --- ready
