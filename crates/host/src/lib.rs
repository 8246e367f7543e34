//! The local machine as dcrun and dcd use it: topology, devices, control groups, process launch, and CPU claims.
//! Nothing here depends on a scheduler or a connection.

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
