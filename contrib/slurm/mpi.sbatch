#!/bin/bash
#SBATCH --job-name=ocean-mpi
#SBATCH --nodes=4 --ntasks-per-node=48
#SBATCH --time=02:00:00
#SBATCH --no-kill
#SBATCH --signal=B:TERM@90
#SBATCH --open-mode=append

# One MPI job of a rank for each task, on all nodes. dcrun starts the ranks itself: no module of an mpirun is needed.
# After the loss of a node it goes on from its checkpoints with fewer ranks, down to half of them. If that node ran this
# script, Slurm queues the script again, and --continue finds the checkpoints; its directory is removed after a success.
exec dcrun --continue "mpi-$SLURM_JOB_ID.job" -n "$(((SLURM_NTASKS + 1) / 2))-$SLURM_NTASKS" ./mpi-kernel
