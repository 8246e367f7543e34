//! CPU binding, control groups and detection of OOM kills.

pub(super) mod cpu_binding;
mod job_cgroup;
pub(super) mod node_oom;
pub(super) mod oom;
mod rank_cgroups;

use dc_host::cgroup::group::JobCgroup;
use rank_cgroups::RankConfinement;

/// The control groups of a job on this node.
#[derive(Default, Debug)]
pub struct JobCgroups {
    /// The control group of everything the starter launches, once it is created.
    whole_job: Option<JobCgroup>,
    /// The groups of single ranks, where the host enforces their limits.
    confinement: Option<RankConfinement>,
}
