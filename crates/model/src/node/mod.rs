//! Properties of a node and its processes: CPUs, topology, devices, resource limits, temporary directories.

pub mod cpuset;
pub mod gres;
pub mod limits;
pub mod tmpdir;
pub mod topology;
