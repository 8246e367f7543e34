# Puts dc's sbatch, srun and so on at the end of PATH, unless a Slurm is there: see dc-from-slurm(7).
if ( -x /usr/libexec/dc/slurm/sbatch ) then
    if ( "`/bin/sh -c 'command -v sbatch || :'`" == "" ) setenv PATH "${PATH}:/usr/libexec/dc/slurm"
endif
