//! Connections between nodes and the scheduler, as with TCP: messages arrive in order or not at all, and a
//! cut connection stalls before it breaks.

use crate::faults::PlantedClusterBug;
use crate::node::SimNodeEvent;
use crate::run::{ClusterSimulation, LEASE, SimEvent, SimSchedulerEvent};
use dc_model::cluster::{FromNode, ToNode};
use dc_model::{NodeId, Tick};
use dcsched::sim::SimRng;
use dcsched_core::cluster::{ClusterEvent, NodeRegistration};

/// A message from a node to the scheduler.
#[derive(Clone, Debug)]
pub enum UplinkMessage {
    Register(Box<NodeRegistration>),
    Message(FromNode),
    /// The connection has ended.
    Closed,
}

#[derive(Clone, Debug)]
pub struct SimConnection {
    /// The connection's number: messages of an older one are lost.
    pub number: u64,
    pub epoch: u32,
    pub since: Tick,
    /// A fault has hit the connection, so dcd may drop it.
    pub has_fault: bool,
    /// Whether messages are blocked: to the scheduler, and to the node.
    pub stalled: (bool, bool),
    /// When the last message in each direction arrives.
    last_arrivals: (Tick, Tick),
}

/// The delay of most messages, in ns; some take much longer.
const MESSAGE_DELAY_NS: u64 = 200_000;

impl SimConnection {
    pub fn new(number: u64, epoch: u32, since: Tick) -> Self {
        Self { number, epoch, since, has_fault: false, stalled: (false, false), last_arrivals: (0, 0) }
    }

    /// The delay of a message sent now; `None` if it never arrives.
    pub fn delay(&mut self, random: &mut SimRng, now: Tick, is_up: bool) -> Option<Tick> {
        let (is_stalled, last) = match is_up {
            true => (self.stalled.0, &mut self.last_arrivals.0),
            false => (self.stalled.1, &mut self.last_arrivals.1),
        };
        if is_stalled {
            return None;
        }
        let slow = if random.chance(10) { 5_000 } else { 1 };
        *last = (now + random.between(1, MESSAGE_DELAY_NS * slow)).max(*last + 1);
        Some(*last - now)
    }
}

impl ClusterSimulation {
    pub fn send_to_scheduler(&mut self, at: usize, up: UplinkMessage) {
        if let Some(link) = &mut self.nodes[at].link
            && let Some(delay) = link.delay(&mut self.random, self.queue.now, true)
        {
            self.queue.schedule_after(
                delay,
                SimEvent::Scheduler(link.epoch, SimSchedulerEvent::FromNode(at, link.number, up)),
            );
        }
    }

    pub fn send_to_node(&mut self, node: NodeId, message: ToNode) {
        if let Some(&at) = self.node_indices.get(&node)
            && let Some(number) = self.links[at]
        {
            self.deliver(at, number, Some(message));
        }
    }

    /// Sends to a node on this connection; `None` closes it.
    pub fn deliver(&mut self, at: usize, number: u64, message: Option<ToNode>) {
        let Some(link) = self.nodes[at].link.as_mut().filter(|link| link.number == number) else { return };
        link.has_fault |= message.is_none();
        let late = (self.planted_bug == PlantedClusterBug::LateLaunch).then_some(2 * LEASE);
        if let Some(delay) = link.delay(&mut self.random, self.queue.now, false).or(late) {
            self.queue.schedule_after(delay, SimEvent::Node(at, SimNodeEvent::Message(number, message)));
        }
    }

    /// Closes a connection from the node's side.
    pub fn hang_up(&mut self, at: usize) {
        self.send_to_scheduler(at, UplinkMessage::Closed);
        self.nodes[at].link = None;
    }

    /// Closes a connection from the scheduler's side.
    pub fn disconnect(&mut self, at: usize) {
        let Some(number) = self.links[at].take() else { return };
        self.deliver(at, number, None);
        if let (Some(node), Some(scheduler)) = (self.node_id_of(at), &mut self.scheduler) {
            scheduler.orders.retain(|(to, _), _| *to != node);
            self.step(ClusterEvent::NodeDisconnected { node });
        }
    }

    /// Blocks messages to the scheduler (`up`) or to the node (`down`). The scheduler may notice by itself.
    pub fn stall_link(&mut self, at: usize, up: bool, down: bool) {
        let Some(link) = &mut self.nodes[at].link else { return };
        (link.stalled, link.has_fault) = ((link.stalled.0 || up, link.stalled.1 || down), true);
        let noticed = SimEvent::Scheduler(
            link.epoch,
            SimSchedulerEvent::FromNode(at, link.number, UplinkMessage::Closed),
        );
        if self.random.chance(300) {
            self.schedule_within(2 * LEASE, noticed);
        }
    }
}
