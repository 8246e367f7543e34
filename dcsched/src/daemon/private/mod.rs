//! A private scheduler: it starts its own nodes, knows from its own state when they are there, and ends with them.
//!
//! `slurm_scheduler` serves a Slurm allocation, `hosts` a host file or PBS job, and `provider_job` the batch job of a
//! provider. `agent` runs srun, ssh or PBS's commands; `files` creates the directory and the keys.

mod agent;
mod allocation;
mod files;
mod hosts;
mod provider_job;
mod routes;
mod shortfall;
mod slurm_scheduler;

pub use hosts::{HostClusterPlan, HostFileEntry, serve_hosts};
pub use provider_job::run_provider_nodes;
pub use slurm_scheduler::{USERS_LOCK_FILE, run_allocation_scheduler};

use crate::daemon::clock;
use crate::daemon::dispatch::Daemon;
use crate::daemon::error::DaemonError;
use crate::daemon::event_loop::{LoopControl, PRIVATE_SCHEDULER_POLL_TOKEN};
use crate::daemon::net::poller::{PollEvent, PollInterest};
use agent::LaunchAgent;
use dc_model::Tick;
use dc_net::private::discovery::DiscoveryRequest;
use dc_net::private::{NodeBootIdentity, NodeBootReport, PrivateDaemonDir};
use dc_sys::mailbox::Mailbox;
use dcsched_core::cluster::NodeView;
use nix::sys::signal::SigSet;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

const SECOND_NS: u64 = 1_000_000_000;
/// How long a node may take to register.
const REGISTER_TIMEOUT_S: u64 = 60;
/// How long clients may still use a private scheduler that has lost all its nodes, or was told to end.
const SHUTDOWN_GRACE_S: u64 = 30;
/// Maximum wait in one loop iteration, after which deadlines and node states are checked.
const LOOP_WAIT_NS_MAX: u64 = SECOND_NS / 4;

/// An event sent to a private scheduler's loop by its helper threads.
enum PrivateSchedulerEvent {
    /// A starting node has written a report to the standard error of the launch agent with this index.
    NodeReported(usize, NodeBootReport),
    /// An agent has ended, with the last line that it has printed.
    AgentEnded(usize, String),
    /// The address at which commands reach this node, or why there is none.
    RouteFound(usize, Result<routes::NodeRoute, String>),
    /// The connection test between hosts has finished; names two hosts that cannot connect to each other, if there are
    /// any.
    ProbeFinished(Option<String>),
    /// The nodes have received SIGTERM.
    Terminated {
        is_preempted: bool,
    },
    ClientConnected(u64, UnixStream, DiscoveryRequest),
    ClientDisconnected(u64),
}

type PrivateEventMailbox = Mailbox<PrivateSchedulerEvent>;

/// The launch agents and their event queue.
struct LaunchAgentPool {
    events: PrivateEventMailbox,
    agents: Vec<LaunchAgent>,
    /// How long to wait for agents to exit. On their own they would wait much longer for lost hosts.
    exit_timeout: Duration,
}

impl LaunchAgentPool {
    /// Creates an empty pool of launch agents, and blocks all signals: those from a terminal or from Slurm are meant
    /// for dcrun and the ranks.
    fn new() -> Result<Self, String> {
        SigSet::all().thread_block().map_err(|errno| errno.to_string())?;
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
        Ok(Self {
            events: Mailbox::new().map_err(|error| error.to_string())?,
            agents: Vec::new(),
            exit_timeout: Duration::from_secs(4),
        })
    }

    fn have_all_ended(&self) -> bool {
        self.agents.iter().all(LaunchAgent::has_ended)
    }

    /// Stops the launch agents, and so their nodes. Returns the helper threads' events that arrived meanwhile.
    fn stop_agents(&mut self) -> Vec<PrivateSchedulerEvent> {
        self.agents.iter().for_each(|agent| agent.tunnel.close());
        let end = Instant::now() + self.exit_timeout;
        let mut events = Vec::new();
        while !self.have_all_ended() && Instant::now() < end {
            events.extend(self.events.take_within(end - Instant::now()));
        }
        self.agents.drain(..).for_each(LaunchAgent::kill);
        events
    }
}

