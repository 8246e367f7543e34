//! The keys accepted by this node: those announced by dcsched, or those of the node's own peers file until
//! dcsched has announced any since dcd started. Connections whose key is no longer accepted are closed.

use dc_net::{Conn, Identity, Peer, Peers, PeersChange, PeersFile, UnixSeconds};
use nix::sys::socket::{Shutdown, shutdown};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tracing::{info, warn};

/// The keys that this node accepts, shared by the peer port, everything that dials other nodes, and the daemon's loop.
#[derive(Clone, Debug)]
pub struct Trust(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    file: PeersFile,
    told: Option<Arc<Peers>>,
    /// Open connections: peer and socket.
    served: BTreeMap<u64, (Peer, OwnedFd)>,
    last: u64,
}

/// Registration of an open connection; ends when dropped.
#[derive(Debug)]
pub(super) struct Served(Trust, u64);

impl Trust {
    /// Starts with the keys of a peers file.
    #[must_use]
    pub fn new(file: PeersFile) -> Self {
        Self(Arc::new(Mutex::new(State { file, told: None, served: BTreeMap::new(), last: 0 })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No panic while locked can leave the state inconsistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[must_use]
    pub fn peers(&self) -> Arc<Peers> {
        self.state().peers()
    }

    /// Digest of the keys announced by dcsched; zeros if there are none yet.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        self.state().told.as_ref().map(|told| told.digest()).unwrap_or_default()
    }

    /// Applies keys announced by dcsched: the full list (`all`) or a change.
    ///
    /// # Errors
    /// Why the keys cannot be read; the previous ones stay in force.
    pub fn on_told(&self, all: bool, change: &PeersChange) -> Result<(), String> {
        let mut state = self.state();
        let old = match &state.told {
            _ if all => Arc::new(Peers::new(state.file.peers().cluster())),
            Some(told) => Arc::clone(told),
            None => return Err("an update arrived before the full list of keys".to_owned()),
        };
        state.told = Some(Arc::new(old.changed(change)?));
        state.end_refused();
        Ok(())
    }

    /// Closes connections whose key has expired or was removed from the peers file.
    pub(super) fn look_again(&self) {
        self.state().end_refused();
    }

    /// Registers a connection to be closed when its key is no longer accepted; `None` for a local process.
    pub(super) fn serve(&self, conn: &mut Conn) -> Option<Served> {
        let Some(Identity::Peer(peer)) = conn.session().identity().cloned() else { return None };
        let socket = conn.as_fd().try_clone_to_owned().ok()?;
        let mut state = self.state();
        state.last += 1;
        let number = state.last;
        state.served.insert(number, (peer, socket));
        // The keys may have changed since the handshake.
        state.end_refused();
        Some(Served(self.clone(), number))
    }
}

impl State {
    fn peers(&mut self) -> Arc<Peers> {
        if let Some(told) = &self.told {
            return Arc::clone(told);
        }
        if let Err(error) = self.file.maybe_reload() {
            warn!("the peers file was not reloaded: {error}");
        }
        self.file.peers()
    }

    fn end_refused(&mut self) {
        let (peers, now) = (self.peers(), UnixSeconds::now());
        self.served.retain(|_, (peer, socket)| {
            let is_good = peers.check(peer.fingerprint, &[peer.role], now).is_ok_and(|found| found == peer);
            if !is_good {
                info!(
                    "the connection of {} {} is closed: its key is no longer trusted",
                    peer.role, peer.name
                );
                // The connection's thread notices the shutdown.
                let _ = shutdown(socket.as_raw_fd(), Shutdown::Both);
            }
            is_good
        });
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.0.state().served.remove(&self.1);
    }
}
