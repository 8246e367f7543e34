//! A private scheduler: it starts its own nodes, knows from its own state when they are there, and ends with them.
//!
//! `slurm_scheduler` serves a Slurm allocation, `hosts` a host file or PBS job, and `provider_job` the batch job of a
//! provider. `agent` runs srun, ssh or PBS's commands; `files` creates the directory and the keys.

mod agent;
mod allocation;
mod files;
mod hosts;
mod keep;
mod lend;
mod routes;
mod shortfall;

pub use hosts::{Host, HostPlan, serve_hosts};
pub use keep::{USERS, keep};
pub use lend::lend;

use super::poller::{Interest, Ready};
use super::turn::{Flow, PRIVATE};
use super::{Daemon, Failed, clock};
use agent::Agent;
use dc_model::Tick;
use dc_net::private::door::Request;
use dc_net::private::{OwnDir, Report, Seat};
use dcsched_core::cluster::NodeView;
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::signal::SigSet;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

const S: u64 = 1_000_000_000;
/// How long a node may take to register.
const PATIENCE_S: u64 = 60;
/// How long commands may still use a scheduler that has lost all its nodes, or was told to end.
const LAST_S: u64 = 30;
/// Maximum wait in one loop iteration, after which deadlines and node states are checked.
const TICK_NS: u64 = S / 4;

/// An event sent to a private scheduler's loop by its helper threads.
enum Event {
    /// A node's report, on the standard error of this agent.
    Reported(usize, Report),
    /// An agent has ended, with the last line that it has printed.
    Ended(usize, String),
    /// The address at which commands reach this node, or why there is none.
    Routed(usize, Result<routes::Route, String>),
    /// Two hosts that cannot connect to each other, if there are any.
    Probed(Option<String>),
    /// The nodes have received SIGTERM.
    Terminated {
        is_preempted: bool,
    },
    Came(u64, UnixStream, Request),
    Left(u64),
}

#[derive(Clone)]
struct Events {
    queue: Sender<Event>,
    bell: Arc<EventFd>,
}

impl Events {
    fn send(&self, event: Event) {
        let _ = self.queue.send(event);
        let _ = self.bell.write(1);
    }
}

/// The launch agents and their event queue.
struct Crew {
    events: Events,
    inbox: Receiver<Event>,
    agents: Vec<Agent>,
    /// How long to wait for agents to exit. On their own they would wait much longer for lost hosts.
    patience: Duration,
}

impl Crew {
    /// Blocks all signals: those of a terminal or of Slurm are for dcrun and the ranks.
    fn new() -> Result<Self, String> {
        SigSet::all().thread_block().map_err(|errno| errno.to_string())?;
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let (bell, (queue, inbox)) = (Arc::new(bell.map_err(|errno| errno.to_string())?), channel());
        Ok(Self {
            events: Events { queue, bell },
            inbox,
            agents: Vec::new(),
            patience: Duration::from_secs(4),
        })
    }

    fn have_all_ended(&self) -> bool {
        self.agents.iter().all(Agent::has_ended)
    }

    /// Ends the nodes, and returns the events that have come meanwhile.
    fn dismiss(&mut self) -> Vec<Event> {
        self.agents.iter().for_each(|agent| agent.tunnel.close());
        let (end, mut events) = (Instant::now() + self.patience, Vec::new());
        while !self.have_all_ended()
            && let Ok(event) = self.inbox.recv_timeout(end.saturating_duration_since(Instant::now()))
        {
            events.push(event);
        }
        self.agents.drain(..).for_each(Agent::kill);
        events
    }
}

/// A node that the scheduler waits for.
struct Wanted {
    seat: Seat,
    /// Index of the agent that starts the node.
    agent: usize,
    state: State,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum State {
    Starting,
    /// The node has registered, and the route to its peer port is being tested.
    Routing,
    Up,
    Failed(String),
}

impl Wanted {
    fn is_awaited(&self) -> bool {
        matches!(self.state, State::Starting | State::Routing)
    }

    /// Marks the node as failed, unless it is up or has already failed.
    fn fail(&mut self, why: &str) {
        if self.is_awaited() {
            self.state = State::Failed(why.to_owned());
        }
    }
}

/// A daemon together with the nodes that it starts for itself.
struct Private {
    daemon: Daemon,
    nodes: Vec<Wanted>,
    began: Tick,
    turned: Tick,
    ready: Vec<Ready>,
    /// When the scheduler stopped serving new clients.
    ending: Option<Tick>,
    dir: OwnDir,
}

impl Private {
    fn new(daemon: Daemon, dir: OwnDir, nodes: Vec<Wanted>, crew: &Crew) -> Result<Self, String> {
        daemon.poller.add(&*crew.events.bell, PRIVATE, Interest::READ).map_err(|errno| errno.to_string())?;
        let now = clock::now();
        Ok(Self { daemon, nodes, began: now, turned: now, ready: Vec::new(), ending: None, dir })
    }

    /// Sends pending messages, runs one iteration of the daemon's loop, and returns the helper threads' events.
    fn turn(&mut self, crew: &Crew) -> Result<Vec<Event>, Failed> {
        self.daemon.close_turn()?;
        let flow = self.daemon.wait_and_turn(&mut self.ready, &mut self.turned, TICK_NS)?;
        if matches!(flow, Flow::End) || crew.have_all_ended() {
            self.ending.get_or_insert(self.turned);
        }
        if self.turned > self.began + PATIENCE_S * S {
            self.nodes.iter_mut().for_each(|node| node.fail(&format!("no answer in {PATIENCE_S} s")));
        }
        let _ = crew.events.bell.read();
        Ok(crew.inbox.try_iter().collect())
    }

    fn is_overdue(&self) -> bool {
        self.ending.is_some_and(|since| self.turned > since + LAST_S * S)
    }

    /// The node of this index, if it has registered.
    fn view(&self, index: usize) -> Option<NodeView<'_>> {
        let core = &self.daemon.core;
        core.node(core.node_by_name(&self.nodes.get(index)?.seat.name)?)
    }

    /// The nodes that have registered and are not known to be up.
    fn arrivals(&self) -> Vec<usize> {
        let is_new =
            |index: &usize| self.nodes[*index].state == State::Starting && self.view(*index).is_some();
        (0..self.nodes.len()).filter(is_new).collect()
    }

    fn on_agent_ended(&mut self, agent: usize, why: &str) {
        self.nodes.iter_mut().filter(|node| node.agent == agent).for_each(|node| node.fail(why));
    }

    /// Ends scheduler and nodes, and removes the directory. Returns the events that have come meanwhile.
    fn end(self, crew: &mut Crew) -> Vec<Event> {
        if self.daemon.core.nodes().any(|node| node.state == dc_model::cluster::NodeState::Lost) {
            crew.patience = Duration::from_millis(500);
        }
        crew.agents.iter().for_each(|agent| agent.tunnel.close());
        // Nothing reads this journal again.
        let _ = self.daemon.end();
        drop(self.dir);
        crew.dismiss()
    }
}
