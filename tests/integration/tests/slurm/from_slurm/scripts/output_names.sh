#!/bin/bash
#SBATCH -J names
#SBATCH -o %x.%J.out
#SBATCH -e %x-%u-%j-100%%.err
#SBATCH -t 5
echo out
echo err >&2
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- names-root-ID-100%.err
#> err
#> --- names.ID.out
#> out
