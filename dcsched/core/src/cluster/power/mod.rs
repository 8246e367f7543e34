//! Nodes that a site's commands start when jobs wait for them, and stop when they are idle.
//! docs/design/control-states.md has the table.

mod plan;

use crate::cluster::query::status::display_duration;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_model::Tick;
use dc_model::cluster::control::{ControlRecord, PowerState, RebootStage};
use dc_model::cluster::{ClusterRecord, NodeSize};
use dc_model::syntax::hostlist;
use std::collections::{BTreeMap, BTreeSet};

/// Begins the reason for which a node is drained that has not come up.
const START_FAILURE_PREFIX: &str = "start failed: ";

/// The settings of a provider of the kind "command".
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PowerRules {
    pub name: String,
    pub nodes: Vec<String>,
    /// How long a job waits before nodes are started for it, in ns.
    pub wait_ns: u64,
    pub idle_ns: u64,
    pub start_timeout_ns: u64,
    pub stop_timeout_ns: u64,
    /// The size of nodes that have never registered. Without it they are not started.
    pub size: Option<NodeSize>,
}

/// A program of a provider. Those for one node run in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ProviderCommand {
    Start,
    StartFailed,
    Stop,
}

/// What is not journalled about power saving. A restarted scheduler starts its timers again.
#[derive(Default, Debug)]
pub(crate) struct PowerSaving {
    providers: Vec<PowerRules>,
    provider_of: BTreeMap<String, usize>,
    /// Since when a node is in its state, or idle; and how many subtasks it had done then.
    since: BTreeMap<NodeId, (Tick, u64)>,
    /// The nodes that are not up and that waiting jobs need, by job.
    awaited: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// Commands by provider, which run once the journal's record `unsent_seq` is durable.
    unsent: BTreeMap<(usize, ProviderCommand), Vec<NodeId>>,
    unsent_seq: u64,
}

impl PowerSaving {
    pub fn has_providers(&self) -> bool {
        !self.providers.is_empty()
    }

    pub fn is_awaited_by(&self, job: JobId) -> bool {
        self.awaited.contains_key(&job)
    }
}

/// What decides a node's next power state.
#[derive(Clone, Copy, Default, Debug)]
struct PowerFacts {
    /// The node's dcd is connected and heard.
    is_running: bool,
    /// A waiting job needs the node.
    is_wanted: bool,
    /// How long the node has been in its state; for one that is on, idle.
    elapsed_ns: u64,
}

impl PowerRules {
    /// A node's next state, and the commands to run for it; `None` if it stays as it is.
    fn transition(
        &self,
        state: PowerState,
        facts: PowerFacts,
    ) -> Option<(PowerState, &'static [ProviderCommand])> {
        use {PowerState as State, ProviderCommand as Command};
        let PowerFacts { is_running, is_wanted, elapsed_ns } = facts;
        Some(match state {
            State::On if elapsed_ns >= self.idle_ns && !(is_wanted && is_running) => {
                (State::Stopping, &[Command::Stop])
            }
            State::Stopping if elapsed_ns >= self.stop_timeout_ns => {
                (if is_running { State::On } else { State::Off }, &[])
            }
            State::Off | State::Starting if is_running => (State::On, &[]),
            State::Off if is_wanted => (State::Starting, &[Command::Start]),
            State::Starting if elapsed_ns >= self.start_timeout_ns => {
                (State::Stopping, &[Command::StartFailed, Command::Stop])
            }
            _ => return None,
        })
    }
}

impl Cluster {
    /// Registers a provider of the kind "command". Call before [`crate::cluster::ClusterEvent::Start`].
    pub fn add_command_provider(&mut self, rules: PowerRules) {
        let index = self.power.providers.len();
        self.power.provider_of.extend(rules.nodes.iter().map(|name| (name.clone(), index)));
        self.power.providers.push(rules);
    }

    fn provider_of(&self, node: NodeId) -> Option<usize> {
        self.power.provider_of.get(self.node_name(node)).copied()
    }

