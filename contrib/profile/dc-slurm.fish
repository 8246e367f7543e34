# Puts dc's sbatch, srun and so on at the end of PATH, unless a Slurm is there: see dc-from-slurm(7).
if status is-login; and test -x /usr/libexec/dc/slurm/sbatch; and not command -q sbatch
    set -gx PATH $PATH /usr/libexec/dc/slurm
end
