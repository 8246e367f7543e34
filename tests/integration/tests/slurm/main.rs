//! Slurm's commands as dc provides them, and dc inside a real Slurm.

mod details;
mod from_slurm;
mod inside_slurm;
mod near_nodes;
mod queries;
mod random_operations;
mod random_policies;
mod random_requests;
mod sbatch;
mod steps;
mod tmp_disk;
mod unequal_nodes;
