#!/bin/bash
#SBATCH -N1 -n3 -o log
srun sh -c 'echo once >>runs; exit $((SLURM_PROCID * 2))'
echo "highest: $?"
srun -n1 sh -c 'echo once >>crashes; kill -KILL $$'
echo "signal: $?"
srun -n1 ./missing 2>/dev/null
echo "missing: $?"
srun false
#> Submitted batch job ID
#> FAILED 1:0
#> --- crashes
#> once
#> --- log
#> highest: 4
#> signal: 137
#> missing: 2
#> --- runs
#> once
#> once
#> once
