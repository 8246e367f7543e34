#!/bin/bash
#SBATCH -o log
kill -USR1 $$
#> Submitted batch job ID
#> FAILED 0:10
#> --- log
