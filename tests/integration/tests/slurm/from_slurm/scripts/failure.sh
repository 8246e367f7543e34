#!/bin/bash -e
#SBATCH --output=log
echo first
sh -c 'exit 7'
echo second
#> Submitted batch job ID
#> FAILED 7:0
#> --- log
#> first
