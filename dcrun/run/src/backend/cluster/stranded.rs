//! A private cluster gets no new nodes. A job that cannot run on those that remain after a loss is stopped, so that
//! it does not keep them idle until the time limit.

use super::backend::ClusterBackend;
use crate::ui::reporter::JobControl;
use dc_client::JobState;
use dc_job::job::{JobSpec, min_gang_shape};
use dc_model::StopReason;
use dc_model::cluster::client::FromClient;
use dc_model::cluster::{JobRow, NodeRow, NodeState};
use dc_model::job::JobRecord;

/// How many consecutive scheduler replies, a second apart, must show that the remaining nodes cannot run the job before
/// it is stopped.
const STRANDED_REPLIES_MIN: u32 = 3;
/// Words that mark a pending reason as being about nodes, rather than a time, a hold or another job.
const NODE_REASON_WORDS: [&str; 4] = ["cores", "node", "memory", "resources"];

/// Returns a warning if the job could not continue after the loss of one node. Its checkpoints would then be lost when
/// the private cluster ends.
pub(crate) fn no_spare_node_warning(record: &JobRecord, spec: &JobSpec, nodes: &[NodeRow]) -> Option<String> {
    let cores =
        || nodes.iter().filter(|node| node.state != NodeState::Lost).map(|node| u64::from(node.cores));
    if !record.expects_checkpoints_or_results()
        || !spec.is_gang()
        || spec.options.oversubscribe
        || cores().count() < 2
    {
        return None;
    }
    let needed: u64 =
        min_gang_shape(spec)?.ranks.iter().map(|(ranks, each)| u64::from(*ranks) * u64::from(*each)).sum();
    let without_largest_node = cores().sum::<u64>() - cores().max()?;
    if needed <= without_largest_node {
        return None;
    }
    let warning = "the job cannot spare a node, so the loss of one ends it and its checkpoints: with \
                   -n MIN-MAX it goes on, and --continue DIR keeps them";
    Some(warning.to_owned())
}

impl ClusterBackend {
    pub(super) fn stop_if_stranded(&mut self, row: &JobRow) {
        if !self.target.is_private || self.reporter.job.is_stopping() {
            return;
        }
        // The list of nodes is fresh at the next answer.
        self.follower.send(|request| FromClient::ListNodes { request });
        let job = &self.reporter.job;
        let (lost, others): (Vec<_>, Vec<_>) = job.nodes().partition(|node| node.state == NodeState::Lost);
        let is_stranded = JobState::from_row(row) == JobState::Waiting
            && NODE_REASON_WORDS.iter().any(|word| row.reason.contains(word))
            && !job.is_any_running()
            && !lost.is_empty()
            && others.iter().all(|node| node.cores_used == 0 && node.state != NodeState::Suspect);
        self.stranded_count = if is_stranded { self.stranded_count + 1 } else { 0 };
        if self.stranded_count != STRANDED_REPLIES_MIN {
            return;
        }
        let names: Vec<&str> = lost.iter().map(|node| &*node.name).collect();
        let remedy =
            if job.spec().is_gang() { "; with -n MIN-MAX an MPI job can go on with fewer ranks" } else { "" };
        self.reporter.print(format!(
            "the job cannot run without {}, and no node replaces a lost one here: it is stopped{remedy}",
            names.join(" ")
        ));
        self.reporter.is_requeue_due |= self.reporter.run_options.requeues;
        self.stop(StopReason::Error);
    }
}
