//! The scheduler of a Slurm allocation. The first dcrun starts it, all share it, and it ends with the allocation or
//! after some time without work.

use super::agent::LaunchAgent;
use super::allocation::{self, SlurmJobComponent};
use super::{
    ExpectedNode, ExpectedNodeState, LaunchAgentPool, PrivateEventMailbox, PrivateScheduler,
    PrivateSchedulerEvent, SECOND_NS, files,
};
use dc_job::job::JobPhase;
use dc_model::{JobId, StopReason, Tick};
use dc_net::private::discovery::{AllocationReady, DiscoveryReply, DiscoveryRequest};
use dc_net::private::{
    AllowedTunnelPorts, NodeBootIdentity, PrivateDaemonDir, SIGTERM_DRAIN_REASON, discovery, spawn_detached,
    write_secret,
};
use dcsched_core::cluster::ClusterEvent;
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

/// The file beside the scheduler's socket that scripts may keep locked, so that the allocation's daemons do not exit
/// when idle.
pub const USERS_LOCK_FILE: &str = "users";
const IDLE_TIMEOUT_S: u64 = 30;
/// If no node has registered after this many seconds, srun may be waiting for nodes that the job has lost.
const LOST_NODE_CHECK_AFTER_S: u64 = 3;
/// How long a scheduler that failed to start waits for the client that started it, to report the failure.
const FIRST_CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed accept, as when descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The clients that use an allocation's private cluster, or wait for it to start or to end.
#[derive(Default)]
struct AllocationClients {
    waiting: BTreeMap<u64, UnixStream>,
    served: BTreeSet<u64>,
    /// Clients that wait for this process to exit.
    awaiting_shutdown: Vec<UnixStream>,
}

impl AllocationClients {
    fn on_event(&mut self, event: PrivateSchedulerEvent) {
        match event {
            PrivateSchedulerEvent::ClientConnected(number, stream, DiscoveryRequest::Use) => {
                drop(self.waiting.insert(number, stream))
            }
            PrivateSchedulerEvent::ClientConnected(_, stream, DiscoveryRequest::End) => {
                self.awaiting_shutdown.push(stream)
            }
            PrivateSchedulerEvent::ClientDisconnected(number) => {
                drop((self.waiting.remove(&number), self.served.remove(&number)))
            }
            _ => {}
        }
    }

    fn reply_to_waiting_clients(&mut self, answer: &DiscoveryReply) {
        for (number, stream) in std::mem::take(&mut self.waiting) {
            discovery::send_discovery_reply(&stream, answer);
            self.served.insert(number);
        }
    }
}

/// Runs the scheduler of a Slurm allocation: claims the allocation's socket name and continues in the background. Does
/// nothing if another scheduler has that name.
///
/// # Errors
/// Fails only on errors before the fork. Later failures are reported to the clients.
pub fn run_allocation_scheduler() -> Result<(), String> {
    let allocated = allocation::read_slurm_job_components()?;
    let Some(listener) =
        discovery::bind_discovery_socket().map_err(|error| format!("cannot make a socket: {error}"))?
    else {
        return Ok(());
    };
    let mut agent_pool = LaunchAgentPool::new()?;
    // srun must be no descendant of the batch script: at SIGTERM it would kill the nodes before the ranks have saved.
    nix::unistd::daemon(false, false).map_err(|errno| format!("cannot fork: {}", errno.desc()))?;
    let events = agent_pool.events.clone();
    spawn_detached("door", move || accept_discovery_clients(&listener, &events))
        .map_err(|error| error.to_string())?;
    let allocated: Vec<_> = allocated.into_iter().flat_map(SlurmJobComponent::split_by_gpu_count).collect();
    let mut users = AllocationClients::default();
    let (served, late) = match start_scheduler_and_nodes(&mut agent_pool, &allocated) {
        Ok(mut private) => (
            private.serve_allocation(&mut agent_pool, allocated, &mut users),
            private.shut_down(&mut agent_pool),
        ),
        Err(why) => (Err(why), agent_pool.stop_agents()),
    };
    late.into_iter().chain(agent_pool.events.take()).for_each(|event| users.on_event(event));
    if let Err(why) = served {
        while users.waiting.is_empty()
            && users.awaiting_shutdown.is_empty()
            && let events = agent_pool.events.take_within(FIRST_CLIENT_TIMEOUT)
            && !events.is_empty()
        {
            events.into_iter().for_each(|event| users.on_event(event));
        }
        users.reply_to_waiting_clients(&DiscoveryReply::Failed(why));
    }
    Ok(())
}

fn accept_discovery_clients(listener: &UnixListener, events: &PrivateEventMailbox) {
    for (number, stream) in (0..).zip(listener.incoming()) {
        let Ok(stream) = stream.inspect_err(|_| std::thread::sleep(ACCEPT_RETRY_DELAY)) else { continue };
        let events = events.clone();
        let _ = spawn_detached("door", move || {
            let Ok((mut stream, request)) = discovery::read_discovery_request(stream) else { return };
            let Ok(copy) = stream.try_clone() else { return };
            events.push(PrivateSchedulerEvent::ClientConnected(number, copy, request));
            let _ = io::copy(&mut stream, &mut io::sink());
            events.push(PrivateSchedulerEvent::ClientDisconnected(number));
        });
    }
}

