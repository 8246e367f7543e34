//! Finds the bridges of containers and virtual machines, which have the same address on every host. An MPI that uses
//! one sends the messages for another host to its own.

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;

const HOST_ONLY_INTERFACE_PREFIXES: [&str; 6] = ["docker", "virbr", "podman", "cni-podman", "lxcbr", "lxdbr"];

#[derive(PartialEq, Eq, Debug)]
pub struct MpiInterfaces {
    pub host_only: Vec<String>,
    /// The fastest interface that is not host-only.
    pub fastest: String,
}

impl MpiInterfaces {
    /// Inspects this host's interfaces; `None` if it has no host-only bridge, or no other interface.
    #[must_use]
    pub fn find() -> Option<Self> {
        let is_usable = |it: &InterfaceAddress| {
            let address = it.address.as_ref().and_then(|address| address.as_sockaddr_in());
            it.flags.contains(InterfaceFlags::IFF_UP)
                && matches!(address, Some(address) if !address.ip().is_loopback())
        };
        Self::from_names(getifaddrs().ok()?.filter(is_usable).map(|it| it.interface_name), speed_of)
    }

    fn from_names(names: impl Iterator<Item = String>, speed: impl Fn(&str) -> Option<u32>) -> Option<Self> {
        let (host_only, others): (Vec<_>, Vec<_>) = names.partition(|name| is_host_only(name));
        let fastest =
            others.into_iter().rev().filter(|_| !host_only.is_empty()).max_by_key(|name| speed(name))?;
        Some(Self { host_only, fastest })
    }
}

pub(super) fn is_host_only(name: &str) -> bool {
    // Docker's networks are `br-` and twelve digits; other bridges with that prefix may be real networks.
    let is_dockers = |id: &str| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    HOST_ONLY_INTERFACE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || matches!(name.strip_prefix("br-"), Some(id) if is_dockers(id))
}

pub(super) fn speed_of(name: &str) -> Option<u32> {
    std::fs::read_to_string(format!("/sys/class/net/{name}/speed")).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_bridges_are_avoided_if_possible() {
        let speed = |name: &str| (name == "ib0").then_some(100_000);
        let from_names = |names: &str| MpiInterfaces::from_names(names.split(' ').map(str::to_owned), speed);
        let host_only = vec!["docker0".to_owned(), "br-0123456789ab".to_owned()];
        assert_eq!(
            from_names("br-ex docker0 ib0 br-0123456789ab"),
            Some(MpiInterfaces { host_only, fastest: "ib0".into() })
        );
        assert_eq!(from_names("eth0 ib0"), None);
        assert_eq!(from_names("docker0"), None);
    }
}
