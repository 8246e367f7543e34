//! A node on demand gets a new key in its batch script. The key is trusted for as long as the Slurm job lasts.

use super::slurm;
use crate::daemon::Daemon;
use dc_config::ServiceEndpoint;
use dc_net::private::{NodeBootIdentity, NodeBootMessage, NodeLaunchOrigin, find_dc_program};
use dc_net::{KeyFingerprint, KeyPair, PeerName, PeerRole, TrustedPeer};
use tracing::warn;

impl Daemon {
    /// Generates keys for `nodes` nodes. Returns the batch script and the keys' fingerprints.
    pub(super) fn batch_script_with_node_keys(
        &self,
        index: usize,
        nodes: u32,
    ) -> Result<(String, Vec<KeyFingerprint>), String> {
        let addresses = &self.config.scheduler.addresses;
        let (Some(_), Some(ServiceEndpoint::Tcp(at))) = (&self.listeners.tls, addresses.first()) else {
            return Err("the scheduler has no address for other hosts".to_owned());
        };
        let is_for_nodes = |entry: &&dc_config::EffectiveSetting| {
            entry.key.table() == "checkpoints" && entry.line.is_some()
                || entry.name() == "scheduler.address" && addresses.len() > 1
        };
        let lines = self.config.entries.iter().filter(is_for_nodes);
        let toml = lines.map(|entry| format!("{} = {}\n", entry.name(), entry.value)).collect();
        let pairs = (0..nodes).map(|_| KeyPair::generate().map_err(|error| error.to_string()));
        let pairs = pairs.collect::<Result<Vec<_>, _>>()?;
        // The batch job fills in the hosts, the names and the origin.
        let identity = |pair: &KeyPair| NodeBootIdentity {
            host: String::new(),
            name: String::new(),
            key: pair.secret_line().to_string(),
        };
        let origin = NodeLaunchOrigin::Slurm {
            node_mib: 0,
            cpu_mib: 0,
            batch_host: None,
            is_lent: true,
            variable_digests: Vec::new(),
        };
        let (hosts, peers, identities) =
            (vec![at.host.clone()], self.node_peers_file_text(), pairs.iter().map(identity).collect());
        let boot = NodeBootMessage { hosts, port: at.port, peers, identities, toml, origin };
        let script = slurm::batch_script(
            &find_dc_program("dcsched"),
            &self.providers.sources[index].config.name,
            &boot.to_line(),
        );
        Ok((script, pairs.iter().map(KeyPair::fingerprint).collect()))
    }

    pub(super) fn trust_nodes(
        &mut self,
        index: usize,
        job: u64,
        keys: Vec<KeyFingerprint>,
    ) -> Result<(), String> {
        let Some(tls) = &mut self.listeners.tls else { return Ok(()) };
        for (node, fingerprint) in (0..).zip(keys) {
            let name = slurm::node_name(&self.providers.sources[index].config.name, job, node);
            let name = PeerName::parse(&name).map_err(|error| format!("{name} is {error}"))?;
            let peer = TrustedPeer { role: PeerRole::Node, name, fingerprint, not_after: None, owner: None };
            tls.peers.try_add(peer).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Revokes the keys of retired nodes. A node without a scheduler exits by itself, even if its job could not be
    /// cancelled.
    pub(super) fn revoke_retired_node_keys(&mut self) {
        let Some(tls) = &mut self.listeners.tls else { return };
        let peers = tls.peers.peers();
        for peer in peers
            .iter()
            .filter(|peer| peer.role == PeerRole::Node && self.providers.is_node_retired(peer.name.as_str()))
        {
            if let Err(error) = tls.peers.try_remove(peer.fingerprint) {
                return warn!("the key of {} is still trusted: {error}", peer.name);
            }
        }
    }
}