fn start_scheduler_and_nodes(
    agent_pool: &mut LaunchAgentPool,
    allocated: &[SlurmJobComponent],
) -> Result<PrivateScheduler, String> {
    let mut nodes = Vec::new();
    let mut names = BTreeSet::new();
    for (agent, component) in allocated.iter().enumerate() {
        // srun takes longest, so it goes first.
        agent_pool.agents.push(LaunchAgent::start(
            &mut component.srun_command(true),
            agent,
            &agent_pool.events,
            &AllowedTunnelPorts::default(),
        )?);
        for (host, _) in &component.nodes {
            // Two components may share a host.
            let name = if names.insert(host) { host.clone() } else { format!("{host}-{agent}") };
            let identity = NodeBootIdentity { host: host.clone(), name, key: String::new() };
            nodes.push(ExpectedNode { identity, agent, state: ExpectedNodeState::Starting });
        }
    }
    let job = std::env::var("SLURM_JOB_ID").ok().and_then(|job| job.parse::<u64>().ok()).unwrap_or(0);
    let dir = PrivateDaemonDir::for_socket(&job.to_string()).map_err(|error| error.to_string())?;
    write_secret(&dir.path().join(USERS_LOCK_FILE), "").map_err(|error| error.to_string())?;
    let identities = nodes.iter_mut().map(|node| &mut node.identity).collect();
    let daemon = files::open_private_scheduler(dir.path(), &format!("slurm-{job}"), identities, true)?;
    let private = PrivateScheduler::new(daemon, dir, nodes, agent_pool)?;
    (0..)
        .zip(allocated)
        .try_for_each(|(agent, component)| private.send_boot_message(agent_pool, agent, component))?;
    let _ = spawn_detached("sweep", PrivateDaemonDir::remove_stale);
    Ok(private)
}

impl PrivateScheduler {
    fn send_boot_message(
        &self,
        agent_pool: &LaunchAgentPool,
        agent: usize,
        component: &SlurmJobComponent,
    ) -> Result<(), String> {
        let identities =
            self.nodes.iter().filter(|node| node.agent == agent).map(|node| node.identity.clone());
        agent_pool.agents[agent].write_stdin(
            files::boot_message(
                &self.daemon.listeners,
                identities.collect(),
                component.node_launch_origin(false),
            )
            .to_line(),
        )
    }

    /// Serves the allocation until it ends or is idle. An error says why no node has started.
    fn serve_allocation(
        &mut self,
        agent_pool: &mut LaunchAgentPool,
        allocated: Vec<SlurmJobComponent>,
        users: &mut AllocationClients,
    ) -> Result<(), String> {
        let ready = self.wait_for_nodes(agent_pool, &allocated, users)?;
        let answer = DiscoveryReply::AllocationReady(ready);
        let mut used = self.last_iteration;
        let mut looked = self.last_iteration;
        let mut last_job = JobId::NONE;
        let mut is_terminated = false;
        let mut awaits_slurm = false;
        self.daemon.links.schedule_address_broadcast_at(self.last_iteration);
        while users.awaiting_shutdown.is_empty() {
            // The next command starts new daemons.
            if self.ending_since.is_none() {
                users.reply_to_waiting_clients(&answer);
            }
            let core = &self.daemon.core;
            if !users.served.is_empty()
                || core.tables().unfinished_job_count() > 0
                || core.tables().last_job_id() != last_job
            {
                used = self.last_iteration;
                last_job = core.tables().last_job_id();
            }
            // Commands that were signalled need the scheduler to stop their jobs.
            let has_ended = self.ending_since.is_some() && users.served.is_empty()
                || self.is_shutdown_grace_over() && !awaits_slurm;
            if has_ended || self.is_idle(&mut used) {
                break;
            }
            let Ok(events) = self.run_iteration(agent_pool) else { break };
            if !is_terminated
                && (!events.is_empty() || self.last_iteration >= looked + super::LOOP_WAIT_NS_MAX)
            {
                looked = self.last_iteration;
                is_terminated = self.detect_sigterm(&agent_pool.events);
                awaits_slurm = is_terminated;
            }
            for event in events {
                match event {
                    // Slurm does not requeue a job that ends by itself in its grace time.
                    PrivateSchedulerEvent::Terminated { is_preempted: true } => {}
                    PrivateSchedulerEvent::Terminated { is_preempted: false } => {
                        awaits_slurm = false;
                        self.ending_since = Some(self.last_iteration);
                        self.stop_jobs();
                    }
                    other => users.on_event(other),
                }
            }
        }
        Ok(())
    }

