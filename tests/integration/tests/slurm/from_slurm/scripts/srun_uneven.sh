#!/bin/bash
#SBATCH -N3 -n10 -o log
echo "$SLURM_NTASKS $SLURM_NNODES"
srun hostname | sort | uniq -c | awk '{ tasks += $1 } END { print tasks, "tasks on", NR, "nodes" }'
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 10 3
#> 10 tasks on 3 nodes
