//! Tells another node which job has opened an ssh connection to it (docs/design/ssh-logins.md).

use super::nodes::KnownNodes;
use dc_model::cluster::data::{DataReply, DataRequest};
use dc_model::slurm::DC_JOB_ID_VARIABLE;
use dc_node_client::blocking::BlockingConn;
use dc_node_client::client::NodeDialTarget;
use dc_node_client::dial::dial;
use dc_starter::client::dc_exec_client::DcExecClient;
use std::fs;
use std::io::Read;

const NODE_TIMEOUT_NS: u64 = 2_000_000_000;
/// The state of a connected socket in /proc/net/tcp.
const ESTABLISHED: &str = "01";
/// A process can claim any part of its memory as its environment.
const ENVIRONMENT_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Debug)]
pub struct CallerLookup {
    nodes: KnownNodes,
    exec: DcExecClient,
}

impl CallerLookup {
    pub fn new(nodes: KnownNodes, exec: DcExecClient) -> Self {
        Self { nodes, exec }
    }

    /// The result of [`job_of_connection`] on the node with this address.
    pub fn job_at(&self, address: &str, uid: u32, port: u16) -> Option<u64> {
        let node = self.nodes.find_by_address(address)?;
        if node.name == self.nodes.own_name() {
            return job_of_connection(Some(&self.exec), uid, port);
        }
        ask_node(&self.nodes.dial_target(&node)?, uid, port)
    }
}

fn ask_node(target: &NodeDialTarget, uid: u32, port: u16) -> Option<u64> {
    let mut connection = dial(target).ok()?;
    let mut channel = BlockingConn::dialled(&mut connection, NODE_TIMEOUT_NS).ok()?;
    channel.send(&DataRequest::JobOfConnection { uid, port }).ok()?;
    match channel.receive(NODE_TIMEOUT_NS) {
        Ok(DataReply::JobOfConnection(number)) => number,
        _ => None,
    }
}

/// The number of the job in whose environment the user has opened a connection from this port.
pub(super) fn job_of_connection(exec: Option<&DcExecClient>, uid: u32, port: u16) -> Option<u64> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let inode = find_socket(&tables.concat(), uid, port)?;
    let file = exec?.open_environment(uid, inode).ok()?;
    let mut environment = Vec::new();
    file.take(ENVIRONMENT_BYTES_MAX).read_to_end(&mut environment).ok()?;
    job_number(&String::from_utf8_lossy(&environment))
}

/// The inode of the user's only connection from this port. Connections to different hosts can share a port.
fn find_socket(table: &str, uid: u32, port: u16) -> Option<u64> {
    let ending = format!(":{port:04X}");
    let mut inodes = Vec::new();
    for line in table.lines() {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        if let [_, local, _, ESTABLISHED, _, _, _, owner, _, inode, ..] = fields[..]
            && local.ends_with(&ending)
            && owner.parse() == Ok(uid)
            && !inodes.contains(&inode)
        {
            inodes.push(inode);
        }
    }
    let [inode] = inodes[..] else { return None };
    inode.parse().ok()
}

/// A job of dcrun has only `DC_JOB_ID`, which in a step or in an array's task is not the number of the allocation.
fn job_number(environment: &str) -> Option<u64> {
    let value = |name| environment.split('\0').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    value(DC_JOB_ID_VARIABLE).or(value("DC_JOB_ID"))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_connection_is_found_by_its_user_and_port() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let port = stream.local_addr().unwrap().port();
        let socket = nix::sys::stat::fstat(&stream).unwrap();
        let inode = format!(" {} ", socket.st_ino);
        let row = dc_test_support::wait::until("the socket's row", || {
            let table = fs::read_to_string("/proc/net/tcp").unwrap();
            table.lines().find(|row| row.contains(&inode)).map(str::to_owned)
        });
        assert_eq!(find_socket(&row, socket.st_uid, port), Some(socket.st_ino));
        assert_eq!(find_socket(&row, socket.st_uid + 1, port), None);
        assert_eq!(find_socket(&row, socket.st_uid, port - 1), None);
        let shared = format!("{row}\n{}", row.replace(&inode, " 1 "));
        assert_eq!(find_socket(&shared, socket.st_uid, port), None);
    }

    #[test]
    fn a_step_counts_as_its_allocation() {
        assert_eq!(job_number("DC_JOB_ID=9\0DC_SLURM_JOB_ID=7\0"), Some(7));
        assert_eq!(job_number("DC_JOB_IDS=1\0DC_JOB_ID=9\0"), Some(9));
        assert_eq!(job_number("SLURM_JOB_ID=7\0"), None);
    }
}
