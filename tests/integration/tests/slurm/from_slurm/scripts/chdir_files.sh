#!/bin/bash
#SBATCH -o /dev/null
srun -D work -i in -o out cat
srun -D work -i in%t -o out%t cat
srun -D work -o node%n -e error%s sh -c 'echo output; echo error >&2'
srun -D work -o 'plain%%t' -e 'plain%%j' true
SLURM_WORKING_DIR=work srun touch by-one-variable
SLURM_REMOTE_CWD=work srun touch by-the-other
#$ mkdir -p 100%/work; cd 100%
#$ echo outer | tee in >in0; echo inner | tee work/in >work/in0
#$ run ../job.sh; cd ..
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- 100%/error2
#> error
#> --- 100%/in
#> outer
#> --- 100%/in0
#> outer
#> --- 100%/out
#> outer
#> --- 100%/plain%j
#> --- 100%/work/by-one-variable
#> --- 100%/work/by-the-other
#> --- 100%/work/in
#> inner
#> --- 100%/work/in0
#> inner
#> --- 100%/work/node0
#> output
#> --- 100%/work/out0
#> inner
#> --- 100%/work/plain%t
