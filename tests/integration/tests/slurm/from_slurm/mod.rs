//! What people bring from Slurm: sbatch scripts, and workflow tools that call Slurm's commands.

mod scripts;
mod tools;
