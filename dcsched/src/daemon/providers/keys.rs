//! A node on demand gets a new key in its batch script. The key is trusted for as long as the Slurm job lasts.

use super::{NodeProviders, slurm};
use crate::daemon::net::listeners::SchedulerListeners;
use dc_config::{ServiceEndpoint, SiteConfig};
use dc_net::private::{NodeBootIdentity, NodeBootMessage, NodeLaunchOrigin, find_dc_program};
use dc_net::{KeyFingerprint, KeyPair, PeerName, PeerRole, TrustedPeer};
use tracing::warn;

/// The lines of dc.toml that a node on demand needs.
fn node_configuration(config: &SiteConfig) -> String {
    let has_several_addresses = config.scheduler.addresses.len() > 1;
    let mut toml = String::new();
    for entry in &config.entries {
        let is_of_checkpoints = entry.key.table() == "checkpoints" && entry.line.is_some();
        if is_of_checkpoints || has_several_addresses && entry.name() == "scheduler.address" {
            toml += &format!("{} = {}\n", entry.name(), entry.value);
        }
    }
    toml
}

/// Generates keys for `nodes` nodes of a provider. Returns the batch script and the keys' fingerprints.
pub(super) fn batch_script_with_node_keys(
    config: &SiteConfig,
    listeners: &SchedulerListeners,
    provider: &str,
    nodes: u32,
) -> Result<(String, Vec<KeyFingerprint>), String> {
    let (Some(_), Some(ServiceEndpoint::Tcp(address))) = (&listeners.tls, config.scheduler.addresses.first())
    else {
        return Err("the scheduler has no address for other hosts".to_owned());
    };
    let mut identities = Vec::new();
    let mut fingerprints = Vec::new();
    for _ in 0..nodes {
        let pair = KeyPair::generate().map_err(|error| error.to_string())?;
        // The batch job fills in the hosts, the names and the origin.
        identities.push(NodeBootIdentity {
            host: String::new(),
            name: String::new(),
            key: pair.secret_line().to_string(),
        });
        fingerprints.push(pair.fingerprint());
    }
    let boot = NodeBootMessage {
        hosts: vec![address.host.clone()],
        port: address.port,
        peers: listeners.node_peers_file_text(),
        identities,
        toml: node_configuration(config),
        origin: NodeLaunchOrigin::Slurm {
            node_mib: 0,
            cpu_mib: 0,
            batch_host: None,
            is_lent: true,
            variable_digests: Vec::new(),
        },
    };
    Ok((slurm::batch_script(&find_dc_program("dcsched"), provider, &boot.to_line()), fingerprints))
}

pub(super) fn trust_nodes(
    listeners: &mut SchedulerListeners,
    provider: &str,
    job: u64,
    keys: Vec<KeyFingerprint>,
) -> Result<(), String> {
    let Some(tls) = &mut listeners.tls else { return Ok(()) };
    for (node, fingerprint) in (0..).zip(keys) {
        let name = slurm::node_name(provider, job, node);
        let name = PeerName::parse(&name).map_err(|error| format!("{name} is {error}"))?;
        let peer = TrustedPeer { role: PeerRole::Node, name, fingerprint, not_after: None, owner: None };
        tls.peers.try_add(peer).map_err(|error| error.to_string())?;
    }
    Ok(())
}

impl NodeProviders {
    /// Revokes the keys of retired nodes. A node without a scheduler exits by itself, even if its job could not be
    /// cancelled.
    pub fn revoke_retired_node_keys(&self, listeners: &mut SchedulerListeners) {
        let Some(tls) = &mut listeners.tls else { return };
        let peers = tls.peers.peers();
        for peer in peers.iter() {
            if peer.role == PeerRole::Node
                && self.is_node_retired(peer.name.as_str())
                && let Err(error) = tls.peers.try_remove(peer.fingerprint)
            {
                warn!("the key of {} is still trusted: {error}", peer.name);
                return;
            }
        }
    }
}
