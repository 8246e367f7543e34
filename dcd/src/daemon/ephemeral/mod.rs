//! A node of a private cluster. It has no configuration and no persistent state: its boot message holds all settings,
//! its directory is temporary, and it exits with all its ranks when its standard input ends.

mod guest;
mod serve;
mod slurm;

pub(super) use guest::Guest;

use super::{Daemon, PeerPort, Settings};
use dc_config::{Config, HostPort, Surroundings};
use dc_host::topology::{Found, discover, prepare_environment};
use dc_model::CpuSet;
use dc_net::Name;
use dc_net::private::{self, Boot, Origin, OwnDir, Ports, Report, Seat, Side, Tunnel};
use dc_sys::files::shown;
use guest::Route;
use nix::sys::signal::SigSet;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{AccessFlags, access};
use serve::{Life, Wakes};
use std::error::Error;
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

type Failure = Box<dyn Error>;

/// How long to try the scheduler's port if there is no other way to it.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long to wait for the previous dcrun's node on this host to exit.
const LAST_NODE_ENDS: Duration = Duration::from_secs(2);

/// Runs the node until it ends. `from` is the file with the boot message, where tasks have no standard input. Returns
/// whether the node has run. Must be called while the process has only one thread.
#[must_use]
pub fn run(from: Option<&Path>) -> bool {
    let ended = try_run(from);
    // Slurm may have killed the scheduler on this host.
    OwnDir::sweep();
    ended.inspect_err(|why| report(true, why.to_string())).is_ok()
}

fn report(is_fatal: bool, text: String) {
    let line = format!("{}\n", Report { is_fatal, host: slurm::node(), text });
    let _ = io::stderr().write_all(line.as_bytes());
}

fn try_run(from: Option<&Path>) -> Result<(), Failure> {
    // Slurm's signals are for the ranks.
    SigSet::all().thread_block()?;
    // Starters detach from their dcd; as their subreaper, dcd keeps them visible to a batch system that tracks
    // processes by parentage.
    dc_host::sweep::become_subreaper()?;
    umask(Mode::from_bits_truncate(0o077));
    let variables: Vec<_> = std::env::vars_os().collect();
    let found = discover(&prepare_environment())?;
    let boot = match from {
        Some(path) => {
            let why = |error| format!("{}: {error}; all hosts must see this directory", shown(path));
            Boot::read(&mut BufReader::new(File::open(path).map_err(why)?))?
        }
        None => Boot::read(&mut io::stdin().lock())?,
    };
    let (seat, tag) = match &boot.origin {
        Origin::Slurm { .. } => (boot.seats.iter().find(|seat| seat.host == slurm::node()), slurm::job()),
        Origin::Host { needs, .. } => {
            check(needs)?;
            claim_host();
            (boot.seats.first(), "hosts".to_owned())
        }
    };
    let seat = seat.ok_or("the scheduler does not expect this node")?;
    let dir = OwnDir::for_jobs(&tag)?;
    std::env::set_current_dir("/")?;

    let (wakes, ports) = (Wakes::default(), Ports::default());
    let has_tunnel = from.is_none() && matches!(boot.origin, Origin::Host { .. });
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let tunnel = has_tunnel.then(|| Tunnel::new(Side::Node, output, ports.clone()));
    if from.is_none() {
        wakes.at_end_of_input(tunnel.clone())?;
    }
    let (route, scheduler, own_host) = match boot.origin {
        Origin::Slurm { is_lent: true, .. } => lasting_scheduler(&boot),
        _ => find_scheduler(&boot, tunnel)?,
    };
    let mut settings = settings(&boot, seat, dir.path(), scheduler, own_host)?;
    let found = match boot.origin {
        Origin::Slurm { node_mib, cpu_mib, .. } => {
            settings.memory_max_bytes = slurm::memory_bytes(node_mib, cpu_mib);
            // Where Slurm confines nothing, its count is all that is known.
            let cpus = found.topology.cpus().iter().take(slurm::cpus() as usize).collect();
            found.restricted(&cpus)?
        }
        Origin::Host { cores, .. } => first_cores(found, cores)?,
    };
    let mut daemon = Daemon::begin(settings, found)?;
    HostPort::parse(&daemon.system.address).into_iter().for_each(|own| ports.allow(own.port));
    daemon.system.guest = Some(Guest::new(&boot.origin, route, variables));
    let served = daemon.serve_ephemeral(&wakes, Life::new(&boot.origin, from));
    daemon.kill_all();
    let _ = dc_host::sweep::kill_descendants(&[]);
    Ok(served?)
}

fn first_cores(found: Found, count: u32) -> Result<Found, Failure> {
    let cores = found.topology.cores.iter().take(count as usize);
    let cpus: CpuSet = cores.flat_map(|core| core.cpus.iter()).collect();
    Ok(found.restricted(&cpus)?)
}

