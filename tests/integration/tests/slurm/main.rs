//! Slurm's commands as dc provides them, and dc inside a real Slurm.

mod from_slurm;
mod inside_slurm;
mod queries;
mod random_requests;
mod sbatch;
mod steps;
mod unequal_nodes;
