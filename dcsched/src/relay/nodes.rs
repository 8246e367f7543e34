//! The addresses of the cluster's nodes, as listed by the scheduler. The list is refreshed when it is old or lacks a
//! requested node. While the scheduler does not answer, the last list is used.

use dc_config::{Config, HostPort};
use dc_model::cluster::{FromClient, ToClient};
use dc_vouch::Asking;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tracing::warn;

/// Age at which the list is refreshed, in ns: a node that has left is forgotten after that.
const OLD_NS: u64 = 10_000_000_000;
/// The shortest time between two questions to the scheduler, in ns, however many ask for unknown nodes.
const AGAIN_NS: u64 = 500_000_000;
pub(super) struct Nodes {
    scheduler: Asking,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    addresses: BTreeSet<String>,
    /// When the scheduler last sent the addresses.
    told_ns: Option<u64>,
    asked_ns: Option<u64>,
}

impl Nodes {
    pub fn of(config: &Config) -> Self {
        let client = &config.client;
        // On a standby's host the daemons' user has no key but the one that vouches for the host's users.
        let (key, peers) = match !client.key.exists() && config.submit.key.exists() {
            true => (config.submit.key.clone(), config.submit.peers.clone()),
            false => (client.key.clone(), client.peers.clone()),
        };
        let scheduler = Asking { places: client.schedulers.clone(), key, peers };
        Self { scheduler, known: Mutex::default() }
    }

    /// Fails unless `address` is the peer port of a node.
    pub fn look_up(&self, address: &str) -> Result<(), String> {
        // The lock is held while asking: the others wait for the answer.
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let now = crate::daemon::now();
        let is_old = |at: Option<u64>, after: u64| at.is_none_or(|at| now.saturating_sub(at) >= after);
        let wants = is_old(known.told_ns, OLD_NS) || !known.addresses.contains(address);
        if wants && is_old(known.asked_ns, AGAIN_NS) {
            match self.ask() {
                Ok(addresses) => (known.addresses, known.told_ns) = (addresses, Some(crate::daemon::now())),
                Err(why) => warn!("cannot get node addresses from the scheduler: {why}"),
            }
            known.asked_ns = Some(crate::daemon::now());
        }
        match (known.addresses.contains(address), known.told_ns) {
            (true, _) => Ok(()),
            (false, None) => {
                Err("the relay does not know the nodes yet: no list from the scheduler".to_owned())
            }
            (false, Some(_)) => Err("no node of this cluster has that address".to_owned()),
        }
    }

    fn ask(&self) -> Result<BTreeSet<String>, String> {
        // Commands wait meanwhile, and the last list serves until there is a leader.
        match self.scheduler.ask_within(&FromClient::ListNodes { request: 1 }, Duration::ZERO)? {
            ToClient::Nodes { nodes, .. } => {
                // A path is a Unix socket on the node's own host.
                let tcp = nodes.into_iter().map(|node| node.address);
                Ok(tcp.filter(|at| HostPort::parse(at).is_ok()).collect())
            }
            ToClient::Refused { text, .. } => Err(text),
            _ => Err("it sent an unexpected reply".to_owned()),
        }
    }
}
