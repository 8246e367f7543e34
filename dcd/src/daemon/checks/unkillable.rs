//! Processes that do not end after SIGKILL. A living starter reports them; the cleanup after a dead one fails for them.
//! Both repeat while the process lasts.

use dc_model::JobUuid;
use dc_model::cluster::NodeCheck;
use std::collections::BTreeMap;

/// A job's processes are gone if nothing is heard of them for this long, in ns: longer than a failing cleanup and the
/// pause after it.
const SILENCE_NS: u64 = 6_000_000_000;

#[derive(Debug)]
struct StuckProcess {
    text: String,
    killed_ns: u64,
    heard_ns: u64,
}

#[derive(Default, Debug)]
pub struct UnkillableProcesses {
    /// The oldest of each job.
    by_job: BTreeMap<JobUuid, StuckProcess>,
    /// Until then, a process that was stuck under an earlier dcd may be unreported.
    unsure_until_ns: Option<u64>,
}

impl UnkillableProcesses {
    pub fn on_welcome(&mut self, now: u64) {
        self.unsure_until_ns = Some(now + SILENCE_NS);
    }

    pub fn on_reported(&mut self, job: JobUuid, text: String, killed_ns: u64, now: u64) {
        let known = self.by_job.entry(job).or_insert(StuckProcess { text, killed_ns, heard_ns: now });
        (known.killed_ns, known.heard_ns) = (known.killed_ns.min(killed_ns), now);
    }

    pub fn on_job_gone(&mut self, job: JobUuid) {
        self.by_job.remove(&job);
    }

    pub fn deadline_ns(&self) -> Option<u64> {
        self.by_job.values().map(|it| it.heard_ns + SILENCE_NS).chain(self.unsure_until_ns).min()
    }

    pub fn expire(&mut self, now: u64) {
        self.by_job.retain(|_, it| now < it.heard_ns + SILENCE_NS);
        self.unsure_until_ns.take_if(|until| *until <= now);
    }

    pub fn is_clear(&self, has_jobs: bool) -> bool {
        self.by_job.is_empty() && (!has_jobs || self.unsure_until_ns.is_none())
    }

    pub fn failure(&self, timeout_ns: u64) -> Option<(NodeCheck, String)> {
        let stuck = self.by_job.values().find(|it| it.heard_ns.saturating_sub(it.killed_ns) >= timeout_ns)?;
        Some((NodeCheck::UnkillableProcess, stuck.text.clone()))
    }
}