    /// Makes the nodes known that have never registered, and repeats the commands that may not have run.
    pub(crate) fn recover_power_saving(&mut self, out: &mut Vec<ClusterAction>) {
        for (name, provider) in self.power.provider_of.clone() {
            let Some(size) = self.power.providers[provider].size.clone() else { continue };
            let node = self.node_by_name(&name).unwrap_or_else(|| {
                let node = self.durable.last_node + 1;
                self.commit_record(ClusterRecord::NodeSeen { node, name }, out);
                self.record_control(ControlRecord::Power { node, state: PowerState::Off }, out);
                node
            });
            let known = &self.durable.nodes[&node];
            if known.state_dir_id.is_none() && !known.is_up && known.size.as_ref() != Some(&size) {
                self.commit_record(ClusterRecord::NodeSized { node, size }, out);
            }
        }
        for (node, state) in self.durable.control.power.clone() {
            match (self.provider_of(node), state) {
                (None, _) => self.record_control(ControlRecord::Power { node, state: PowerState::On }, out),
                (Some(provider), PowerState::Starting) => {
                    self.queue_command(provider, ProviderCommand::Start, node, out)
                }
                (Some(provider), PowerState::Stopping) => {
                    self.queue_command(provider, ProviderCommand::Stop, node, out)
                }
                _ => {}
            }
        }
    }

    fn queue_command(
        &mut self,
        provider: usize,
        command: ProviderCommand,
        node: NodeId,
        out: &mut Vec<ClusterAction>,
    ) {
        self.power.unsent.entry((provider, command)).or_default().push(node);
        self.power.unsent_seq = self.seq;
        self.request_sync(out);
    }

    pub(crate) fn run_durable_provider_commands(&mut self, out: &mut Vec<ClusterAction>) {
        if !self.power.unsent.is_empty() && self.power.unsent_seq <= self.durable_seq {
            let all = std::mem::take(&mut self.power.unsent).into_iter();
            out.extend(all.map(|((provider, command), nodes)| ClusterAction::RunProvider {
                provider,
                command,
                nodes,
            }));
        }
    }

    /// Whether a node has jobs, or files of jobs that have not ended.
    fn is_needed_by_jobs(&self, node: NodeId) -> bool {
        // Scripts write their output to files. Other jobs leave output and results with their starters.
        let has_files =
            |id: &JobId| !self.is_script(*id) || self.jobs.get(id).is_some_and(|it| it.has_checkpoints);
        !self.is_node_empty(node)
            || self.unreported_nodes.contains(&node)
            || self.nodes.get(&node).is_some_and(|live| live.starter_jobs.iter().any(has_files))
    }

    /// Whether a node stays on, for jobs or for an operator.
    fn must_stay_on(&self, node: NodeId) -> bool {
        self.is_needed_by_jobs(node)
            || self.durable.nodes[&node]
                .drain_reason
                .as_ref()
                .is_some_and(|reason| !reason.starts_with(START_FAILURE_PREFIX))
            || self.reboot_stage(node).is_some_and(|stage| stage != RebootStage::Queued)
            || self.is_in_maintenance(node, self.queue_index.now)
    }

    pub(crate) fn advance_power_saving(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        if !self.power.has_providers() {
            return;
        }
        let planned = self.plan_nodes_for_waiting_jobs(now);
        let wanted: BTreeSet<NodeId> = planned.values().flatten().copied().collect();
        let nodes =
            self.power.provider_of.iter().filter_map(|(name, at)| Some((self.node_by_name(name)?, *at)));
        for (node, provider) in nodes.collect::<Vec<_>>() {
            let (state, done) =
                (self.durable.control.power_of(node), self.nodes.get(&node).map_or(0, |it| it.subtasks_done));
            let is_busy = state == PowerState::On && self.must_stay_on(node);
            let since = self.power.since.entry(node).or_insert((now, done));
            if is_busy || since.1 != done {
                *since = (now, done);
            }
            let facts = PowerFacts {
                elapsed_ns: now.saturating_sub(since.0),
                is_running: self.is_node_ready(node) && !self.is_node_silent(now, node),
                is_wanted: wanted.contains(&node),
            };
            if let Some((next, commands)) = self.power.providers[provider].transition(state, facts) {
                self.power.since.insert(node, (now, done));
                self.set_power_state(now, (node, provider), next, commands, out);
            }
        }
        let missing = |(job, nodes): (JobId, BTreeSet<NodeId>)| {
            let nodes: BTreeSet<_> = nodes.into_iter().filter(|node| !self.is_node_usable(*node)).collect();
            (!nodes.is_empty()).then_some((job, nodes))
        };
        self.power.awaited = planned.into_iter().filter_map(missing).collect();
    }

