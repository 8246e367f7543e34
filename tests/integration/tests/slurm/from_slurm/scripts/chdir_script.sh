#!/bin/bash
#SBATCH -o /dev/null
echo outer >>order
#$ mkdir work; sed s/outer/inner/ job.sh >work/job.sh; cp work/job.sh work/only.sh; cp job.sh above.sh
#$ for script in job.sh ./job.sh only.sh above.sh; do sbatch -QW -D work "$script"; done
#$ rm work/*.sh above.sh
#> --- work/order
#> inner
#> outer
#> inner
#> outer
