//! A node on demand gets a new key in its batch script. The key is trusted for as long as the Slurm job lasts.

use super::slurm;
use crate::daemon::Daemon;
use dc_config::Place;
use dc_net::private::{Boot, Origin, Seat, program};
use dc_net::{Fingerprint, KeyPair, Name, Peer, Role};
use tracing::warn;

impl Daemon {
    /// Generates keys for `nodes` nodes. Returns the batch script and the keys' fingerprints.
    pub(super) fn script_with_keys(
        &self,
        index: usize,
        nodes: u32,
    ) -> Result<(String, Vec<Fingerprint>), String> {
        let addresses = &self.config.scheduler.addresses;
        let (Some(_), Some(Place::Tcp(at))) = (&self.listeners.tls, addresses.first()) else {
            return Err("the scheduler has no address for other hosts".to_owned());
        };
        let is_for_nodes = |entry: &&dc_config::Entry| {
            entry.key.table() == "checkpoints" && entry.line.is_some()
                || entry.name() == "scheduler.address" && addresses.len() > 1
        };
        let lines = self.config.entries.iter().filter(is_for_nodes);
        let toml = lines.map(|entry| format!("{} = {}\n", entry.name(), entry.value)).collect();
        let pairs = (0..nodes).map(|_| KeyPair::generate().map_err(|error| error.to_string()));
        let pairs = pairs.collect::<Result<Vec<_>, _>>()?;
        // The batch job fills in the hosts, the names and the origin.
        let seat = |pair: &KeyPair| Seat {
            host: String::new(),
            name: String::new(),
            key: pair.secret_line().to_string(),
        };
        let origin =
            Origin::Slurm { node_mib: 0, cpu_mib: 0, batch_host: None, is_lent: true, given: Vec::new() };
        let (hosts, peers, seats) =
            (vec![at.host.clone()], self.peers_of_node(), pairs.iter().map(seat).collect());
        let boot = Boot { hosts, port: at.port, peers, seats, toml, origin };
        let script =
            slurm::script(&program("dcsched"), &self.providers.sources[index].config.name, &boot.line());
        Ok((script, pairs.iter().map(KeyPair::fingerprint).collect()))
    }

    pub(super) fn trust_nodes(
        &mut self,
        index: usize,
        job: u64,
        keys: Vec<Fingerprint>,
    ) -> Result<(), String> {
        let Some(tls) = &mut self.listeners.tls else { return Ok(()) };
        for (node, fingerprint) in (0..).zip(keys) {
            let name = slurm::node_name(&self.providers.sources[index].config.name, job, node);
            let name = Name::parse(&name).map_err(|error| format!("{name} is {error}"))?;
            let peer = Peer { role: Role::Node, name, fingerprint, not_after: None, owner: None };
            tls.peers.try_add(peer).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Revokes the keys of retired nodes. A node without a scheduler exits by itself, even if its job could not be
    /// cancelled.
    pub(super) fn untrust_retired(&mut self) {
        let Some(tls) = &mut self.listeners.tls else { return };
        let peers = tls.peers.peers();
        for peer in
            peers.iter().filter(|peer| peer.role == Role::Node && self.providers.is_over(peer.name.as_str()))
        {
            if let Err(error) = tls.peers.try_remove(peer.fingerprint) {
                return warn!("the key of {} is still trusted: {error}", peer.name);
            }
        }
    }
}