    /// Checks that an operator can have a node started or stopped. An error is a one-line message.
    pub fn check_power_order(&self, node: NodeId, is_on: bool) -> Result<(), String> {
        let why = match self.durable.control.power_of(node) {
            _ if self.provider_of(node).is_none() => {
                "has no provider of the kind \"command\": see dc-power(7)"
            }
            PowerState::Stopping if is_on => "is being stopped: try again after stop_timeout",
            PowerState::On if !is_on && self.is_needed_by_jobs(node) => {
                "has jobs, or their files: drain it or set it down, and try again when they have left"
            }
            _ if !is_on && matches!(self.reboot_stage(node), Some(RebootStage::Rebooting(_))) => {
                "is rebooting: try again when it is back"
            }
            _ => return Ok(()),
        };
        Err(format!("{} {why}", self.node_name(node)))
    }

    pub(crate) fn on_power_order(
        &mut self,
        now: Tick,
        node: NodeId,
        is_on: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        let provider = self.provider_of(node).filter(|_| self.check_power_order(node, is_on).is_ok());
        let Some(provider) = provider else { return };
        let (next, command) = match (self.durable.control.power_of(node), is_on) {
            (PowerState::Off, true) => (PowerState::Starting, ProviderCommand::Start),
            (PowerState::On | PowerState::Starting, false) => (PowerState::Stopping, ProviderCommand::Stop),
            _ => return,
        };
        self.power.since.remove(&node);
        self.set_power_state(now, (node, provider), next, &[command], out);
    }

    fn set_power_state(
        &mut self,
        now: Tick,
        (node, provider): (NodeId, usize),
        state: PowerState,
        commands: &[ProviderCommand],
        out: &mut Vec<ClusterAction>,
    ) {
        if commands.contains(&ProviderCommand::StartFailed)
            && self.durable.nodes[&node].drain_reason.is_none()
        {
            let PowerRules { name, start_timeout_ns, .. } = &self.power.providers[provider];
            let timeout = display_duration(*start_timeout_ns);
            let reason =
                format!("{START_FAILURE_PREFIX}no dcd within {timeout} (start_timeout of provider {name})");
            self.on_drain(now, node, true, reason, out);
        }
        if state == PowerState::Off {
            // A node that has lost its power does not close its connection.
            self.lose_node_if_going_down(now, node, out);
        }
        self.record_control(ControlRecord::Power { node, state }, out);
        commands.iter().for_each(|command| self.queue_command(provider, *command, node, out));
        self.notify_node_usability(now, node, out);
    }

    pub(crate) fn power_text(&self, node: NodeId) -> Option<String> {
        let state = match self.durable.control.power_of(node) {
            PowerState::On => return None,
            PowerState::Stopping => "is being stopped",
            _ if self.is_node_ready(node) => return None,
            PowerState::Off => "is off until a job needs it",
            PowerState::Starting => "is being started",
        };
        let PowerRules { name, size, .. } = &self.power.providers[self.provider_of(node)?];
        let cpus = |size: &NodeSize| size.cores * size.threads_per_core.max(1);
        Some(match self.node_size(node).map(cpus).zip(size.as_ref().map(cpus)) {
            Some((found, declared)) if found < declared => {
                format!(
                    "{state} (provider {name}); it has {found} of the {declared} CPUs that dc.toml gives it"
                )
            }
            _ => format!("{state} (provider {name})"),
        })
    }

    /// The pending reason of a job for which nodes are being started.
    pub(crate) fn awaited_nodes_text(&self, id: JobId) -> Option<String> {
        let mut names: Vec<_> =
            self.power.awaited.get(&id)?.iter().map(|node| self.node_name(*node)).collect();
        names.sort_by_key(|name| hostlist::natural_sort_key(name));
        Some(format!("waits for nodes that are being started: {}", hostlist::compress(names)))
    }
}

#[cfg(test)]
mod tests;
