//! The directory of a private scheduler: its configuration, its keys and its log.

use super::super::{Daemon, DaemonOptions, settings, startup};
use dc_net::private::{
    NodeBootIdentity, NodeBootMessage, NodeLaunchOrigin, local_host_addresses, write_secret,
};
use dc_net::{KeyPair, PeerName, PeerRole, TrustedPeer};
use dc_sys::files::escaped;
use std::error::Error;
use std::fs::{self, File};
use std::path::Path;

/// Opens a scheduler in `dir` that trusts these nodes, and fills in their keys.
pub fn open_private_scheduler(
    dir: &Path,
    name: &str,
    identities: Vec<&mut NodeBootIdentity>,
    is_suspendable: bool,
) -> Result<Daemon, String> {
    write_scheduler_files(dir, name, identities).map_err(|error| format!("{}: {error}", escaped(dir)))?;
    let options = DaemonOptions { config: Some(dir.join("dc.toml")) };
    let mut start = startup::DaemonStartup::new(options).map_err(|failed| failed.to_string())?;
    start.settings.core.is_suspendable |= is_suspendable;
    let daemon = start.open_standalone().map_err(|failed| failed.to_string())?;
    daemon.signals.ignore_hangups();
    Ok(daemon)
}

fn write_scheduler_files(
    dir: &Path,
    name: &str,
    identities: Vec<&mut NodeBootIdentity>,
) -> Result<(), Box<dyn Error>> {
    nix::unistd::dup2_stderr(File::create(dir.join("log"))?)?;
    let cluster = settings::cluster_id(dcsched_store::init(&dir.join("state"))?);
    let mut peers = format!("cluster {cluster}\n");
    let trust = |role, name: &str, peers: &mut String| {
        let (key, name) =
            (KeyPair::generate()?, PeerName::parse(name).map_err(|bad| format!("{name:?} is {bad}"))?);
        *peers += &format!(
            "{}\n",
            TrustedPeer { fingerprint: key.fingerprint(), role, name, not_after: None, owner: None }
        );
        Ok::<_, Box<dyn Error>>(key.secret_line().to_string())
    };
    write_secret(&dir.join("key"), &trust(PeerRole::Scheduler, "scheduler", &mut peers)?)?;
    // dcrun looks for its own files beside the socket.
    fs::create_dir(dir.join("client"))?;
    write_secret(&dir.join("client/peers"), &peers)?;
    write_secret(&dir.join("client/key"), &trust(PeerRole::Client, "client", &mut peers)?)?;
    for identity in identities {
        identity.key = trust(PeerRole::Node, &identity.name, &mut peers)?;
    }
    write_secret(&dir.join("peers"), &peers)?;
    let toml = format!(
        "[cluster]\nname = \"{name}\"\n[scheduler]\nlisten = \"*:0\"\nsocket = \"socket\"\naddress = \"./socket\"\n\
         state = \"state\"\nkey = \"key\"\npeers = \"peers\"\nlease = \"15s\"\non_lease_end = \"kill\"\n\
         grace_max = \"1d\"\n"
    );
    Ok(write_secret(&dir.join("dc.toml"), &toml)?)
}

impl Daemon {
    /// The TLS port; 0 if there is none.
    pub(super) fn tls_port(&self) -> u16 {
        let mut acceptors = self.listeners.tls.iter().flat_map(|tls| &tls.acceptors);
        acceptors.find_map(|it| it.local_addr().ok()).map_or(0, |address| address.port())
    }

    /// The content of a node's peers file.
    pub(in crate::daemon) fn node_peers_file_text(&self) -> String {
        let Some(peers) = self.listeners.tls.as_ref().map(|tls| tls.peers.peers()) else {
            return String::new();
        };
        let schedulers = peers.iter().filter(|peer| peer.role == PeerRole::Scheduler);
        schedulers.fold(format!("cluster {}\n", peers.cluster()), |text, peer| format!("{text}{peer}\n"))
    }

    pub(super) fn boot_message(
        &self,
        identities: Vec<NodeBootIdentity>,
        origin: NodeLaunchOrigin,
    ) -> NodeBootMessage {
        let (port, peers) = (self.tls_port(), self.node_peers_file_text());
        NodeBootMessage {
            hosts: local_host_addresses(),
            port,
            peers,
            identities,
            toml: String::new(),
            origin,
        }
    }
}
