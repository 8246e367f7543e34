//! Detects a scheduler that runs on an older copy of its state, which would reuse job ids and rerun finished jobs.
//! Nodes remember the journal's position and report it when they register.

use crate::daemon::Daemon;
use dc_model::cluster::node::NodeRegisterMessage;
use dc_model::cluster::{SchedulerPosition, ToNode};
use dcsched_core::cluster::NodeId;
use tracing::error;

pub(crate) const OLD_COPY_MESSAGE: &str = "the scheduler's state directory is an older copy: stop dcsched, run dcsched restore --in-place, and start it again";

impl Daemon {
    fn start_position(&self) -> SchedulerPosition {
        let start = self.journal.position_at_start();
        SchedulerPosition { history: start.history ^ self.core.jobs().last_job_at_restore(), ..start }
    }

    pub(crate) fn send_journal_position(&mut self, node: NodeId) {
        let position =
            SchedulerPosition { record: self.journal.last_durable_record(), ..self.start_position() };
        let Some(facts) = self.node_facts.get_mut(&node).filter(|it| it.version >= dc_model::VERSION_6)
        else {
            return;
        };
        if std::mem::replace(&mut facts.sent_journal_record, position.record) != position.record {
            self.send_to_node(node, &ToNode::Position(position));
        }
    }

    /// Fails if the node has seen records that this journal lacks. From then on no node and no job is accepted.
    pub(crate) fn check_journal_position(&mut self, register: &NodeRegisterMessage) -> Result<(), String> {
        if !self.journal.is_old_copy
            && register.position.is_some_and(|it| it.is_missing_from(self.start_position()))
        {
            error!("node {} has seen a later state; {OLD_COPY_MESSAGE}", register.name);
            self.journal.is_old_copy = true;
            self.force_nodes_to_reregister(OLD_COPY_MESSAGE);
        }
        if self.journal.is_old_copy { Err(OLD_COPY_MESSAGE.to_owned()) } else { Ok(()) }
    }
}
