//! The starters that a job has on nodes.

use crate::action::ClusterAction;
use crate::tables::Tables;
use dc_job::job::JobEvent;
use dc_model::{JobId, JobUuid, NodeId};

impl Tables {
    /// Returns the unfinished job with this UUID. If there is none, the error says whether nodes should remove the
    /// job's directories.
    pub fn unfinished_job_by_uuid(&self, uuid: JobUuid) -> Result<JobId, bool> {
        if let Some(&id) = self.durable.job_by_uuid.get(&uuid) {
            if self.is_unfinished(id) {
                return Ok(id);
            }
            let entry = &self.jobs[id];
            return Err(!entry.keeps_files());
        }
        // After a restore, an unknown job may be younger than the backup.
        Err(self.durable.last_job_at_restore == JobId::NONE)
    }

    /// Whether nodes lose a job's directories at the latest when it is forgotten. With `--keep` they do not.
    #[must_use]
    pub fn will_remove_directories(&self, uuid: JobUuid) -> bool {
        let Some(id) = self.job_by_uuid(uuid) else { return false };
        !self.jobs[id].resource_request.keep_dirs
    }

    /// The event that tells a job whether it may launch on a node.
    pub fn node_usability_event(&self, id: JobId, node: NodeId) -> JobEvent {
        JobEvent::NodeWithdrawn {
            node: node.0,
            is_withdrawn: !self.is_node_usable_for(id, node) || self.has_node_refused(node, id),
        }
    }

    /// Requests a starter on a node if the job has none there.
    pub fn open_starters(&mut self, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        if !self.set_has_starter(id, node, true) {
            return;
        }
        out.push(ClusterAction::OpenStarter { node, job: id });
        // The script's starter removes the TMPDIR that its steps use on this node.
        let entry = &self.jobs[id];
        let Some(script) = entry.resource_request.allocation else { return };
        let Some(kind) = self.decoded_kind(script) else { return };
        if kind.runs_script() && self.set_has_starter(script, node, true) {
            out.push(ClusterAction::OpenStarter { node, job: script });
        }
    }
}
