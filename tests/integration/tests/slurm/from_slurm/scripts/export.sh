#!/bin/bash
echo "${OUTER-unset} ${CASE-unset}"
#$ export OUTER=outer
#$ run -o all --export=ALL,CASE=7 job.sh
#$ run -o bare --export=NONE job.sh
#$ run -o listed --export=OUTER job.sh
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> Submitted batch job ID
#> COMPLETED 0:0
#> --- all
#> outer 7
#> --- bare
#> unset unset
#> --- listed
#> outer unset
