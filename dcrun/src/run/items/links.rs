//! Maintains a connection to the item dispatcher on each node that runs ranks of the job.

use super::pump::Order;
use dc_client::mailbox::Mailbox;
use dc_client::nodes::Reach;
use dc_model::cluster::{FromData, NodeRow};
use dc_model::{JobUuid, VERSION_6};
use dc_net::Conn;
use dc_node_client::duplex::Duplex;
use dc_node_client::line::Line;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CONNECT_NS: u64 = 10_000_000_000;
/// A node without ranks keeps its items this long: a rank that was killed usually starts there again.
const LINGER: Duration = Duration::from_secs(2);
/// How long connecting may fail before the user is warned. The starter may not be listening yet when its launch is
/// recorded.
const TOLD_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Site {
    pub node: u32,
    pub name: String,
    /// How to reach the node; `None` for this machine.
    pub way: Option<(NodeRow, Arc<dyn Reach>)>,
}

enum State {
    Due(Instant),
    Dialling,
    Up(Box<Duplex>),
}

struct Link {
    site: Site,
    state: State,
    /// When to close the connection, once the node has no ranks left.
    ends: Option<Instant>,
    /// Since when connecting has been failing; `None` once the node's dispatcher has replied.
    tried_since: Option<Instant>,
    is_told: bool,
}

/// A node connection that closed or could not be opened.
pub struct Down {
    pub node: u32,
    pub news: Option<String>,
}

pub struct Links {
    job: JobUuid,
    request: FromData,
    orders: Mailbox<Order>,
    links: BTreeMap<u32, Link>,
}

impl Links {
    pub fn new(job: JobUuid, request: FromData, orders: Mailbox<Order>) -> Self {
        Self { job, request, orders, links: BTreeMap::new() }
    }

    pub fn on_sites(&mut self, sites: Vec<Site>) {
        let now = Instant::now();
        self.links.values_mut().for_each(|link| link.ends = link.ends.or(Some(now + LINGER)));
        for site in sites {
            let (state, tried_since) = (State::Due(now), Some(now));
            let new = Link { site: site.clone(), state, ends: None, tried_since, is_told: false };
            let link = self.links.entry(site.node).or_insert(new);
            (link.site, link.ends) = (site, None);
        }
    }

    /// Returns the node's name if it is connected now.
    pub fn on_dialled(&mut self, node: u32, conn: Conn) -> Option<&str> {
        let link = self.links.get_mut(&node).filter(|link| matches!(link.state, State::Dialling))?;
        link.state = State::Up(Box::new(Duplex::new(conn, true, link.site.way.is_some())));
        Some(&link.site.name)
    }

    /// Schedules a reconnect, with backoff.
    pub fn on_failed(&mut self, node: u32, why: &str) -> Down {
        let Some(link) = self.links.get_mut(&node) else { return Down { node, news: None } };
        let (now, name) = (Instant::now(), &link.site.name);
        let news = match link.tried_since {
            None => Some(format!("{name}: {why}; its items are dealt again")),
            Some(since) if now - since >= TOLD_AFTER && !std::mem::replace(&mut link.is_told, true) => {
                Some(format!("cannot send items to {name}: {why}; retrying"))
            }
            Some(_) => None,
        };
        let tried = now - *link.tried_since.get_or_insert(now);
        link.state = State::Due(now + (tried / 2).clamp(Duration::from_millis(1), Duration::from_secs(1)));
        Down { node, news }
    }

    /// Starts due connection attempts. Drops and returns the nodes that have no ranks left.
    pub fn on_time(&mut self) -> Vec<Down> {
        let (now, mut down) = (Instant::now(), Vec::new());
        self.links.retain(|node, link| {
            let is_over = link.ends.is_some_and(|ends| ends <= now);
            down.extend(is_over.then_some(Down { node: *node, news: None }));
            !is_over
        });
        for link in self.links.values_mut().filter(|link| matches!(link.state, State::Due(at) if at <= now)) {
            link.state = State::Dialling;
            let (site, job, request) = (link.site.clone(), self.job, self.request.clone());
            let orders = self.orders.clone();
            let work =
                move || orders.push(Order::Dialled(site.node, dial(&site, job, &request).map(Box::new)));
            if let Err(error) = std::thread::Builder::new().name("dial".to_owned()).spawn(work) {
                self.orders.push(Order::Dialled(link.site.node, Err(error.to_string())));
            }
        }
        down
    }

    pub fn due(&self) -> Option<Instant> {
        let dial = |link: &Link| if let State::Due(at) = link.state { Some(at) } else { None };
        self.links.values().flat_map(|link| [dial(link), link.ends]).flatten().min()
    }

    pub fn up(&self) -> impl Iterator<Item = (u32, &Duplex)> {
        self.links.iter().filter_map(|(node, link)| match &link.state {
            State::Up(duplex) => Some((*node, &**duplex)),
            _ => None,
        })
    }

    pub fn receive(&mut self, node: u32, mut take: impl FnMut(&[u8])) -> Option<Down> {
        let Link { state: State::Up(duplex), tried_since, .. } = self.links.get_mut(&node)? else {
            return None;
        };
        let received = duplex.receive(|bytes| {
            *tried_since = None;
            take(bytes);
        });
        received.err().map(|error| self.on_failed(node, &error.to_string()))
    }

    /// Sends and drains each node's buffer. Returns the connections that failed.
    pub fn send(&mut self, to_nodes: &mut BTreeMap<u32, Vec<u8>>) -> Vec<Down> {
        let mut failed = Vec::new();
        for (node, link) in &mut self.links {
            if let State::Up(duplex) = &mut link.state {
                failed.extend(
                    duplex.send(to_nodes.entry(*node).or_default()).err().map(|error| (*node, error)),
                );
            }
        }
        failed.into_iter().map(|(node, error)| self.on_failed(node, &error.to_string())).collect()
    }
}

fn dial(site: &Site, job: JobUuid, request: &FromData) -> Result<Conn, String> {
    let text = |error: &dyn std::error::Error| error.to_string();
    let mut conn = match &site.way {
        None => dc_starter::visit::connect(job, true)
            .map_err(|e| text(&e))?
            .ok_or("its starter does not listen")?,
        Some((row, reach)) => {
            dc_node_client::dial::dial(&reach.at(row).map_err(|e| text(&e))?).map_err(|e| text(&e))?
        }
    };
    let mut line = Line::dialled(&mut conn, CONNECT_NS).map_err(|e| text(&e))?;
    if line.their_version() < VERSION_6 {
        return Err("its dcd is of an older release: upgrade it".to_owned());
    }
    line.say(request).map_err(|e| text(&e))?;
    Ok(conn)
}
