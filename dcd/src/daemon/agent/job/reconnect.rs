//! Connecting to a job's starter, and reconnecting when the connection is lost.

use super::{
    CONNECT_RETRY_NS, NodeJob, NodeJobAction, NodeJobState, QueuedStarterMessages, STARTER_TIMEOUT_NS,
};
use crate::daemon::agent::{JobOpenRefusal, StarterChannel};
use dc_model::cluster::node::FromNode;
use dc_model::wire::ToStarter;
use dc_starter::client::{NodeJobDir, StarterConnectError, StarterDisconnect};

impl<C: StarterChannel> NodeJob<C> {
    /// Handles the result of opening the job in a worker thread.
    pub fn on_opened(
        &mut self,
        opened: Result<u64, JobOpenRefusal>,
        now_ns: u64,
        actions: &mut Vec<NodeJobAction>,
    ) {
        let NodeJobState::Opening(pending) = &mut self.state else { return };
        match opened {
            Ok(number) => {
                self.starter_number = number;
                let pending = std::mem::take(pending);
                self.state = NodeJobState::Connecting { pending, retry_at_ns: now_ns, since_ns: now_ns };
            }
            Err(_) if self.closing.is_some() => self.clean_up(false, actions),
            Err(JobOpenRefusal { why, is_lasting }) => {
                self.state = NodeJobState::Gone;
                actions.push(NodeJobAction::Log(format!("cannot set up the job: {why}")));
                actions.push(NodeJobAction::CheckDisks);
                actions.push(NodeJobAction::SendToScheduler(FromNode::CannotOpen {
                    job: self.uuid,
                    why: truncate_for_message(why),
                    is_lasting,
                }));
            }
        }
    }

    /// Handles the result of connecting to the starter.
    pub fn on_starter_connected(
        &mut self,
        reached: Result<C, StarterConnectError>,
        now_ns: u64,
        until_ns: Option<u64>,
        actions: &mut Vec<NodeJobAction>,
    ) {
        self.is_dialling = false;
        let NodeJobState::Connecting { pending, since_ns, .. } = &mut self.state else { return };
        let (pending, since_ns) = (std::mem::take(pending), *since_ns);
        match reached {
            Ok(mut control) => {
                if let Some(until_boottime_ns) = until_ns {
                    control.send(&ToStarter::Lease { until_boottime_ns });
                }
                self.state = NodeJobState::AwaitingState { control, pending, since_ns: now_ns };
            }
            Err(StarterConnectError::NotReady { .. })
                if since_ns.saturating_add(STARTER_TIMEOUT_NS) > now_ns =>
            {
                self.state =
                    NodeJobState::Connecting { pending, retry_at_ns: now_ns + CONNECT_RETRY_NS, since_ns };
            }
            Err(error @ StarterConnectError::NotReady { .. }) => {
                actions.push(NodeJobAction::Log(format!("{error}: killing the starter and its ranks")));
                self.clean_up(true, actions);
            }
            Err(error) => {
                actions.push(NodeJobAction::Log(format!("{error}")));
                self.clean_up(false, actions);
            }
        }
    }

    /// Handles a new connection to dcsched: the starter is asked for its whole state again. Orders from the previous
    /// connection that are still queued are void.
    pub fn on_link_up(&mut self, now_ns: u64) {
        (self.is_unreported, self.reconciled_by, self.needs_resync) = (true, None, false);
        if let NodeJobState::Opening(pending)
        | NodeJobState::Connecting { pending, .. }
        | NodeJobState::AwaitingState { pending, .. } = &mut self.state
        {
            pending.orders.clear();
        }
        let pending = match &mut self.state {
            NodeJobState::AwaitingState { pending, .. } => std::mem::take(pending),
            NodeJobState::Serving { .. } => QueuedStarterMessages::default(),
            _ => return,
        };
        let reaching = NodeJobState::Connecting { pending, retry_at_ns: now_ns, since_ns: now_ns };
        if let NodeJobState::AwaitingState { control, .. } | NodeJobState::Serving { control } =
            std::mem::replace(&mut self.state, reaching)
        {
            self.replaced_control = Some(control);
        }
    }

    /// Handles a lost connection to dcsched: drops orders that have not reached the starter. Otherwise they could run
    /// after this node has reported that they do not.
    pub fn on_link_lost(&mut self) {
        if let NodeJobState::Opening(pending)
        | NodeJobState::Connecting { pending, .. }
        | NodeJobState::AwaitingState { pending, .. } = &mut self.state
        {
            pending.orders.clear();
        }
    }

    pub(super) fn on_starter_lost(
        &mut self,
        lost: &StarterDisconnect,
        is_alive: impl FnOnce(&NodeJobDir) -> bool,
        now_ns: u64,
        actions: &mut Vec<NodeJobAction>,
    ) {
        if let NodeJobState::AwaitingState { .. } = self.state
            && let StarterDisconnect::Refused(_) | StarterDisconnect::Unreadable(_) = lost
        {
            actions.push(NodeJobAction::Log(format!(
                "{lost}; it has another protocol: killing the starter and its ranks"
            )));
            return self.clean_up(true, actions);
        }
        if self.job_dir.belongs_to_other_user() && self.closing.is_none() {
            // Reconnecting, outside the loop, shows whether the starter is alive.
            actions.push(NodeJobAction::Log(format!("{lost}")));
            let (pending, since_ns) = match std::mem::replace(&mut self.state, NodeJobState::Gone) {
                NodeJobState::AwaitingState { pending, since_ns, .. } => (pending, since_ns),
                _ => {
                    self.needs_resync = true;
                    (QueuedStarterMessages::default(), now_ns)
                }
            };
            self.state =
                NodeJobState::Connecting { pending, retry_at_ns: now_ns + CONNECT_RETRY_NS, since_ns };
            return;
        }
        let is_alive = !self.job_dir.belongs_to_other_user() && is_alive(&self.job_dir);
        if self.closing.is_none() || is_alive {
            actions.push(NodeJobAction::Log(format!("{lost}")));
        }
        match std::mem::replace(&mut self.state, NodeJobState::Gone) {
            NodeJobState::AwaitingState { pending, since_ns, .. } if is_alive => {
                self.state =
                    NodeJobState::Connecting { pending, retry_at_ns: now_ns + CONNECT_RETRY_NS, since_ns };
            }
            NodeJobState::Serving { .. } if is_alive => {
                // Orders may have been lost with the connection; or the starter is dying, and still has its lock.
                let pending = QueuedStarterMessages::default();
                self.state = NodeJobState::Connecting {
                    pending,
                    retry_at_ns: now_ns + CONNECT_RETRY_NS,
                    since_ns: now_ns,
                };
                self.needs_resync = true;
            }
            _ => self.clean_up(false, actions),
        }
    }
}

/// Truncates a text to the longest that a message may carry.
fn truncate_for_message(mut text: String) -> String {
    let mut end = text.len().min(4096);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.truncate(end);
    text
}
