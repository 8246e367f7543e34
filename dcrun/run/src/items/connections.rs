//! Maintains a connection to the item dispatcher on each node that runs ranks of the job.

use super::pump::ItemPumpCommand;
use dc_client::nodes::NodeConnector;
use dc_model::JobUuid;
use dc_model::cluster::{DataRequest, NodeRow};
use dc_net::LinkConn;
use dc_node_client::blocking::BlockingConn;
use dc_node_client::duplex::DuplexByteStream;
use dc_sys::mailbox::Mailbox;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT_NS: u64 = 10_000_000_000;
/// How long the connection to a node without ranks stays open, so that the node keeps its items. A rank that was killed
/// usually restarts there.
const IDLE_NODE_LINGER: Duration = Duration::from_secs(2);
/// How long connecting may fail before the user is warned. The starter may not be listening yet when its launch is
/// recorded.
const CONNECT_WARNING_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct ItemNode {
    pub node: u32,
    pub name: String,
    /// How to reach the node; `None` for this machine.
    pub route: Option<(NodeRow, Arc<dyn NodeConnector>)>,
}

enum ItemConnectionState {
    RetryAt(Instant),
    Dialling,
    Connected(Box<DuplexByteStream>),
}

struct ItemConnection {
    site: ItemNode,
    state: ItemConnectionState,
    /// When to close the connection, once the node has no ranks left.
    closes_at: Option<Instant>,
    /// Since when connecting has been failing; `None` once the node's dispatcher has replied.
    failing_since: Option<Instant>,
    has_warned: bool,
}

/// A node connection that closed or could not be opened.
pub(crate) struct ItemDisconnect {
    pub node: u32,
    pub message: Option<String>,
}

pub(crate) struct ItemConnections {
    job: JobUuid,
    request: DataRequest,
    commands: Mailbox<ItemPumpCommand>,
    links: BTreeMap<u32, ItemConnection>,
}

impl ItemConnections {
    pub(crate) fn new(job: JobUuid, request: DataRequest, commands: Mailbox<ItemPumpCommand>) -> Self {
        Self { job, request, commands, links: BTreeMap::new() }
    }

    pub(crate) fn set_nodes(&mut self, sites: Vec<ItemNode>) {
        let now = Instant::now();
        self.links
            .values_mut()
            .for_each(|link| link.closes_at = link.closes_at.or(Some(now + IDLE_NODE_LINGER)));
        for site in sites {
            let (state, failing_since) = (ItemConnectionState::RetryAt(now), Some(now));
            let new = ItemConnection {
                site: site.clone(),
                state,
                closes_at: None,
                failing_since,
                has_warned: false,
            };
            let link = self.links.entry(site.node).or_insert(new);
            (link.site, link.closes_at) = (site, None);
        }
    }

    /// Stores a newly opened connection to a node. Returns the node's name, or `None` if the connection is no longer
    /// wanted.
    pub(crate) fn on_dialled(&mut self, node: u32, conn: LinkConn) -> Option<&str> {
        let link =
            self.links.get_mut(&node).filter(|link| matches!(link.state, ItemConnectionState::Dialling))?;
        link.state = ItemConnectionState::Connected(Box::new(DuplexByteStream::new(
            conn,
            true,
            link.site.route.is_some(),
        )));
        Some(&link.site.name)
    }

    /// Handles a failed connection to a node by scheduling a reconnect, with backoff.
    pub(crate) fn on_connection_failed(&mut self, node: u32, why: &str) -> ItemDisconnect {
        let Some(link) = self.links.get_mut(&node) else { return ItemDisconnect { node, message: None } };
        let (now, name) = (Instant::now(), &link.site.name);
        let message = match link.failing_since {
            None => Some(format!("{name}: {why}; its items are dealt again")),
            Some(since)
                if now - since >= CONNECT_WARNING_DELAY && !std::mem::replace(&mut link.has_warned, true) =>
            {
                Some(format!("cannot send items to {name}: {why}; retrying"))
            }
            Some(_) => None,
        };
        let tried = now - *link.failing_since.get_or_insert(now);
        link.state = ItemConnectionState::RetryAt(
            now + (tried / 2).clamp(Duration::from_millis(1), Duration::from_secs(1)),
        );
        ItemDisconnect { node, message }
    }

