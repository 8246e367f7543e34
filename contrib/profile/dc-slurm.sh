# Puts dc's sbatch, srun and so on at the end of PATH, unless a Slurm is there: see dc-from-slurm(7).
if [ -x /usr/libexec/dc/slurm/sbatch ] && ! command -v sbatch >/dev/null 2>&1; then
    export PATH="${PATH:+$PATH:}/usr/libexec/dc/slurm"
fi