/// Checks that this user can enter the job's directory and execute its kernel.
fn check(needs: &[PathBuf]) -> Result<(), String> {
    needs.iter().try_for_each(|path| {
        access(path, AccessFlags::X_OK).map_err(|errno| {
            let remedy =
                "the job's directory and kernel must be at the same path on all hosts (--chdir, --bcast)";
            format!("{}: {}; {remedy}", shown(path), errno.desc())
        })
    })
}

/// Holds a host-wide lock until this process ends, and warns if another node has it.
fn claim_host() {
    let (tell, told) = std::sync::mpsc::channel();
    let _ = private::beside("claim", move || {
        std::mem::forget(File::open("/dev/shm").and_then(|file| file.lock().map(|()| file)));
        let _ = tell.send(());
    });
    if told.recv_timeout(LAST_NODE_ENDS).is_err() {
        let text = "its cores are used by another dcrun --hostfile too, or under another name of this host";
        report(false, text.to_owned());
    }
}

/// Returns the route to the scheduler, its address, and the host at which others should dial this node. That host is
/// the local address that reached the scheduler, because the host's name may be in no DNS.
fn find_scheduler(boot: &Boot, tunnel: Option<Tunnel>) -> Result<(Route, HostPort, String), Failure> {
    // The client's address and port, then the server's.
    let ssh = std::env::var("SSH_CONNECTION").ok().filter(|_| tunnel.is_some()).unwrap_or_default();
    let ssh: Vec<String> = ssh.split(' ').map(str::to_owned).collect();
    let carrier = || tunnel.clone().filter(|tunnel| tunnel.is_up(Tunnel::PROBE_TIME));
    let mut direct = private::reach(&boot.hosts, boot.port, Tunnel::PROBE_TIME);
    if direct.is_none() && carrier().is_none() {
        direct = private::reach(&boot.hosts, boot.port, PATIENCE);
    }
    if let Some(stream) = direct {
        let (own, theirs) = (stream.local_addr()?.ip().to_canonical(), stream.peer_addr()?.ip());
        let at = HostPort { host: theirs.to_string(), port: boot.port };
        return Ok((Route::Direct(theirs), at, own.to_string()));
    }
    let Some(tunnel) = carrier() else {
        let host = boot.hosts.first().map_or("", String::as_str);
        return Err(format!("cannot connect to port {} of {host}, where the scheduler is", boot.port).into());
    };
    let port = tunnel.forward(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, boot.port)?;
    let is_outward = |host: &&String| host.parse().is_ok_and(|ip: std::net::IpAddr| !ip.is_loopback());
    let hosts = private::own_hosts();
    let own =
        ssh.get(2).into_iter().chain(&hosts).find(is_outward).cloned().unwrap_or_else(private::host_name);
    Ok((Route::Carried(tunnel), HostPort { host: Ipv4Addr::LOCALHOST.to_string(), port }, own))
}

/// Like [`find_scheduler`], but without connecting: a permanent scheduler may be down for a while.
fn lasting_scheduler(boot: &Boot) -> (Route, HostPort, String) {
    let at = HostPort { host: boot.hosts.first().cloned().unwrap_or_default(), port: boot.port };
    let source = |to: SocketAddr| {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        // Connecting a UDP socket sends nothing, and chooses its address.
        UdpSocket::bind(any).and_then(|socket| socket.connect(to).and_then(|()| socket.local_addr())).ok()
    };
    let own = (at.host.as_str(), at.port).to_socket_addrs().into_iter().flatten().find_map(source);
    let own = own.map(|own| own.ip()).filter(|ip| !ip.is_loopback());
    (Route::AsTold, at, own.map_or_else(private::host_name, |ip| ip.to_string()))
}

/// Writes the key and the peers file, and builds the settings; everything else has its default.
fn settings(
    boot: &Boot,
    seat: &Seat,
    dir: &Path,
    at: HostPort,
    own_host: String,
) -> Result<Settings, Failure> {
    let config = Config::parse(&dir.join("dc.toml"), boot.toml.as_bytes(), &Surroundings::default())?;
    let node = config.node(&Name::parse(&seat.name)?, &own_host)?;
    let (key, peers, state_dir) = (dir.join("key"), dir.join("peers"), dir.join("state"));
    for (path, text) in [(&key, &seat.key), (&peers, &boot.peers)] {
        private::write_secret(path, text).map_err(|error| format!("{}: {error}", shown(path)))?;
    }
    Ok(Settings {
        jobs_dir: state_dir.join("jobs"),
        state_dir,
        key,
        peers,
        schedulers: if node.schedulers.len() > 1 {
            node.schedulers.clone()
        } else {
            vec![dc_config::Place::Tcp(at)]
        },
        peer: Some(PeerPort { listen: node.listen.addresses(), told_host: own_host, told_port: None }),
        ..Settings::of_node(&node, false).with_checkpoints(&config.checkpoints)
    })
}
