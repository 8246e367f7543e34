#!/bin/bash
#SBATCH --licenses=matlab:1 --output=/dev/null
mkdir held || echo twice >>clash
sleep 0.3
rmdir held
echo done >>runs
#$ for _ in 1 2 3; do submit job.sh; done; gone
#> Submitted batch job ID
#> Submitted batch job ID
#> Submitted batch job ID
#> --- runs
#> done
#> done
#> done
