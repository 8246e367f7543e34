#!/bin/bash
#SBATCH -J files -N2 -n2 -o log
srun --unbuffered --output=%j_%t.out --error=%x_%2t.err sh -c 'echo out $SLURM_PROCID; echo err $SLURM_PROCID >&2'
srun -o step%s echo same
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- ID_0.out
#> out 0
#> --- ID_1.out
#> out 1
#> --- files_00.err
#> err 0
#> --- files_01.err
#> err 1
#> --- log
#> --- step1
#> same
#> same
