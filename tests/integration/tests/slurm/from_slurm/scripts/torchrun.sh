#!/bin/bash
#SBATCH --nodes=3 --ntasks-per-node=1 --cpus-per-task=4 --output=log
nodes=($(scontrol show hostnames "$SLURM_JOB_NODELIST"))
export MASTER_ADDR=${nodes[0]}
getent hosts "$MASTER_ADDR" >/dev/null && echo "${nodes[*]}"
scontrol show hostname | tail -n 1
srun --jobid "$SLURM_JOBID" bash -c 'echo --node_rank $SLURM_PROCID --nnodes $SLURM_NNODES --master_addr $MASTER_ADDR on $(hostname)' | sort
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> n2 n3 n4
#> n4
#> --node_rank 0 --nnodes 3 --master_addr n2 on n2
#> --node_rank 1 --nnodes 3 --master_addr n2 on n3
#> --node_rank 2 --nnodes 3 --master_addr n2 on n4
