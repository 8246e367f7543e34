//! The loop over all established connections: one thread, epoll, and buffers only for slow receivers.

use super::super::daemon::{EventPoller, PollInterest};
use super::pair::{CHUNK_BYTES, RelayedSocketPair};
use dc_sys::mailbox::Mailbox;
use nix::errno::Errno;
use std::collections::HashMap;
use std::io;
use tracing::{debug, warn};

/// Idle timeout of a connection, in ns. Both ends send keep-alives more often.
const IDLE_TIMEOUT_NS: u64 = 150_000_000_000;
/// Idle timeout once one end is gone, in ns.
const HALF_CLOSED_TIMEOUT_NS: u64 = 5_000_000_000;
/// How often timeouts are checked, in ns.
const IDLE_CHECK_INTERVAL_NS: u64 = 1_000_000_000;
const WAKEUP_TOKEN: u64 = u64::MAX;

/// A handle for passing established connections to the forwarding thread.
pub(super) struct RelayForwarder(Mailbox<RelayedSocketPair>);

impl RelayForwarder {
    pub fn start() -> io::Result<Self> {
        let inbox = Mailbox::new()?;
        let poller = EventPoller::new()?;
        poller.add(&inbox, WAKEUP_TOKEN, PollInterest::READ)?;
        let mut running = ForwarderLoop {
            inbox: inbox.clone(),
            poller,
            pairs: HashMap::new(),
            next: 0,
            scratch: vec![0; CHUNK_BYTES],
            swept_ns: crate::daemon::now(),
        };
        std::thread::Builder::new().name("pump".to_owned()).spawn(move || {
            if let Err(error) = running.run() {
                // All connections are lost; the service manager has to start a new relay.
                tracing::error!("the relay cannot go on: {error}");
                std::process::exit(1);
            }
        })?;
        Ok(Self(inbox))
    }

    pub fn add_pair(&self, pair: RelayedSocketPair) {
        self.0.push(pair);
    }
}

struct PolledSocketPair {
    pair: RelayedSocketPair,
    /// The interest in each side; `None`: not in the poll set.
    interests: [Option<PollInterest>; 2],
    started_ns: u64,
}

struct ForwarderLoop {
    inbox: Mailbox<RelayedSocketPair>,
    poller: EventPoller,
    pairs: HashMap<u64, PolledSocketPair>,
    next: u64,
    scratch: Vec<u8>,
    swept_ns: u64,
}

impl ForwarderLoop {
    fn run(&mut self) -> Result<(), Errno> {
        let mut ready = Vec::new();
        loop {
            self.poller.wait(Some(IDLE_CHECK_INTERVAL_NS), &mut ready)?;
            for one in &ready {
                if one.token == WAKEUP_TOKEN {
                    self.register_new_pairs();
                    continue;
                }
                let id = one.token / 2;
                let side = (one.token % 2) as usize;
                // The other side of a pair that ended in this turn may still have an event.
                if let Some(registered) = self.pairs.get_mut(&id) {
                    let read = one.read || one.is_closed;
                    let write = one.write || one.is_closed;
                    registered.pair.on_ready(side, read, write, &mut self.scratch);
                    self.update_interest(id);
                }
            }
            self.close_idle_pairs();
        }
    }

    fn register_new_pairs(&mut self) {
        for pair in self.inbox.take() {
            let id = self.next;
            self.next += 1;
            self.pairs.insert(
                id,
                PolledSocketPair { pair, interests: [None; 2], started_ns: crate::daemon::now() },
            );
            self.update_interest(id);
        }
    }

    /// Updates the epoll interest of a relayed connection's two sockets, or closes them if the connection is finished.
    fn update_interest(&mut self, id: u64) {
        let Some(registered) = self.pairs.get_mut(&id) else { return };
        if registered.pair.is_finished() {
            self.close_pair(id, "it has ended");
            return;
        }
        for side in 0..2 {
            let wanted = Some(registered.pair.interest(side)).filter(|it| it.read || it.write);
            let socket = registered.pair.socket_of_side(side);
            let token = id * 2 + side as u64;
            let changed = match (registered.interests[side], wanted) {
                (before, after) if before == after => Ok(()),
                (None, Some(interest)) => self.poller.add(socket, token, interest),
                (Some(_), Some(interest)) => self.poller.set_interest(socket, token, interest),
                (_, None) => self.poller.remove(socket),
            };
            if let Err(error) = changed {
                warn!("{}: {error}", registered.pair.description);
                self.close_pair(id, "cannot poll the connection");
                return;
            }
            registered.interests[side] = wanted;
        }
    }

    fn close_idle_pairs(&mut self) {
        let now = crate::daemon::now();
        if now.saturating_sub(self.swept_ns) < IDLE_CHECK_INTERVAL_NS {
            return;
        }
        self.swept_ns = now;
        let is_over = |registered: &PolledSocketPair| {
            let most = if registered.pair.is_broken() { HALF_CLOSED_TIMEOUT_NS } else { IDLE_TIMEOUT_NS };
            now.saturating_sub(registered.pair.moved_ns) >= most
        };
        let over: Vec<u64> =
            self.pairs.iter().filter(|(_, registered)| is_over(registered)).map(|(id, _)| *id).collect();
        over.into_iter().for_each(|id| self.close_pair(id, "idle timeout"));
    }

    fn close_pair(&mut self, id: u64, why: &str) {
        let Some(registered) = self.pairs.remove(&id) else { return };
        let [to, from] = registered.pair.relayed_byte_counts();
        let ms = crate::daemon::now().saturating_sub(registered.started_ns) / 1_000_000;
        debug!("{}: {to} bytes to the node, {from} from it, {ms} ms: {why}", registered.pair.description);
    }
}
