//! Jobs that have a directory on this node but no starter. They are reported on each connection to dcsched until it
//! closes or opens them: their attempts have died, except those with a saved end report.

use dc_model::cluster::FromNode;
use dc_model::cluster::node::HeldAttempt;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{CpuSet, JobUuid, Rank};

#[derive(Debug)]
pub struct LeftoverJob {
    pub ends: Vec<FromStarter>,
    /// When the end reports were read.
    pub since_ns: u64,
    /// No starter has run in the directory, or the last one was closed, so nothing has died.
    pub is_unused: bool,
}

impl LeftoverJob {
    pub fn unused(now_ns: u64) -> Self {
        Self { ends: Vec::new(), since_ns: now_ns, is_unused: true }
    }

    pub fn messages_for_scheduler(&self, job: JobUuid, now_ns: u64) -> Vec<FromNode> {
        let (mut attempts, mut reports) = (Vec::new(), Vec::new());
        for end in &self.ends {
            let FromStarter::Ended(EndReport { subtask, attempt, .. }) = *end else { continue };
            let (rank, cpus, devices) = (Rank(0), CpuSet::new(), Vec::new());
            attempts.push(HeldAttempt { subtask, attempt, rank, cpus, devices, ended: true, from: None });
            let mut frame = Vec::new();
            end.clone().with_added_age(now_ns.saturating_sub(self.since_ns)).encode(&mut frame);
            reports.push(FromNode::Report { job, starter: 0, seq: 0, frame });
        }
        let list = (!attempts.is_empty()).then_some(FromNode::Running { job, starter: 0, attempts });
        list.into_iter()
            .chain(reports)
            .chain([FromNode::Closed { job, asked: false, is_unused: self.is_unused }])
            .collect()
    }
}
