//! The directory of a private scheduler: its configuration, its keys and its log.

use crate::daemon::dispatch::Daemon;
use crate::daemon::net::listeners::SchedulerListeners;
use crate::daemon::settings::{self, DaemonOptions};
use crate::daemon::startup;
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
        let key = KeyPair::generate()?;
        let name = PeerName::parse(name).map_err(|bad| format!("{name:?} is {bad}"))?;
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

/// Builds the message from which these nodes learn how to reach the scheduler.
pub fn boot_message(
    listeners: &SchedulerListeners,
    identities: Vec<NodeBootIdentity>,
    origin: NodeLaunchOrigin,
) -> NodeBootMessage {
    NodeBootMessage {
        hosts: local_host_addresses(),
        port: listeners.tls_port(),
        peers: listeners.node_peers_file_text(),
        identities,
        toml: String::new(),
        origin,
    }
}
