//! Creates a rank's process, and prepares its environment.

pub(super) mod command;
pub(super) mod compat_env;
pub(super) mod env;
pub(super) mod gpu_env;
pub(super) mod local_ranks;
pub(super) mod mpi_time;
pub(super) mod pending;
pub(super) mod position;
pub(super) mod python_path;
pub mod slurm_commands;
pub(super) mod tmpdir;
pub(super) mod unexpected_mpi;

pub use env::DIRECTORY_VAR_PREFIX;
