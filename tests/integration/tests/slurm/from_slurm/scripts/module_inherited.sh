#!/bin/bash
#SBATCH -o log -N2
python
srun bash -c 'module unload python; echo "${PYTHON_HOME-unloaded}"'
#$ module load python/3.99; run job.sh
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> Python of the module in /opt/python
#> unloaded
#> unloaded
