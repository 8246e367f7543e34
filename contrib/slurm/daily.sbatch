#!/bin/bash
#SBATCH --job-name=forecast
#SBATCH --nodes=4 --ntasks-per-node=48
#SBATCH --time=02:00:00
#SBATCH --no-kill
#SBATCH --signal=B:TERM@90
#SBATCH --dependency=singleton

# Runs every day at 02:00, without cron: it submits the next run before it starts, so a failed run does not end the series.
# A run that takes longer than a day delays the next one. scancel --name=forecast ends the series.
# Where Slurm has scrontab, a line there does the same: 0 2 * * * sbatch daily.sbatch
sbatch --quiet --begin="$(date -d 'tomorrow 02:00' +%FT%T)" "$0"

# A run that did not end is continued by the next one.
exec dcrun --continue forecast.job -n "$SLURM_NTASKS" ./kernel
