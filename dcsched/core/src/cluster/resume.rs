//! Jobs that end early and can be resumed (`dcrun --resume JOB`): the scheduler keeps their whole records, and nodes
//! their checkpoints and results, until they are forgotten. docs/design/cluster-states.md has the rules.

use super::durable::Kept;
use super::{Action, Cluster, JobId, NodeId};
use crate::job::{Past, Phase};
use dc_model::cluster::ClusterRecord;
use dc_model::exit;
use dc_model::job::RunInputs;

/// A client gets a job's record and state in one message; a longer record would lose its lists on the way.
const BYTES_MAX: usize = 14 << 20;

impl Kept {
    /// Whether the job is of a resumable kind: not a script with an allocation, and not a job that continues from its
    /// own directory.
    fn may_resume(&self) -> bool {
        self.wants.holds.is_none()
            && RunInputs::decode(&self.wants.inputs).is_ok_and(|inputs| inputs.directory.is_empty())
    }

    /// Whether nodes keep the job's directories after its end.
    pub fn keeps_files(&self) -> bool {
        self.wants.keep || self.wants.waits.awaits_resume
    }

    /// Whether an ended job has left anything to resume from.
    pub fn is_resumable(&self, past: &Past) -> bool {
        let has_done = || {
            past.durable().is_ok_and(|state| {
                state.entries.iter().any(|entry| matches!(entry.phase, Phase::Computed | Phase::Merging))
            })
        };
        past.status != exit::OK
            && self.may_resume()
            && self.record.len() + past.bytes().len() <= BYTES_MAX
            && (self.wants.waits.awaits_resume || has_done())
    }
}

impl Cluster {
    /// Records that the files of a job that is about to end early are kept, if it may have any.
    pub(super) fn keep_files(&mut self, id: JobId, out: &mut Vec<Action>) {
        let (Some(kept), Some(live)) = (self.durable.jobs.get(&id), self.jobs.get(&id)) else { return };
        let mut entries = live.job.iter().flat_map(|job| &job.durable().entries);
        let has_files = live.has_checkpoints
            || !kept.wants.state.is_empty()
            || entries.any(|entry| entry.result.is_some() || entry.checkpoints.is_some());
        if has_files && kept.may_resume() {
            self.commit(ClusterRecord::FilesKept { job: id }, out);
        }
    }

    /// Opens starters for a resumed job on the nodes of its earlier runs. Only a starter can read another user's
    /// checkpoints for the node that needs them.
    pub(super) fn open_earlier_nodes(&mut self, id: JobId, out: &mut Vec<Action>) {
        let before = self.jobs.get(&id).and_then(|live| live.job.as_ref()?.spec().before.clone());
        for node in before.iter().flat_map(|before| before.nodes.iter().copied()) {
            if self.node(node).is_some_and(|view| view.is_connected()) && self.set_opened(id, node, true) {
                out.push(Action::Open { node, job: id });
            }
        }
    }

    /// The nodes that an ended job has run on, in this run and in those that it was resumed from.
    pub(super) fn nodes_with_files(&self, id: JobId) -> Vec<NodeId> {
        let state = self.jobs.get(&id).and_then(|live| live.past.as_ref()?.durable().ok());
        state.map(|state| state.nodes).unwrap_or_default()
    }

    /// Removes the kept files of a job that is about to be forgotten. A disconnected node removes its files when it
    /// registers.
    pub(super) fn remove_kept_files(&self, id: JobId, out: &mut Vec<Action>) {
        if let Some(kept) = self.durable.jobs.get(&id).filter(|kept| kept.keeps_files() && !kept.wants.keep) {
            let nodes = self.nodes_with_files(id).into_iter();
            out.extend(nodes.map(|node| Action::Close { node, job: kept.uuid, remove: true }));
        }
    }
}
