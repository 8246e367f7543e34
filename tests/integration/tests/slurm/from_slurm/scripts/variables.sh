#!/bin/bash
#SBATCH --nodes=3 --ntasks-per-node=2 --cpus-per-task=2 --mem-per-cpu=100 --output=log
for name in JOB_NODELIST NODELIST NNODES JOB_NUM_NODES NTASKS NPROCS NTASKS_PER_NODE TASKS_PER_NODE CPUS_PER_TASK \
    CPUS_ON_NODE JOB_CPUS_PER_NODE MEM_PER_CPU PROCID LOCALID NODEID; do
    echo "$name=$(printenv SLURM_$name)"
done
echo "$SLURMD_NODENAME $(hostname)"
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> JOB_NODELIST=n[2-4]
#> NODELIST=n[2-4]
#> NNODES=3
#> JOB_NUM_NODES=3
#> NTASKS=6
#> NPROCS=6
#> NTASKS_PER_NODE=2
#> TASKS_PER_NODE=2(x3)
#> CPUS_PER_TASK=2
#> CPUS_ON_NODE=4
#> JOB_CPUS_PER_NODE=4(x3)
#> MEM_PER_CPU=100
#> PROCID=0
#> LOCALID=0
#> NODEID=0
#> n2 n2
