#!/bin/bash
#SBATCH --partition=gpu --gres=gpu:2 --mem-per-gpu=500 --ntasks=2 --output=log
echo "$CUDA_VISIBLE_DEVICES on $(hostname): $SLURM_GPUS_ON_NODE"
srun printenv CUDA_VISIBLE_DEVICES
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 0,1 on n4: 2
#> 0,1
#> 0,1
