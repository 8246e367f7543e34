//! One machine, as dcrun and dcd use it: its topology and devices, control groups, processes and their launch, and
//! the claims on its CPUs. Nothing here knows a scheduler or a connection.

pub mod abilities;
pub mod cgroup;
pub mod claims;
pub mod devices;
pub mod draw;
pub mod launch;
pub mod limits;
pub mod memory_limit;
pub mod process;
pub mod sweep;
pub mod topology;
