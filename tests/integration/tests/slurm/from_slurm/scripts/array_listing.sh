#!/bin/bash
#SBATCH -a 1-5%1 -J list -o /dev/null
sleep 60
#$ submit job.sh; reaches RUNNING "${job}_1"
#$ squeue -h -o '%i %t %r' | ids
#$ scancel "${job}_3"; squeue -h -r -o '%i %K %t' | ids | sort
#$ scancel "$job"; gone
#> Submitted batch job ID
#> ID_[2-5%1] PD JobArrayTaskLimit
#> ID_1 R None
#> ID_1 1 R
#> ID_2 2 PD
#> ID_4 4 PD
#> ID_5 5 PD
