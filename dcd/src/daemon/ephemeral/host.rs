//! The adjustments for a host that dc uses only temporarily: the user, some variables, and the route to other nodes.

use dc_model::cluster::data::NodeAddress;
use dc_net::private::{NodeLaunchOrigin, StdioTunnel, digest_of_variable};
use nix::unistd::{User, geteuid};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::ffi::OsStrExt;

/// Prefixes of the environment variables that describe the Slurm task or process of dcd itself, and not the node.
const TASK_VARIABLE_PREFIXES: [&str; 9] =
    ["SLURM", "SRUN_", "PMI", "OMPI_", "DC_", "PWD=", "OLDPWD=", "SHLVL=", "_="];
/// Environment variables whose values depend on the Unix user account.
const ACCOUNT_VARIABLES: [&str; 5] = ["HOME", "USER", "LOGNAME", "TMPDIR", "XDG_RUNTIME_DIR"];

/// How this node reaches the scheduler's host.
#[derive(Debug)]
pub enum SchedulerRoute {
    /// The cluster is permanent, and its addresses are valid on all hosts.
    AsAdvertised,
    Direct(IpAddr),
    Tunnelled(StdioTunnel),
}

#[derive(Debug)]
pub struct EphemeralHost {
    /// Whether jobs run as this process's user, whatever their own uid is.
    pub runs_any_user: bool,
    /// Variables that ranks get from this host: `NAME=`, and the value unless it is unset.
    variables: Vec<(Vec<u8>, Option<OsString>)>,
    route: SchedulerRoute,
    /// The local port that leads to each port of the scheduler's host.
    forwarded: BTreeMap<u16, u16>,
}

impl EphemeralHost {
    /// Determines the variables that ranks get from this host. `own` is the environment with which this process was
    /// started.
    pub fn new(origin: &NodeLaunchOrigin, route: SchedulerRoute, own: Vec<(OsString, OsString)>) -> Self {
        let prefix = |name: &[u8]| [name, b"="].concat();
        let variables = match origin {
            // The variables that Slurm's plugins and the task prolog have set for this node, such as Slingshot's
            // services.
            NodeLaunchOrigin::Slurm { variable_digests, .. } => own
                .into_iter()
                .filter(|(name, value)| !variable_digests.contains(&digest_of_variable(name, value)))
                .map(|(name, value)| (prefix(name.as_bytes()), Some(value)))
                .filter(|(name, _)| {
                    !TASK_VARIABLE_PREFIXES.iter().any(|start| name.starts_with(start.as_bytes()))
                })
                .collect(),
            NodeLaunchOrigin::Host { user: (uid, name), .. } => {
                let here = User::from_uid(geteuid()).ok().flatten();
                let is_same = geteuid().as_raw() == *uid && here.is_none_or(|user| user.name == *name);
                let names = ACCOUNT_VARIABLES.iter().filter(|_| !is_same);
                names.map(|name| (prefix(name.as_bytes()), std::env::var_os(name))).collect()
            }
        };
        Self {
            runs_any_user: matches!(origin, NodeLaunchOrigin::Host { .. }),
            variables,
            route,
            forwarded: BTreeMap::new(),
        }
    }

    /// Replaces variables in a job's environment with this host's values.
    pub fn localize_env(&self, env: &mut Vec<Vec<u8>>) {
        for (prefix, value) in &self.variables {
            env.retain(|var| !var.starts_with(prefix));
            env.extend(value.iter().map(|value| [prefix, value.as_bytes()].concat()));
        }
    }

    /// Rewrites another node's loopback address so that this node can reach it. Loopback stands for the scheduler's
    /// host: the node runs there, or its tunnel ends there.
    pub fn rewrite_loopback_address(&mut self, node: &mut NodeAddress) {
        let Some(advertised) = node.address.parse::<SocketAddr>().ok().filter(|it| it.ip().is_loopback())
        else {
            return;
        };
        let to = match &self.route {
            SchedulerRoute::AsAdvertised => advertised,
            SchedulerRoute::Direct(ip) => SocketAddr::new(*ip, advertised.port()),
            SchedulerRoute::Tunnelled(tunnel) => {
                let open =
                    || tunnel.forward_port(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, advertised.port());
                let Some(port) = self.forwarded.get(&advertised.port()).copied().or_else(|| open().ok())
                else {
                    return;
                };
                self.forwarded.insert(advertised.port(), port);
                (Ipv4Addr::LOCALHOST, port).into()
            }
        };
        node.address = to.to_string();
    }
}
