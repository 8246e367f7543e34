#!/bin/bash
#SBATCH --job-name=ocean
#SBATCH --nodes=4 --ntasks-per-node=48
#SBATCH --time=02:00:00
#SBATCH --no-kill
#SBATCH --signal=B:TERM@90

# dcrun on all nodes of this allocation.
exec dcrun -n "$SLURM_NTASKS" --domain sea-mask.pbm --merge grid:sst.npy ./kernel