    /// Starts due connection attempts. Drops and returns the nodes that have no ranks left.
    pub(crate) fn poll_timers(&mut self) -> Vec<ItemDisconnect> {
        let now = Instant::now();
        let mut down = Vec::new();
        self.links.retain(|node, link| match link.closes_at {
            Some(closes_at) if closes_at <= now => {
                down.push(ItemDisconnect { node: *node, message: None });
                false
            }
            _ => true,
        });
        for link in self
            .links
            .values_mut()
            .filter(|link| matches!(link.state, ItemConnectionState::RetryAt(at) if at <= now))
        {
            link.state = ItemConnectionState::Dialling;
            let site = link.site.clone();
            let job = self.job;
            let request = self.request.clone();
            let commands = self.commands.clone();
            let work = move || {
                commands.push(ItemPumpCommand::Dialled(
                    site.node,
                    connect_to_node_dispatcher(&site, job, &request).map(Box::new),
                ))
            };
            if let Err(error) = std::thread::Builder::new().name("dial".to_owned()).spawn(work) {
                self.commands.push(ItemPumpCommand::Dialled(link.site.node, Err(error.to_string())));
            }
        }
        down
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let dial = |link: &ItemConnection| {
            if let ItemConnectionState::RetryAt(at) = link.state { Some(at) } else { None }
        };
        self.links.values().flat_map(|link| [dial(link), link.closes_at]).flatten().min()
    }

    pub(crate) fn connected(&self) -> impl Iterator<Item = (u32, &DuplexByteStream)> {
        self.links.iter().filter_map(|(node, link)| match &link.state {
            ItemConnectionState::Connected(duplex) => Some((*node, &**duplex)),
            _ => None,
        })
    }

    pub(crate) fn receive(&mut self, node: u32, mut take: impl FnMut(&[u8])) -> Option<ItemDisconnect> {
        let ItemConnection { state: ItemConnectionState::Connected(duplex), failing_since, .. } =
            self.links.get_mut(&node)?
        else {
            return None;
        };
        let received = duplex.receive(|bytes| {
            *failing_since = None;
            take(bytes);
        });
        received.err().map(|error| self.on_connection_failed(node, &error.to_string()))
    }

    /// Sends and drains each node's buffer. Returns the connections that failed.
    pub(crate) fn send(&mut self, to_nodes: &mut BTreeMap<u32, Vec<u8>>) -> Vec<ItemDisconnect> {
        let mut failed = Vec::new();
        for (node, link) in &mut self.links {
            if let ItemConnectionState::Connected(duplex) = &mut link.state {
                failed.extend(
                    duplex.send(to_nodes.entry(*node).or_default()).err().map(|error| (*node, error)),
                );
            }
        }
        failed.into_iter().map(|(node, error)| self.on_connection_failed(node, &error.to_string())).collect()
    }
}

fn connect_to_node_dispatcher(
    site: &ItemNode,
    job: JobUuid,
    request: &DataRequest,
) -> Result<LinkConn, String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let mut conn = match &site.route {
        None => dc_starter::exec_session::connect(job, true)
            .map_err(|e| text(&e))?
            .ok_or("its starter does not listen")?,
        Some((row, reach)) => dc_node_client::dial::dial(&reach.resolve_address(row).map_err(|e| text(&e))?)
            .map_err(|e| text(&e))?,
    };
    let mut line = BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS).map_err(|e| text(&e))?;
    line.send(request).map_err(|e| text(&e))?;
    Ok(conn)
}
