#$ srun -N3 -l hostname | sort
#$ srun -n1 sh -c 'exit 5' 2>/dev/null; echo "status $?"
#$ salloc -Q -N3 --ntasks-per-node=2 -n6 sh -c 'echo $SLURM_NTASKS $SLURM_JOB_NODELIST $(hostname); srun hostname | sort | uniq -c; exit 4'; echo "status $?"
#> 0: n2
#> 1: n3
#> 2: n4
#> status 5
#> 6 n[2-4] n1
#>       2 n2
#>       2 n3
#>       2 n4
#> status 4
