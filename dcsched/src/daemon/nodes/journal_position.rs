//! Detects a scheduler that runs on an older copy of its state, which would reuse job ids and rerun finished jobs.
//! Nodes remember the journal's position and report it when they register.

use super::NodeLinks;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::net::connections::Connections;
use dc_model::cluster::node::NodeRegisterMessage;
use dc_model::cluster::{SchedulerPosition, ToNode};
use dcsched_core::cluster::{Cluster, NodeId};
use tracing::error;

pub(crate) const OLD_COPY_MESSAGE: &str = "the scheduler's state directory is an older copy: stop dcsched, run dcsched restore --in-place, and start it again";

fn start_position(core: &Cluster, journal: &SchedulerJournal) -> SchedulerPosition {
    let start = journal.position_at_start();
    SchedulerPosition { history: start.history ^ core.tables().last_job_at_restore().0, ..start }
}

impl NodeLinks {
    pub fn send_journal_position(
        &mut self,
        connections: &mut Connections,
        core: &Cluster,
        journal: &SchedulerJournal,
        node: NodeId,
    ) {
        let record = journal.last_durable_record();
        if let Some(facts) = self.node_facts.get_mut(&node)
            && facts.sent_journal_record != record
        {
            facts.sent_journal_record = record;
            let position = SchedulerPosition { record, ..start_position(core, journal) };
            self.send_to_node(connections, node, &ToNode::Position(position));
        }
    }

    /// Fails if the node has seen records that this journal lacks. From then on no node and no job is accepted.
    pub fn check_journal_position(
        &self,
        connections: &mut Connections,
        core: &Cluster,
        journal: &mut SchedulerJournal,
        register: &NodeRegisterMessage,
    ) -> Result<(), &'static str> {
        if !journal.is_old_copy()
            && let Some(seen) = register.position
            && seen.is_missing_from(start_position(core, journal))
        {
            error!("node {} has seen a later state; {OLD_COPY_MESSAGE}", register.name);
            journal.mark_as_old_copy();
            self.force_nodes_to_reregister(connections, OLD_COPY_MESSAGE);
        }
        if journal.is_old_copy() { Err(OLD_COPY_MESSAGE) } else { Ok(()) }
    }
}
