#!/usr/bin/env python3
#SBATCH -o log -n 2
import os, subprocess
print(os.environ["SLURM_NTASKS"], subprocess.check_output(["srun", "echo", "task"], text=True).split())
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> 2 ['task', 'task']
