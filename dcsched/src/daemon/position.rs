//! Detects a scheduler that runs on an older copy of its state, which would reuse job ids and rerun finished jobs.
//! Nodes remember the journal's position and report it when they register.

use super::Daemon;
use dc_model::cluster::node::Register;
use dc_model::cluster::{Position, ToNode};
use dcsched_core::cluster::NodeId;
use tracing::error;

pub(super) const OLD_COPY: &str = "the scheduler's state directory is an older copy: stop dcsched, run dcsched restore --in-place, and start it again";

impl Daemon {
    fn start_position(&self) -> Position {
        let start = self.journal.start();
        Position { history: start.history ^ self.core.restored(), ..start }
    }

    pub(super) fn tell_position(&mut self, node: NodeId) {
        let position = Position { record: self.journal.durable_mark(), ..self.start_position() };
        let Some(facts) = self.facts.get_mut(&node).filter(|it| it.version >= dc_model::VERSION_6) else {
            return;
        };
        if std::mem::replace(&mut facts.told_record, position.record) != position.record {
            self.send_node(node, &ToNode::Position(position));
        }
    }

    /// Fails if the node has seen records that this journal lacks. From then on no node and no job is accepted.
    pub(super) fn check_position(&mut self, register: &Register) -> Result<(), String> {
        if !self.journal.is_old_copy
            && register.position.is_some_and(|it| it.is_missing_from(self.start_position()))
        {
            error!("node {} has seen a later state; {OLD_COPY}", register.name);
            self.journal.is_old_copy = true;
            self.register_nodes_anew(OLD_COPY);
        }
        if self.journal.is_old_copy { Err(OLD_COPY.to_owned()) } else { Ok(()) }
    }
}