    /// Waits until each node has registered or failed: a job is planned for the nodes that are there.
    fn wait_for_nodes(
        &mut self,
        agent_pool: &mut LaunchAgentPool,
        allocated: &[SlurmJobComponent],
        users: &mut AllocationClients,
    ) -> Result<AllocationReady, String> {
        let mut look = Some(self.started + LOST_NODE_CHECK_AFTER_S * SECOND_NS);
        while self.nodes.iter().any(ExpectedNode::is_awaited) {
            if look.take_if(|at| *at <= self.last_iteration).is_some() {
                for (agent, component) in allocated.iter().enumerate() {
                    if self.has_no_node_reported(agent) && component.clone().drop_lost_nodes() {
                        agent_pool.agents[agent].kill_without_waiting();
                    }
                }
            }
            if !users.awaiting_shutdown.is_empty() {
                return Err("they were told to end".to_owned());
            }
            let events = self.run_iteration(agent_pool).map_err(|failed| failed.to_string())?;
            self.newly_registered_nodes()
                .into_iter()
                .for_each(|index| self.nodes[index].state = ExpectedNodeState::Up);
            for event in events {
                match event {
                    PrivateSchedulerEvent::NodeReported(agent, report) if report.is_fatal => {
                        let is_meant = |node: &&mut ExpectedNode| {
                            node.agent == agent && node.identity.host == report.host
                        };
                        self.nodes
                            .iter_mut()
                            .filter(is_meant)
                            .for_each(|node| node.mark_failed(&report.text));
                    }
                    PrivateSchedulerEvent::AgentEnded(agent, why) => {
                        self.on_srun_ended(agent_pool, agent, &allocated[agent], &why)?
                    }
                    other => users.on_event(other),
                }
            }
        }
        self.compare_with_allocation(allocated)
    }

    /// Whether no node of this srun has registered or failed.
    fn has_no_node_reported(&self, agent: usize) -> bool {
        self.nodes.iter().filter(|node| node.agent == agent).all(ExpectedNode::is_awaited)
    }

    /// Handles the exit of an srun that starts nodes. srun refuses or waits if it is asked for more nodes than the job
    /// has left, so it is tried once more without the lost ones.
    fn on_srun_ended(
        &mut self,
        agent_pool: &mut LaunchAgentPool,
        agent: usize,
        component: &SlurmJobComponent,
        why: &str,
    ) -> Result<(), String> {
        let mut left = component.clone();
        if !(self.has_no_node_reported(agent) && left.drop_lost_nodes()) {
            self.on_agent_ended(agent, why);
            return Ok(());
        }
        let is_lost = |node: &&mut ExpectedNode| {
            node.agent == agent && left.nodes.iter().all(|(host, _)| *host != node.identity.host)
        };
        self.nodes.iter_mut().filter(is_lost).for_each(|node| node.mark_failed("the job has lost this node"));
        let again = LaunchAgent::start(
            &mut left.srun_command(true),
            agent,
            &agent_pool.events,
            &AllowedTunnelPorts::default(),
        )?;
        std::mem::replace(&mut agent_pool.agents[agent], again).kill();
        self.ending_since = None;
        self.send_boot_message(agent_pool, agent, &left)
    }

    fn is_idle(&self, used: &mut Tick) -> bool {
        let is_held = || match File::open(self.dir.path().join(USERS_LOCK_FILE)) {
            Ok(file) => file.try_lock().is_err(),
            Err(_) => false,
        };
        if self.last_iteration > *used + IDLE_TIMEOUT_S * SECOND_NS && is_held() {
            *used = self.last_iteration;
        }
        self.last_iteration > *used + IDLE_TIMEOUT_S * SECOND_NS
    }

    /// Whether a node has received SIGTERM, and so stopped its ranks. If so, asks Slurm for the cause in the
    /// background.
    fn detect_sigterm(&mut self, events: &PrivateEventMailbox) -> bool {
        if self.daemon.core.tables().all_nodes().all(|node| node.drain_reason() != Some(SIGTERM_DRAIN_REASON))
        {
            return false;
        }
        self.ending_since.get_or_insert(self.last_iteration);
        let events = events.clone();
        spawn_detached("scontrol", move || {
            events.push(PrivateSchedulerEvent::Terminated {
                is_preempted: allocation::is_slurm_job_preempted(),
            })
        })
        .is_ok()
    }

    /// Stops all jobs as if their dcruns had received SIGTERM.
    fn stop_jobs(&mut self) {
        let core = &self.daemon.core;
        let runs = |job: &JobId| {
            matches!(
                core.tables().job(*job).map(|view| view.phase()),
                Some(JobPhase::New | JobPhase::Running)
            )
        };
        for job in core.tables().job_ids().filter(runs).collect::<Vec<_>>() {
            // A journal that has failed ends the next turn.
            let _ = self
                .daemon
                .step_core(ClusterEvent::Stop { job, reason: StopReason::Signal(Signal::SIGTERM as u8) });
        }
    }
}
