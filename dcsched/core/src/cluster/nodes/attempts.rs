//! What the scheduler knows of a job's attempts. A job that is undecoded, has ended or is forgotten has none.

use crate::cluster::{JobId, NodeId, Tables};
use dc_model::{Attempt, SubtaskId};

impl Tables {
    /// Returns a job's attempts that should run on a node. For a script this includes attempts from before a scheduler
    /// restart.
    pub(crate) fn expected_attempts_on(&self, id: JobId, node: NodeId) -> Vec<(SubtaskId, Attempt)> {
        let Some(live) = self.jobs.live(id) else { return Vec::new() };
        let Some(job) = &live.job else { return Vec::new() };
        let is_there = |node_share: u32| live.node_shares.node_of(node_share) == Some(node);
        let launched = job.attempts_launched_in(is_there);
        let mut expected: Vec<_> =
            launched.iter().map(|running| (running.subtask, running.attempt)).collect();
        if self.is_script(id) {
            expected.extend(job.unreported_attempts_on(node.0));
        }
        expected
    }

    pub(crate) fn is_attempt_running(&self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(job) = self.decoded_job(id) else { return false };
        let Some(running) = job.running(subtask) else { return false };
        running.attempt == attempt
    }

    /// Whether a job still accepts the reports of an attempt.
    pub(crate) fn is_attempt_current(&self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(job) = self.decoded_job(id) else { return false };
        job.accepts_reports_of(subtask, attempt)
    }

    /// Whether a job's attempts are the ranks of one MPI program.
    pub(crate) fn is_decoded_gang(&self, id: JobId) -> bool {
        let Some(job) = self.decoded_job(id) else { return false };
        job.spec().is_gang()
    }
}
