//! A node on demand gets a new key in its batch script. The key is trusted for as long as the Slurm job lasts.

use super::slurm;
use crate::daemon::Daemon;
use dc_config::Place;
use dc_link::{Fingerprint, KeyPair, Name, Peer, Role};
use std::path::PathBuf;
use tracing::warn;

/// dc-slurm: the file that `DC_SLURM` names, else beside this program or in ../libexec/dc.
fn program() -> Result<PathBuf, String> {
    let own = std::env::current_exe().unwrap_or_default();
    let beside = ["dc-slurm", "../libexec/dc/dc-slurm"].map(|name| own.with_file_name(name));
    let mut places = std::env::var_os("DC_SLURM").map(PathBuf::from).into_iter().chain(beside);
    places.find(|path| path.is_file()).ok_or_else(|| "dc-slurm is not installed".to_owned())
}

impl Daemon {
    /// The batch script for so many nodes, and their keys.
    pub(super) fn script_with_keys(
        &self,
        index: usize,
        nodes: u32,
    ) -> Result<(String, Vec<Fingerprint>), String> {
        let (Some(tls), Place::Tcp(at)) = (&self.listeners.tls, &self.config.scheduler.address) else {
            return Err("the scheduler has no address for other hosts".to_owned());
        };
        let peers = tls.peers.peers();
        let mut input = format!("scheduler {} {}\npeers cluster {}\n", at.port, at.host, peers.cluster());
        input.extend(
            peers.iter().filter(|peer| peer.role == Role::Scheduler).map(|peer| format!("peers {peer}\n")),
        );
        let is_for_nodes =
            |entry: &&dc_config::Entry| entry.key.table() == "checkpoints" && entry.line.is_some();
        input.extend(
            self.config
                .entries
                .iter()
                .filter(is_for_nodes)
                .map(|entry| format!("toml {} = {}\n", entry.name(), entry.value)),
        );
        let mut keys = Vec::new();
        for node in 0..nodes {
            let pair = KeyPair::generate().map_err(|error| error.to_string())?;
            input += &format!("key:{node} {}", *pair.secret_line());
            keys.push(pair.fingerprint());
        }
        Ok((slurm::script(&program()?, &self.providers.sources[index].config.name, &input), keys))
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

    /// A node without a scheduler ends by itself, even if its job could not be cancelled.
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
