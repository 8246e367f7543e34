//! `--mpi=torch`: the variables that torchrun gives to its workers. The nodes agree on rank 0's address and port in one
//! exchange before any rank starts.

use super::interfaces::is_host_only;
use crate::table::{AttemptKey, AttemptTable};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::node::gres::GresDevice;
use dc_model::wire::StarterHello;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrIn6, bind, getsockname, setsockopt, socket,
    sockopt,
};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};

pub(super) const TORCH_FENCE_GROUP: u64 = u64::MAX - 8;

/// An IPv4 address of this host.
#[derive(Clone, PartialEq, Eq, Debug)]
struct HostAddress {
    interface: String,
    address: u32,
    netmask: u32,
}

impl HostAddress {
    fn is_in_network_of(&self, other: &Self) -> bool {
        self.address & other.netmask == other.address & other.netmask
    }
}

/// What one node tells the others. Only rank 0's node has a port.
#[derive(Clone, PartialEq, Eq, Debug)]
struct NodeOffer {
    port: u16,
    host_name: String,
    /// The address of the fastest interface comes first.
    addresses: Vec<HostAddress>,
}

#[derive(Debug)]
pub(super) struct TorchRendezvous {
    restarts_max: u32,
    run_id: String,
    /// Bound to the port, and never listening. Linux then gives the port to nobody who asks for a free one, while rank 0
    /// can bind it with SO_REUSEADDR.
    reservation: Option<OwnedFd>,
    addresses: Vec<HostAddress>,
    master_address: String,
    master_port: u16,
    /// This node's interface to the other nodes.
    interface: Option<String>,
}

/// A rank's place in its gang.
#[derive(Clone, Copy, Debug)]
pub(super) struct TorchRank {
    pub rank: u32,
    pub world_size: usize,
    pub local_rank: usize,
    pub local_size: usize,
    pub node: u32,
    pub node_count: u32,
    pub attempt: u32,
}

impl TorchRendezvous {
    pub fn new(hello: &StarterHello) -> Option<Self> {
        Some(Self {
            restarts_max: hello.options.torch_restarts?,
            run_id: hello.job.to_string(),
            reservation: None,
            addresses: Vec::new(),
            master_address: Ipv4Addr::LOCALHOST.to_string(),
            master_port: 0,
            interface: None,
        })
    }

    /// This node's contribution to the exchange.
    pub fn offer(&mut self, has_rank_0: bool) -> nix::Result<Vec<u8>> {
        let mut port = 0;
        if has_rank_0 {
            let (reservation, reserved) = reserve_port()?;
            self.reservation = Some(reservation);
            port = reserved;
        }
        self.addresses = host_addresses();
        let mut writer = ByteWriter::new();
        writer.u16(port);
        writer.bytes(nix::unistd::gethostname()?.as_encoded_bytes());
        writer.u32(self.addresses.len() as u32);
        for own in &self.addresses {
            writer.u32(own.address);
            writer.u32(own.netmask);
        }
        Ok(writer.bytes)
    }

    /// Without an address that all nodes are known to reach, the name of rank 0's host must do, as under torchrun.
    pub fn on_exchanged(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        let offers = decode_offers(bytes)?;
        let master = offers.iter().find(|offer| offer.port != 0).ok_or(DecodeError::Invalid("port"))?;
        self.master_port = master.port;
        if offers.len() == 1 {
            return Ok(());
        }
        let Some(common) = common_address(master, &offers) else {
            self.master_address.clone_from(&master.host_name);
            return Ok(());
        };
        self.master_address = Ipv4Addr::from(common.address).to_string();
        let own = self.addresses.iter().find(|own| own.is_in_network_of(common)).or(self.addresses.first());
        self.interface = own.map(|own| own.interface.clone());
        Ok(())
    }

    /// The variables that override the user's.
    pub fn variables(&self, place: TorchRank) -> Vec<String> {
        let TorchRank { rank, world_size, local_rank, local_size, node, node_count, attempt } = place;
        vec![
            format!("MASTER_ADDR={}", self.master_address),
            format!("MASTER_PORT={}", self.master_port),
            format!("RANK={rank}"),
            format!("WORLD_SIZE={world_size}"),
            format!("LOCAL_RANK={local_rank}"),
            format!("LOCAL_WORLD_SIZE={local_size}"),
            format!("GROUP_RANK={node}"),
            format!("NODE_RANK={node}"),
            format!("GROUP_WORLD_SIZE={node_count}"),
            "ROLE_NAME=default".to_owned(),
            format!("ROLE_RANK={rank}"),
            format!("ROLE_WORLD_SIZE={world_size}"),
            // By this variable Lightning knows that its processes exist, and looks at Slurm's no more.
            format!("TORCHELASTIC_RUN_ID={}", self.run_id),
            format!("TORCHELASTIC_RESTART_COUNT={}", attempt.saturating_sub(1)),
            format!("TORCHELASTIC_MAX_RESTARTS={}", self.restarts_max),
            // Rank 0 serves the store, since there is no agent.
            "TORCHELASTIC_USE_AGENT_STORE=False".to_owned(),
        ]
    }

    /// The variables that are set unless the user has set them. Left alone, gloo takes the address of the host's name,
    /// which is often a loopback address.
    pub fn defaults(&self) -> Vec<(&str, &str)> {
        let mut defaults = vec![("TORCH_NCCL_ASYNC_ERROR_HANDLING", "1"), ("PYTHONUNBUFFERED", "1")];
        if let Some(interface) = &self.interface {
            defaults.push(("GLOO_SOCKET_IFNAME", interface));
        }
        defaults
    }
}

