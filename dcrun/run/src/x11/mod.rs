//! srun's side of `--x11`: a tunnel to each node of the step, whose X clients it connects to the user's display. The
//! user's cookie never leaves this process.

mod display;

pub use display::{DisplayError, UserDisplay};

use crate::messages::print_message;
use dc_client::nodes::NodeConnector;
use dc_client::replica::JobReplica;
use dc_model::JobUuid;
use dc_model::cluster::{DataRequest, NodeRow};
use dc_node_client::blocking::BlockingConn;
use dc_node_client::duplex::DuplexByteStream;
use dc_node_client::tunnel::SocketTunnel;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT_NS: u64 = 10_000_000_000;
/// How long connecting may fail before the user is warned. The starter may not be listening yet when its launch is
/// recorded, and dcd may be restarting.
const CONNECT_WARNING_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct X11Forwarding {
    pub display: UserDisplay,
    /// The one node whose tasks get the display; `None`: all.
    pub node: Option<String>,
}

/// The tunnels of a step, each of which has a thread.
#[derive(Default)]
pub(crate) struct X11Tunnels {
    /// A thread stops connecting when its entry is dropped.
    by_node: BTreeMap<u32, Arc<()>>,
    /// The job's latest record that the tunnels reflect.
    seq: Option<u64>,
}

impl X11Tunnels {
    /// Opens a tunnel to each node that has got tasks.
    pub(crate) fn update(
        &mut self,
        forwarding: &X11Forwarding,
        connector: &Arc<dyn NodeConnector>,
        job: &JobReplica,
        uuid: JobUuid,
    ) {
        if self.seq.replace(job.seq()) == Some(job.seq()) {
            return;
        }
        let nodes: BTreeSet<u32> = job.all_running_attempts().iter().map(|it| it.node).collect();
        self.by_node.retain(|node, _| nodes.contains(node));
        for node in nodes {
            let Some(row) = job.node(node) else {
                // A node may be listed only after its first launch.
                self.seq = None;
                continue;
            };
            if self.by_node.contains_key(&node)
                || forwarding.node.as_ref().is_some_and(|name| *name != row.name)
            {
                continue;
            }
            let tunnel = NodeTunnel {
                job: uuid,
                row: row.clone(),
                connector: Arc::clone(connector),
                display: forwarding.display.clone(),
                is_wanted: Arc::downgrade(self.by_node.entry(node).or_default()),
            };
            if let Err(error) = std::thread::Builder::new().name("x11".to_owned()).spawn(move || tunnel.run())
            {
                print_message(&format!("error: cannot forward X11 from {}: {error}", row.name));
            }
        }
    }
}

struct NodeTunnel {
    job: JobUuid,
    row: NodeRow,
    connector: Arc<dyn NodeConnector>,
    display: UserDisplay,
    is_wanted: Weak<()>,
}

impl NodeTunnel {
    fn run(&self) {
        let (mut failing_since, mut has_warned) = (Instant::now(), false);
        while self.is_wanted.strong_count() > 0 {
            let why = match self.connect() {
                Ok(mut tunnel) => {
                    let why = self.forward(&mut tunnel);
                    if tunnel.is_ready() {
                        failing_since = Instant::now();
                    }
                    why
                }
                Err(why) => why.to_string(),
            };
            let failing = failing_since.elapsed();
            if failing >= CONNECT_WARNING_DELAY && !std::mem::replace(&mut has_warned, true) {
                print_message(&format!("error: cannot forward X11 from {}: {why}; retrying", self.row.name));
            }
            std::thread::sleep((failing / 2).clamp(Duration::from_millis(5), Duration::from_secs(1)));
        }
    }

    fn connect(&self) -> Result<SocketTunnel, Box<dyn std::error::Error>> {
        let mut conn = dc_node_client::dial::dial(&self.connector.resolve_address(&self.row)?)?;
        let mut line = BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS)?;
        line.send(&DataRequest::X11 { job: self.job })?;
        Ok(SocketTunnel::connecting(DuplexByteStream::new(conn, true, true)))
    }

    /// Forwards until the connection ends, and returns why it did.
    fn forward(&self, tunnel: &mut SocketTunnel) -> String {
        let connect = |prefix: &[u8]| {
            let connected = self.display.connect_client(prefix.try_into().ok()?);
            connected
                .inspect_err(|error| {
                    print_message(&format!("error: --x11: cannot connect to the display: {error}"))
                })
                .ok()
        };
        loop {
            if let Err(error) = tunnel.forward_once(&[], connect) {
                return error.to_string();
            }
        }
    }
}
