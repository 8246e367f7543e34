//! The keys accepted by this node: those announced by dcsched, or those of the node's own peers file until
//! dcsched has announced any since dcd started. Connections whose key is no longer accepted are closed.

use dc_net::{LinkConn, PeerIdentity, PeersChange, PeersFile, TrustedPeer, TrustedPeers, UnixSeconds};
use nix::sys::socket::{Shutdown, shutdown};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tracing::{info, warn};

/// The keys that this node accepts, shared by the peer port, everything that dials other nodes, and the daemon's loop.
#[derive(Clone, Debug)]
pub struct TrustedKeys(Arc<Mutex<TrustedKeysState>>);

#[derive(Debug)]
struct TrustedKeysState {
    file: PeersFile,
    announced: Option<Arc<TrustedPeers>>,
    /// Open connections: peer and socket.
    connections: BTreeMap<u64, (TrustedPeer, OwnedFd)>,
    last_connection_id: u64,
}

/// Keeps an open connection registered for closing when its key is no longer trusted; unregisters it when dropped.
#[derive(Debug)]
pub(super) struct TrustedConnectionGuard(TrustedKeys, u64);

impl TrustedKeys {
    /// Creates the set of trusted keys from a peers file.
    #[must_use]
    pub fn new(file: PeersFile) -> Self {
        Self(Arc::new(Mutex::new(TrustedKeysState {
            file,
            announced: None,
            connections: BTreeMap::new(),
            last_connection_id: 0,
        })))
    }

    fn state(&self) -> MutexGuard<'_, TrustedKeysState> {
        // No panic while locked can leave the state inconsistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[must_use]
    pub fn peers(&self) -> Arc<TrustedPeers> {
        self.state().peers()
    }

    /// Digest of the keys announced by dcsched; zeros if there are none yet.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        self.state().announced.as_ref().map(|announced| announced.digest()).unwrap_or_default()
    }

    /// Applies keys announced by dcsched: the full list (`all`) or a change.
    ///
    /// # Errors
    /// Why the keys cannot be read; the previous ones stay in force.
    pub fn apply_announced(&self, all: bool, change: &PeersChange) -> Result<(), String> {
        let mut state = self.state();
        let old = match &state.announced {
            _ if all => Arc::new(TrustedPeers::new(state.file.peers().cluster())),
            Some(announced) => Arc::clone(announced),
            None => return Err("an update arrived before the full list of keys".to_owned()),
        };
        state.announced = Some(Arc::new(old.with_change(change).map_err(|error| error.to_string())?));
        state.close_untrusted();
        Ok(())
    }

    /// Closes connections whose key has expired or was removed from the peers file.
    pub(super) fn recheck_connections(&self) {
        self.state().close_untrusted();
    }

    /// Registers a connection to be closed when its key is no longer accepted; `None` for a local process.
    pub(super) fn register_connection(&self, conn: &mut LinkConn) -> Option<TrustedConnectionGuard> {
        let Some(PeerIdentity::Peer(peer)) = conn.session().identity().cloned() else { return None };
        let socket = conn.as_fd().try_clone_to_owned().ok()?;
        let mut state = self.state();
        state.last_connection_id += 1;
        let number = state.last_connection_id;
        state.connections.insert(number, (peer, socket));
        // The keys may have changed since the handshake.
        state.close_untrusted();
        Some(TrustedConnectionGuard(self.clone(), number))
    }
}

impl TrustedKeysState {
    fn peers(&mut self) -> Arc<TrustedPeers> {
        if let Some(announced) = &self.announced {
            return Arc::clone(announced);
        }
        if let Err(error) = self.file.reload_if_changed() {
            warn!("the peers file was not reloaded: {error}");
        }
        self.file.peers()
    }

    fn close_untrusted(&mut self) {
        let (peers, now) = (self.peers(), UnixSeconds::now());
        self.connections.retain(|_, (peer, socket)| {
            let is_good =
                peers.check_key(peer.fingerprint, &[peer.role], now).is_ok_and(|found| found == peer);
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

impl Drop for TrustedConnectionGuard {
    fn drop(&mut self) {
        self.0.state().connections.remove(&self.1);
    }
}