/// A node that a private scheduler has started and expects to register.
struct ExpectedNode {
    identity: NodeBootIdentity,
    /// Index of the agent that starts the node.
    agent: usize,
    state: ExpectedNodeState,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum ExpectedNodeState {
    Starting,
    /// The node has registered, and the route to its peer port is being tested.
    Routing,
    Up,
    Failed(String),
}

impl ExpectedNode {
    fn is_awaited(&self) -> bool {
        matches!(self.state, ExpectedNodeState::Starting | ExpectedNodeState::Routing)
    }

    /// Marks the node as failed, unless it is up or has already failed.
    fn mark_failed(&mut self, why: &str) {
        if self.is_awaited() {
            self.state = ExpectedNodeState::Failed(why.to_owned());
        }
    }
}

/// A daemon together with the nodes that it starts for itself.
struct PrivateScheduler {
    daemon: Daemon,
    nodes: Vec<ExpectedNode>,
    started: Tick,
    last_iteration: Tick,
    ready: Vec<PollEvent>,
    /// When the scheduler stopped serving new clients.
    ending_since: Option<Tick>,
    dir: PrivateDaemonDir,
}

impl PrivateScheduler {
    fn new(
        mut daemon: Daemon,
        dir: PrivateDaemonDir,
        nodes: Vec<ExpectedNode>,
        agent_pool: &LaunchAgentPool,
    ) -> Result<Self, String> {
        daemon
            .connections
            .poller()
            .add(&agent_pool.events, PRIVATE_SCHEDULER_POLL_TOKEN, PollInterest::READ)
            .map_err(|errno| errno.to_string())?;
        daemon.core.set_host_order(nodes.iter().map(|node| node.identity.name.clone()));
        let now = clock::now();
        Ok(Self {
            daemon,
            nodes,
            started: now,
            last_iteration: now,
            ready: Vec::new(),
            ending_since: None,
            dir,
        })
    }

    /// Sends pending messages, runs one iteration of the daemon's loop, and returns the helper threads' events.
    fn run_iteration(
        &mut self,
        agent_pool: &LaunchAgentPool,
    ) -> Result<Vec<PrivateSchedulerEvent>, DaemonError> {
        self.daemon.finish_iteration()?;
        let flow = self.daemon.poll_once(&mut self.ready, &mut self.last_iteration, LOOP_WAIT_NS_MAX)?;
        if matches!(flow, LoopControl::Exit) || agent_pool.have_all_ended() {
            self.ending_since.get_or_insert(self.last_iteration);
        }
        if self.last_iteration > self.started + REGISTER_TIMEOUT_S * SECOND_NS {
            self.nodes
                .iter_mut()
                .for_each(|node| node.mark_failed(&format!("no answer in {REGISTER_TIMEOUT_S} s")));
        }
        Ok(agent_pool.events.take())
    }

    fn is_shutdown_grace_over(&self) -> bool {
        matches!(self.ending_since, Some(since) if self.last_iteration > since + SHUTDOWN_GRACE_S * SECOND_NS)
    }

    /// The node of this index, if it has registered.
    fn registered_node(&self, index: usize) -> Option<NodeView<'_>> {
        let core = &self.daemon.core;
        core.tables().node(core.tables().node_by_name(&self.nodes.get(index)?.identity.name)?)
    }

    /// The nodes that can be given work and are not known to be up. Registration is not enough: a job with a range of
    /// ranks would start without those that are not ready yet.
    fn newly_registered_nodes(&self) -> Vec<usize> {
        let is_new = |index: &usize| {
            self.nodes[*index].state == ExpectedNodeState::Starting
                && matches!(self.registered_node(*index), Some(view) if self.daemon.core.tables().is_node_ready(view.id))
        };
        (0..self.nodes.len()).filter(is_new).collect()
    }

    fn on_agent_ended(&mut self, agent: usize, why: &str) {
        self.nodes.iter_mut().filter(|node| node.agent == agent).for_each(|node| node.mark_failed(why));
    }

    /// Stops the private scheduler and its nodes, and removes its directory. Returns the helper threads' events that
    /// arrived meanwhile.
    fn shut_down(self, agent_pool: &mut LaunchAgentPool) -> Vec<PrivateSchedulerEvent> {
        if self.daemon.core.tables().all_nodes().any(|node| node.state == dc_model::cluster::NodeState::Lost)
        {
            agent_pool.exit_timeout = Duration::from_millis(500);
        }
        agent_pool.agents.iter().for_each(|agent| agent.tunnel.close());
        // Nothing reads this journal again.
        let _ = self.daemon.shut_down();
        drop(self.dir);
        agent_pool.stop_agents()
    }
}
