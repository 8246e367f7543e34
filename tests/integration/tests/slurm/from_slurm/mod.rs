//! What people bring from Slurm: sbatch scripts, and workflow tools that call Slurm's commands.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

mod scripts;
mod tools;
