//! A node of a private cluster. It has no configuration and no persistent state: its boot message holds all settings,
//! its directory is temporary, and it exits with all its ranks when its standard input ends.

mod host;
mod serve;
mod slurm;

pub(super) use host::EphemeralHost;

use super::{NodeDaemon, NodeSettings, PeerPortSettings};
use dc_config::{HostPort, SiteConfig, UserDirs};
use dc_host::topology::{DiscoveredTopology, discover_topology, prepare_hwloc_environment};
use dc_model::CpuSet;
use dc_net::PeerName;
use dc_net::private::{
    self, AllowedTunnelPorts, NodeBootIdentity, NodeBootMessage, NodeBootReport, NodeLaunchOrigin,
    PrivateDaemonDir, StdioTunnel, TunnelSide,
};
use dc_sys::files::escaped;
use host::SchedulerRoute;
use nix::sys::signal::SigSet;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{AccessFlags, access};
use serve::{EphemeralEventSender, EphemeralLifetime};
use std::error::Error;
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

type EphemeralNodeError = Box<dyn Error>;

/// How long to try to connect to the scheduler's port if no tunnel leads there.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the ephemeral dcd of a previous dcrun on this host to exit.
const PREVIOUS_NODE_WAIT: Duration = Duration::from_secs(2);

/// Runs an ephemeral node until it ends. `from` is the file with the boot message, for batch systems whose tasks have
/// no standard input. Returns whether the node has run. Must be called while the process has only one thread.
#[must_use]
pub fn run(from: Option<&Path>) -> bool {
    let ended = try_run(from);
    // Slurm may have killed the scheduler on this host.
    PrivateDaemonDir::remove_stale();
    ended.inspect_err(|why| print_boot_report(true, why.to_string())).is_ok()
}

fn print_boot_report(is_fatal: bool, text: String) {
    let line = format!("{}\n", NodeBootReport { is_fatal, host: slurm::slurm_node_name(), text });
    let _ = io::stderr().write_all(line.as_bytes());
}

fn try_run(from: Option<&Path>) -> Result<(), EphemeralNodeError> {
    // Slurm's signals are for the ranks.
    SigSet::all().thread_block()?;
    // Starters detach from their dcd; as their subreaper, dcd keeps them visible to a batch system that tracks
    // processes by parentage.
    dc_host::sweep::become_subreaper()?;
    umask(Mode::from_bits_truncate(0o077));
    let variables: Vec<_> = std::env::vars_os().collect();
    let found = discover_topology(&prepare_hwloc_environment())?;
    let boot = match from {
        Some(path) => {
            let why = |error| format!("{}: {error}; all hosts must see this directory", escaped(path));
            NodeBootMessage::read(&mut BufReader::new(File::open(path).map_err(why)?))?
        }
        None => NodeBootMessage::read(&mut io::stdin().lock())?,
    };
    let (slot, tag) = match &boot.origin {
        NodeLaunchOrigin::Slurm { .. } => {
            (boot.identities.iter().find(|slot| slot.host == slurm::slurm_node_name()), slurm::slurm_job_id())
        }
        NodeLaunchOrigin::Host { required_paths, .. } => {
            check_paths_accessible(required_paths)?;
            lock_host();
            (boot.identities.first(), "hosts".to_owned())
        }
    };
    let slot = slot.ok_or("the scheduler does not expect this node")?;
    let dir = PrivateDaemonDir::for_jobs(&tag)?;
    std::env::set_current_dir("/")?;

    let (events, ports) = (EphemeralEventSender::default(), AllowedTunnelPorts::default());
    let has_tunnel = from.is_none() && matches!(boot.origin, NodeLaunchOrigin::Host { .. });
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let tunnel = has_tunnel.then(|| StdioTunnel::new(TunnelSide::Node, output, ports.clone()));
    if from.is_none() {
        events.watch_stdin(tunnel.clone())?;
    }
    let (route, scheduler, own_host) = match boot.origin {
        NodeLaunchOrigin::Slurm { is_lent: true, .. } => route_to_permanent_scheduler(&boot),
        _ => find_scheduler(&boot, tunnel)?,
    };
    let mut settings = prepare_node_settings(&boot, slot, dir.path(), scheduler, own_host)?;
    let found = match boot.origin {
        NodeLaunchOrigin::Slurm { node_mib, cpu_mib, .. } => {
            settings.memory_max_bytes = slurm::memory_bytes(node_mib, cpu_mib);
            // Where Slurm confines nothing, its count is all that is known.
            let cpus = found.topology.cpus().iter().take(slurm::slurm_cpus_on_node() as usize).collect();
            found.restricted_to(&cpus)?
        }
        NodeLaunchOrigin::Host { cores, .. } => restrict_to_first_cores(found, cores)?,
    };
    let mut daemon = NodeDaemon::start(settings, found)?;
    HostPort::parse(&daemon.system.address).into_iter().for_each(|own| ports.allow(own.port));
    daemon.system.ephemeral_host = Some(EphemeralHost::new(&boot.origin, route, variables));
    let served = daemon.serve_ephemeral(&events, EphemeralLifetime::new(&boot.origin, from));
    daemon.kill_all_jobs();
    let _ = dc_host::sweep::kill_descendants(&[]);
    Ok(served?)
}

fn restrict_to_first_cores(
    found: DiscoveredTopology,
    count: u32,
) -> Result<DiscoveredTopology, EphemeralNodeError> {
    let cores = found.topology.cores.iter().take(count as usize);
    let cpus: CpuSet = cores.flat_map(|core| core.cpus.iter()).collect();
    Ok(found.restricted_to(&cpus)?)
}

