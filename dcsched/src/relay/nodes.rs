//! The addresses of the cluster's nodes, as listed by the scheduler. The list is refreshed when it is old or lacks a
//! requested node. While the scheduler does not answer, the last list is used.

use dc_config::{HostPort, SiteConfig};
use dc_model::cluster::{FromClient, ToClient};
use dc_vouch::OneShotSchedulerClient;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tracing::warn;

/// Age in ns at which the relay's list of node addresses is refreshed. A node that has left is forgotten after that.
const CACHE_TTL_NS: u64 = 10_000_000_000;
/// Minimum time in ns between two requests to the scheduler for its node list, however many clients ask for unknown
/// nodes.
const QUERY_INTERVAL_NS_MIN: u64 = 500_000_000;
pub(super) struct RelayNodeDirectory {
    scheduler: OneShotSchedulerClient,
    cache: Mutex<NodeAddressCache>,
}

#[derive(Default)]
struct NodeAddressCache {
    addresses: BTreeSet<String>,
    /// When the scheduler last sent the addresses.
    refreshed_ns: Option<u64>,
    queried_ns: Option<u64>,
}

impl RelayNodeDirectory {
    pub fn from_config(config: &SiteConfig) -> Self {
        let client = &config.client;
        // On a standby's host the daemons' user has no key but the one that vouches for the host's users.
        let (key, peers) = match !client.key.exists() && config.submit.key.exists() {
            true => (config.submit.key.clone(), config.submit.peers.clone()),
            false => (client.key.clone(), client.peers.clone()),
        };
        let scheduler = OneShotSchedulerClient { addresses: client.schedulers.clone(), key, peers };
        Self { scheduler, cache: Mutex::default() }
    }

    /// Fails unless `address` is the peer port of a node.
    pub fn check_node_address(&self, address: &str) -> Result<(), String> {
        // The lock is held while asking: the others wait for the answer.
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let now = crate::daemon::now();
        let is_old = |at: Option<u64>, after: u64| match at {
            Some(at) => now.saturating_sub(at) >= after,
            None => true,
        };
        let needs_refresh = is_old(cache.refreshed_ns, CACHE_TTL_NS) || !cache.addresses.contains(address);
        if needs_refresh && is_old(cache.queried_ns, QUERY_INTERVAL_NS_MIN) {
            match self.query_scheduler() {
                Ok(addresses) => {
                    cache.addresses = addresses;
                    cache.refreshed_ns = Some(crate::daemon::now());
                }
                Err(why) => warn!("cannot get node addresses from the scheduler: {why}"),
            }
            cache.queried_ns = Some(crate::daemon::now());
        }
        match (cache.addresses.contains(address), cache.refreshed_ns) {
            (true, _) => Ok(()),
            (false, None) => {
                Err("the relay does not know the nodes yet: no list from the scheduler".to_owned())
            }
            (false, Some(_)) => Err("no node of this cluster has that address".to_owned()),
        }
    }

    fn query_scheduler(&self) -> Result<BTreeSet<String>, String> {
        // Commands wait meanwhile, and the last list serves until there is a leader.
        let answer = self.scheduler.request_within(&FromClient::ListNodes { request: 1 }, Duration::ZERO);
        match answer.map_err(|error| error.to_string())? {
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