/// Gives each of these attempts the GPUs of all. A program selects its own by `LOCAL_RANK`, and NCCL opens those of its
/// neighbours.
pub(super) fn share_gpus(table: &mut AttemptTable, keys: &[AttemptKey]) {
    let entries = keys.iter().filter_map(|key| table.get(*key));
    let all_devices = entries.flat_map(|entry| &entry.launch.resources.devices);
    let gpus: Vec<GresDevice> = all_devices.filter(|device| device.gpu_index().is_some()).cloned().collect();
    for key in keys {
        let Some(entry) = table.get_mut(*key) else { continue };
        let devices = &mut entry.launch.resources.devices;
        entry.granted_devices = Some(devices.clone());
        devices.extend_from_slice(&gpus);
        devices.sort_by(|a, b| (&a.kind, a.index).cmp(&(&b.kind, b.index)));
        devices.dedup();
    }
}

/// Rank 0's address in a network that all nodes are in, or in a routed network the only one that it has.
fn common_address<'a>(master: &'a NodeOffer, offers: &[NodeOffer]) -> Option<&'a HostAddress> {
    let has_no_choice = offers.iter().all(|offer| offer.addresses.len() == 1);
    master.addresses.iter().find(|candidate| {
        // An address that another host has too belongs to a bridge inside each.
        let is_unique = offers.iter().all(|offer| {
            offer.addresses == master.addresses
                || offer.addresses.iter().all(|own| own.address != candidate.address)
        });
        let is_near = |offer: &NodeOffer| offer.addresses.iter().any(|own| own.is_in_network_of(candidate));
        is_unique && (has_no_choice || offers.iter().all(is_near))
    })
}

fn decode_offers(bytes: &[u8]) -> Result<Vec<NodeOffer>, DecodeError> {
    let mut reader = ByteReader::new(bytes);
    let mut offers = Vec::new();
    while !reader.rest().is_empty() {
        let port = reader.u16()?;
        let host_name = String::from_utf8_lossy(reader.bytes()?).into_owned();
        let mut addresses = Vec::new();
        for _ in 0..reader.count(8)? {
            addresses.push(HostAddress {
                interface: String::new(),
                address: reader.u32()?,
                netmask: reader.u32()?,
            });
        }
        offers.push(NodeOffer { port, host_name, addresses });
    }
    Ok(offers)
}

fn host_addresses() -> Vec<HostAddress> {
    let mut addresses = Vec::new();
    for found in getifaddrs().into_iter().flatten() {
        let Some(address) = found.address.as_ref().and_then(|address| address.as_sockaddr_in()) else {
            continue;
        };
        let Some(netmask) = found.netmask.as_ref().and_then(|netmask| netmask.as_sockaddr_in()) else {
            continue;
        };
        let is_usable = found.flags.contains(InterfaceFlags::IFF_UP) && !is_host_only(&found.interface_name);
        if is_usable && !address.ip().is_loopback() && !address.ip().is_link_local() {
            let interface = found.interface_name.clone();
            addresses.push(HostAddress {
                interface,
                address: address.ip().into(),
                netmask: netmask.ip().into(),
            });
        }
    }
    addresses.sort_by_cached_key(|own| std::cmp::Reverse(super::interfaces::speed_of(&own.interface)));
    addresses
}

/// PyTorch listens on all addresses, of IPv6 too if the host has it.
fn reserve_port() -> nix::Result<(OwnedFd, u16)> {
    let open = |family| {
        let reservation = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
        setsockopt(&reservation, sockopt::ReuseAddr, &true)?;
        nix::Result::Ok(reservation)
    };
    if let Ok(reservation) = open(AddressFamily::Inet6) {
        setsockopt(&reservation, sockopt::Ipv6V6Only, &false)?;
        bind(reservation.as_raw_fd(), &SockaddrIn6::from(SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, 0, 0, 0)))?;
        let port = getsockname::<SockaddrIn6>(reservation.as_raw_fd())?.port();
        return Ok((reservation, port));
    }
    let reservation = open(AddressFamily::Inet)?;
    bind(reservation.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, 0))?;
    let port = getsockname::<SockaddrIn>(reservation.as_raw_fd())?.port();
    Ok((reservation, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(addresses: &[[u8; 4]]) -> NodeOffer {
        let in_own_network = |address: &[u8; 4]| HostAddress {
            interface: String::new(),
            address: u32::from_be_bytes(*address),
            netmask: 0xffff_ff00,
        };
        NodeOffer {
            port: 1,
            host_name: String::new(),
            addresses: addresses.iter().map(in_own_network).collect(),
        }
    }

    #[test]
    fn the_masters_address_is_one_that_all_nodes_reach() {
        let master = offer(&[[172, 20, 0, 1], [10, 9, 0, 1], [10, 1, 0, 1]]);
        let near = offer(&[[172, 20, 0, 1], [10, 1, 0, 2]]);
        let routed = offer(&[[10, 2, 0, 3]]);
        assert_eq!(common_address(&master, &[master.clone(), near]), master.addresses.last());
        assert_eq!(common_address(&master, &[master.clone(), routed.clone()]), None);
        assert_eq!(
            common_address(&routed, &[routed.clone(), offer(&[[10, 3, 0, 4]])]),
            routed.addresses.first()
        );
    }
}
