#!/bin/bash
#SBATCH -N3 --ntasks-per-node=4 -o log
srun -N1 -n1 hostname
srun -N1 -n2 -w n4 hostname
srun -N2 -n2 --exclude=n2 hostname | sort
srun -n6 -c2 --label hostname | sort
srun -n6 -m cyclic -l hostname | sort
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- log
#> n2
#> n4
#> n4
#> n3
#> n4
#> 0: n2
#> 1: n2
#> 2: n3
#> 3: n3
#> 4: n4
#> 5: n4
#> 0: n2
#> 1: n3
#> 2: n4
#> 3: n2
#> 4: n3
#> 5: n4
