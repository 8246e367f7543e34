#!/bin/bash
#SBATCH -o log
greet world
printf '[%s]\n' "$LINES_OF_TEXT" "$EMPTY" "$(printenv odd.name)"
umask
srun -n1 bash -c 'greet step'
#$ greet() { echo "hello $1"; }; export -f greet; umask 027
#$ job=$(env LINES_OF_TEXT=$'one\ntwo' EMPTY= odd.name=kept sbatch --parsable job.sh); ended
#> COMPLETED 0:0
#> --- log
#> hello world
#> [one
#> two]
#> []
#> [kept]
#> 0027
#> hello step
