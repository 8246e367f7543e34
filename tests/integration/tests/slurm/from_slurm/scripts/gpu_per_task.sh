#!/bin/bash
#SBATCH --ntasks=2 --gpus-per-task=1 --gpu-bind=per_task:1 --output=log
srun -l printenv CUDA_VISIBLE_DEVICES | sort
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 0: 0
#> 1: 1
