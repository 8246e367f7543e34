//! CPU binding, control groups and detection of OOM kills.

pub(super) mod cpu_binding;
pub(super) mod job_cgroup;
pub(super) mod oom;
pub(super) mod rank_cgroups;
