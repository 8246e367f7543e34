//! Prepares what a rank is launched with: its environment, its TMPDIR and its memory policy.

pub(super) mod compat_env;
pub(super) mod env;
pub(super) mod gpu_env;
pub(super) mod memory_binding;
pub(super) mod mpi_time;
pub(super) mod position;
pub(super) mod python_path;
pub mod slurm_commands;
pub(super) mod tmpdir;

pub use env::DIRECTORY_VAR_PREFIX;
