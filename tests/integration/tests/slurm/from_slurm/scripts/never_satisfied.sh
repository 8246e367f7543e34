#!/bin/bash
#SBATCH -o /dev/null
exit 1
#$ a=$(sbatch --parsable -H job.sh)
#$ submit --kill-on-invalid-dep=yes -d afterok:$a --wrap 'echo ran >ran'
#$ scontrol release "$a"; ended
#> Submitted batch job ID
#> CANCELLED 0:0
