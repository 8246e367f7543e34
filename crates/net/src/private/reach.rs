//! Finds the address at which another host answers.

use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// How long a connection attempt to one host name or address runs alone before the next one is tried too.
const CONNECT_HEAD_START: Duration = Duration::from_millis(100);

#[must_use]
pub fn host_name() -> String {
    nix::unistd::gethostname().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

/// This host's name, and the addresses of its interfaces.
#[must_use]
pub fn local_host_addresses() -> Vec<String> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|it| it.address);
    let addresses = interfaces.filter_map(|address| {
        let v6 = address.as_sockaddr_in6().map(|it| it.ip()).filter(|ip| !ip.is_unicast_link_local());
        address.as_sockaddr_in().map(|it| IpAddr::from(it.ip())).or(v6.map(IpAddr::from))
    });
    let mut hosts: Vec<String> = addresses.filter(|ip| !ip.is_loopback()).map(|ip| ip.to_string()).collect();
    if hosts.is_empty() {
        hosts.push("127.0.0.1".to_owned());
    }
    hosts.insert(0, host_name());
    hosts
}

/// Connects to `port` on the first of these hosts that accepts within `timeout`.
#[must_use]
pub fn connect_to_any(hosts: &[String], port: u16, timeout: Duration) -> Option<TcpStream> {
    let (sender, receiver) = channel();
    for host in hosts {
        let (host, sender) = (host.clone(), sender.clone());
        let _ = super::spawn_detached("reach", move || {
            let mut addresses = (host.as_str(), port).to_socket_addrs().into_iter().flatten();
            let _ = sender.send(addresses.find_map(|to| TcpStream::connect_timeout(&to, timeout).ok()));
        });
        if let Ok(Some(stream)) = receiver.recv_timeout(CONNECT_HEAD_START) {
            return Some(stream);
        }
    }
    drop(sender);
    let end = Instant::now() + timeout;
    std::iter::from_fn(|| receiver.recv_timeout(end.saturating_duration_since(Instant::now())).ok())
        .flatten()
        .next()
}
