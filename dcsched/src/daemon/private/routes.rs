//! Routes to the peer ports of hosts that an agent has reached: direct where that works, otherwise through the agent.

use dc_config::HostPort;
use dc_net::private::{AllowedTunnelPorts, StdioTunnel, connect_to_any, local_host_addresses};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

/// How long to try connecting to a node's peer port if there is no tunnel to fall back on.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of hosts that are asked to test a connection to another host. A firewall is normally the same on all.
const PROBING_HOSTS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct NodeRoute {
    /// The address for commands on this host.
    pub address: SocketAddr,
    /// The names under which other hosts may reach the node, and its own port.
    hosts: Vec<String>,
    port: u16,
}

/// Finds a route to the node `name`, which has announced the address `announced`. Blocks.
pub fn find_route_to_node(
    name: &str,
    announced: &str,
    tunnel: &StdioTunnel,
    ports: &AllowedTunnelPorts,
) -> Result<NodeRoute, String> {
    let announced = HostPort::parse(announced).map_err(|why| format!("its address is {why}"))?;
    let port = announced.port;
    let mut hosts = vec![name.to_owned(), announced.host];
    let mut direct = connect_to_any(&hosts, port, StdioTunnel::PROBE_TIMEOUT);
    if direct.is_none() && !tunnel.is_up(StdioTunnel::PROBE_TIMEOUT) {
        direct = connect_to_any(&hosts, port, CONNECT_TIMEOUT);
    }
    let address = match direct.and_then(|stream| stream.peer_addr().ok()) {
        Some(address) if address.ip().is_loopback() => {
            hosts = local_host_addresses();
            address
        }
        Some(address) => return Ok(NodeRoute { address, hosts: vec![address.ip().to_string()], port }),
        None if tunnel.is_up(Duration::ZERO) => {
            // At all addresses, for the nodes that reach this host directly.
            let any = HostPort { host: "*".to_owned(), port: 0 }.socket_addresses();
            let own = TcpListener::bind(&any[..]).and_then(|listener| tunnel.forward_port(listener, port));
            (Ipv4Addr::LOCALHOST, own.map_err(|error| format!("cannot open a port for it: {error}"))?).into()
        }
        None => {
            return Err(format!(
                "cannot connect to its port {port}, and the agent does not pass on standard output to carry that"
            ));
        }
    };
    ports.allow(address.port());
    Ok(NodeRoute { address, hosts, port })
}

/// Has each host in `ring` connect to the next, as the ranks of an MPI job would. Returns a message that names the
/// first pair that cannot connect. Blocks.
pub fn find_unreachable_pair(ring: &[(String, StdioTunnel, NodeRoute)]) -> Option<String> {
    let pairs = ring.iter().zip(ring.iter().cycle().skip(1)).filter(|(from, to)| from.0 != to.0);
    let pairs = pairs.filter(|((_, tunnel, _), _)| tunnel.is_up(Duration::ZERO)).take(PROBING_HOSTS_MAX);
    std::thread::scope(|scope| {
        let probes = pairs.flat_map(|((from, tunnel, _), (to, _, route))| {
            let probe = move || match tunnel.probe(&route.hosts, route.port) {
                Some(false) => Some(format!("{from} cannot connect to {to}")),
                Some(true) | None => None,
            };
            std::thread::Builder::new().spawn_scoped(scope, probe)
        });
        probes.collect::<Vec<_>>().into_iter().find_map(|probe| probe.join().ok()?)
    })
}
