#!/bin/bash
#SBATCH --job-name=modules --account=ocean --qos=normal --partition=all --output=log
module purge
module load python/3.99
python
module unload python
echo "${PYTHON_HOME-unloaded}"
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> Python of the module in /opt/python
#> unloaded
