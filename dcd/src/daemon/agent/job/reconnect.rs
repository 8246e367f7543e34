//! Connecting to a job's starter, and reconnecting when the connection is lost.

use super::{AGAIN_NS, Job, MUTE_NS, Pending, State, Want};
use crate::daemon::agent::{Channel, Refusal};
use dc_model::cluster::node::FromNode;
use dc_model::wire::ToStarter;
use dc_starter::client::{ConnectError, JobDir, Lost};

impl<C: Channel> Job<C> {
    /// Handles the result of opening the job in a worker thread.
    pub fn on_opened(&mut self, opened: Result<u64, Refusal>, now_ns: u64, wants: &mut Vec<Want>) {
        let State::Opening(pending) = &mut self.state else { return };
        match opened {
            Ok(number) => {
                self.number = number;
                let pending = std::mem::take(pending);
                self.state = State::Reaching { pending, again_ns: now_ns, since_ns: now_ns };
            }
            Err(_) if self.closing.is_some() => self.clean_up(false, wants),
            Err(Refusal { why, of_user }) => {
                self.state = State::Gone;
                wants.push(Want::Log(format!("cannot set up the job: {why}")));
                wants.push(Want::Tell(FromNode::CannotOpen { job: self.uuid, why: cut(why), of_user }));
            }
        }
    }

    /// Handles the result of connecting to the starter.
    pub fn on_reached(
        &mut self,
        reached: Result<C, ConnectError>,
        now_ns: u64,
        until_ns: Option<u64>,
        wants: &mut Vec<Want>,
    ) {
        self.is_dialling = false;
        let State::Reaching { pending, since_ns, .. } = &mut self.state else { return };
        let (pending, since_ns) = (std::mem::take(pending), *since_ns);
        match reached {
            Ok(mut control) => {
                if let Some(until_boottime_ns) = until_ns {
                    control.send(&ToStarter::Lease { until_boottime_ns });
                }
                self.state = State::Asking { control, pending, since_ns: now_ns };
            }
            Err(ConnectError::NotYet { .. }) if since_ns.saturating_add(MUTE_NS) > now_ns => {
                self.state = State::Reaching { pending, again_ns: now_ns + AGAIN_NS, since_ns };
            }
            Err(error @ ConnectError::NotYet { .. }) => {
                wants.push(Want::Log(format!("{error}: killing the starter and its ranks")));
                self.clean_up(true, wants);
            }
            Err(error) => {
                wants.push(Want::Log(format!("{error}")));
                self.clean_up(false, wants);
            }
        }
    }

    /// A new connection to dcsched: the starter is asked for its whole state again. Orders from the previous
    /// connection that are still queued are void.
    pub fn on_link_up(&mut self, now_ns: u64) {
        (self.is_untold, self.reconciled_by, self.renews) = (true, None, false);
        if let State::Opening(pending) | State::Reaching { pending, .. } | State::Asking { pending, .. } =
            &mut self.state
        {
            pending.orders.clear();
        }
        let pending = match &mut self.state {
            State::Asking { pending, .. } => std::mem::take(pending),
            State::Serving { .. } => Pending::default(),
            _ => return,
        };
        let reaching = State::Reaching { pending, again_ns: now_ns, since_ns: now_ns };
        if let State::Asking { control, .. } | State::Serving { control } =
            std::mem::replace(&mut self.state, reaching)
        {
            self.replaced = Some(control);
        }
    }

    /// Handles a lost connection to dcsched: drops orders that have not reached the starter. Otherwise they could run
    /// after this node has reported that they do not.
    pub fn on_link_lost(&mut self) {
        if let State::Opening(pending) | State::Reaching { pending, .. } | State::Asking { pending, .. } =
            &mut self.state
        {
            pending.orders.clear();
        }
    }

    pub(super) fn on_lost(
        &mut self,
        lost: &Lost,
        is_alive: impl FnOnce(&JobDir) -> bool,
        now_ns: u64,
        wants: &mut Vec<Want>,
    ) {
        if matches!((&self.state, lost), (State::Asking { .. }, Lost::Refused(_))) {
            // The starter is of another release and will never accept this dcd.
            wants.push(Want::Log(format!("{lost}: killing the starter and its ranks")));
            return self.clean_up(true, wants);
        }
        if self.job_dir.is_other_users() && self.closing.is_none() {
            // Reconnecting, outside the loop, shows whether the starter is alive.
            wants.push(Want::Log(format!("{lost}")));
            let (pending, since_ns) = match std::mem::replace(&mut self.state, State::Gone) {
                State::Asking { pending, since_ns, .. } => (pending, since_ns),
                _ => {
                    self.renews = true;
                    (Pending::default(), now_ns)
                }
            };
            self.state = State::Reaching { pending, again_ns: now_ns + AGAIN_NS, since_ns };
            return;
        }
        let is_alive = !self.job_dir.is_other_users() && is_alive(&self.job_dir);
        if self.closing.is_none() || is_alive {
            wants.push(Want::Log(format!("{lost}")));
        }
        match std::mem::replace(&mut self.state, State::Gone) {
            State::Asking { pending, since_ns, .. } if is_alive => {
                self.state = State::Reaching { pending, again_ns: now_ns + AGAIN_NS, since_ns };
            }
            State::Serving { .. } if is_alive => {
                // Orders may have been lost with the connection; or the starter is dying, and still has its lock.
                let pending = Pending::default();
                self.state = State::Reaching { pending, again_ns: now_ns + AGAIN_NS, since_ns: now_ns };
                self.renews = true;
            }
            _ => self.clean_up(false, wants),
        }
    }
}

/// Truncates a text to the longest that a message may carry.
fn cut(mut text: String) -> String {
    let mut end = text.len().min(4096);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.truncate(end);
    text
}