/// Checks that this user can enter the job's directory and execute its kernel.
fn check_paths_accessible(needs: &[PathBuf]) -> Result<(), String> {
    needs.iter().try_for_each(|path| {
        access(path, AccessFlags::X_OK).map_err(|errno| {
            let remedy =
                "the job's directory and kernel must be at the same path on all hosts (--chdir, --bcast)";
            format!("{}: {}; {remedy}", escaped(path), errno.desc())
        })
    })
}

/// Takes a host-wide lock until this process ends, and warns if another ephemeral node on this host has it.
fn lock_host() {
    let (locked_sender, locked_receiver) = std::sync::mpsc::channel();
    let _ = private::spawn_detached("claim", move || {
        std::mem::forget(File::open("/dev/shm").and_then(|file| file.lock().map(|()| file)));
        let _ = locked_sender.send(());
    });
    if locked_receiver.recv_timeout(PREVIOUS_NODE_WAIT).is_err() {
        let text = "its cores are used by another dcrun --hostfile too, or under another name of this host";
        print_boot_report(false, text.to_owned());
    }
}

/// Returns the route to the scheduler, its address, and the host at which others should dial this node. That host is
/// the local address that reached the scheduler, because the host's name may be in no DNS.
fn find_scheduler(
    boot: &NodeBootMessage,
    tunnel: Option<StdioTunnel>,
) -> Result<(SchedulerRoute, HostPort, String), EphemeralNodeError> {
    // The client's address and port, then the server's.
    let ssh = std::env::var("SSH_CONNECTION").ok().filter(|_| tunnel.is_some()).unwrap_or_default();
    let ssh: Vec<String> = ssh.split(' ').map(str::to_owned).collect();
    let carrier = || tunnel.clone().filter(|tunnel| tunnel.is_up(StdioTunnel::PROBE_TIMEOUT));
    let mut direct = private::connect_to_any(&boot.hosts, boot.port, StdioTunnel::PROBE_TIMEOUT);
    if direct.is_none() && carrier().is_none() {
        direct = private::connect_to_any(&boot.hosts, boot.port, CONNECT_TIMEOUT);
    }
    if let Some(stream) = direct {
        let (own, theirs) = (stream.local_addr()?.ip().to_canonical(), stream.peer_addr()?.ip());
        let at = HostPort { host: theirs.to_string(), port: boot.port };
        return Ok((SchedulerRoute::Direct(theirs), at, own.to_string()));
    }
    let Some(tunnel) = carrier() else {
        let host = boot.hosts.first().map_or("", String::as_str);
        return Err(format!("cannot connect to port {} of {host}, where the scheduler is", boot.port).into());
    };
    let port = tunnel.forward_port(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, boot.port)?;
    let is_outward = |host: &&String| host.parse().is_ok_and(|ip: std::net::IpAddr| !ip.is_loopback());
    let hosts = private::local_host_addresses();
    let own =
        ssh.get(2).into_iter().chain(&hosts).find(is_outward).cloned().unwrap_or_else(private::host_name);
    Ok((SchedulerRoute::Tunnelled(tunnel), HostPort { host: Ipv4Addr::LOCALHOST.to_string(), port }, own))
}

/// Like [`find_scheduler`], but without connecting: a permanent scheduler may be down for a while.
fn route_to_permanent_scheduler(boot: &NodeBootMessage) -> (SchedulerRoute, HostPort, String) {
    let at = HostPort { host: boot.hosts.first().cloned().unwrap_or_default(), port: boot.port };
    let source = |to: SocketAddr| {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        // Connecting a UDP socket sends nothing, and chooses its address.
        UdpSocket::bind(any).and_then(|socket| socket.connect(to).and_then(|()| socket.local_addr())).ok()
    };
    let own = (at.host.as_str(), at.port).to_socket_addrs().into_iter().flatten().find_map(source);
    let own = own.map(|own| own.ip()).filter(|ip| !ip.is_loopback());
    (SchedulerRoute::AsAdvertised, at, own.map_or_else(private::host_name, |ip| ip.to_string()))
}

/// Writes an ephemeral node's key and peers file from its boot message, and builds its settings; everything else has
/// its default.
fn prepare_node_settings(
    boot: &NodeBootMessage,
    slot: &NodeBootIdentity,
    dir: &Path,
    at: HostPort,
    own_host: String,
) -> Result<NodeSettings, EphemeralNodeError> {
    let config = SiteConfig::parse(&dir.join("dc.toml"), boot.toml.as_bytes(), &UserDirs::default())?;
    let node = config.node_settings(&PeerName::parse(&slot.name)?, &own_host)?;
    let (key, peers, state_dir) = (dir.join("key"), dir.join("peers"), dir.join("state"));
    for (path, text) in [(&key, &slot.key), (&peers, &boot.peers)] {
        private::write_secret(path, text).map_err(|error| format!("{}: {error}", escaped(path)))?;
    }
    Ok(NodeSettings {
        is_ephemeral: true,
        jobs_dir: state_dir.join("jobs"),
        state_dir,
        key,
        peers,
        schedulers: if node.schedulers.len() > 1 {
            node.schedulers.clone()
        } else {
            vec![dc_config::ServiceEndpoint::Tcp(at)]
        },
        peer: Some(PeerPortSettings {
            listen: node.listen.socket_addresses(),
            advertised_host: own_host,
            advertised_port: None,
        }),
        ..NodeSettings::from_config(&node, false).with_checkpoints(&config.checkpoints)
    })
}
