//! The timeouts and limits of the cluster's state machine.

use dc_model::lease::LeaseTerms;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// Length of a lease: how long a node may run without contact, in ns.
    pub lease_ns: u64,
    pub lease_terms: LeaseTerms,
    /// How much slower a node's clock may run than the scheduler's, in thousandths.
    pub drift_permille: u32,
    /// Extra time after a lease and its drift before a lost node's work is reassigned, in ns.
    pub lease_margin_ns: u64,
    /// After a node has been silent for this many ns, or for a lease if that is shorter, it may be down, and its jobs'
    /// time limits are deferred.
    pub silence_ns: u64,
    /// All nodes may be suspended together: while all are silent, none is lost.
    pub is_suspendable: bool,
    /// How long a job that is not detached waits for its client to reconnect, in ns.
    pub client_lost_ns: u64,
    /// The longest time between the signal that stops a job and SIGKILL, in ns.
    pub grace_max_ns: u64,
    /// Maximum number of ended jobs that are remembered for each user.
    pub ended_jobs_max: usize,
    /// Maximum memory for each user's ended jobs, in bytes.
    pub ended_bytes_max: u64,
    /// How long an ended job is remembered, in ns.
    pub ended_retention_ns: u64,
    /// How long a script that has ended can be requeued, in ns.
    pub min_job_age_ns: u64,
    /// Maximum number of unfinished jobs.
    pub jobs_max: usize,
    /// Number of pending jobs that are decoded before there are cores for them.
    pub decode_ahead_jobs: usize,
    /// Whether a job may have a gather.
    pub allows_mpi_gather: bool,
    /// How long a node may take to reboot, in ns.
    pub reboot_timeout_ns: u64,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        const SECOND: u64 = 1_000_000_000;
        Self {
            lease_ns: 60 * SECOND,
            lease_terms: LeaseTerms::default(),
            drift_permille: 1,
            lease_margin_ns: 2 * SECOND,
            silence_ns: u64::MAX,
            is_suspendable: false,
            client_lost_ns: 60 * SECOND,
            grace_max_ns: 30 * SECOND,
            ended_jobs_max: 10_000,
            ended_bytes_max: 64 << 20,
            ended_retention_ns: 3600 * SECOND,
            min_job_age_ns: 0,
            jobs_max: 1_000_000,
            decode_ahead_jobs: 64,
            allows_mpi_gather: true,
            reboot_timeout_ns: 1200 * SECOND,
        }
    }
}
