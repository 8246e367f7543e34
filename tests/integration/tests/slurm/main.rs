//! Slurm's commands as dc provides them, and dc inside a real Slurm.

mod from_slurm;
mod inside_slurm;
mod queries;
mod sbatch;
mod steps;
