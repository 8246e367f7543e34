//! Nodes that a site's commands start when jobs wait for them, and stop when they are idle.
//! docs/design/control-states.md has the table.

use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::refusal::Refusal;
use dc_model::cluster::control::{ControlRecord, PowerState};
use dc_model::cluster::{ClusterRecord, NodeSize};
use dc_model::syntax::hostlist;
use dc_model::{JobId, NodeId, Tick};
use dcsched_state::{ClusterAction, ProviderCommand, Tables};
use std::collections::{BTreeMap, BTreeSet};

/// Begins the reason for which a node is drained that has not come up.
pub(crate) const START_FAILURE_PREFIX: &str = "start failed: ";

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

#[derive(Clone, Copy, Debug)]
pub(crate) struct PowerTimer {
    /// Since when the node is in its state, or idle.
    pub since: Tick,
    /// How many subtasks the node had done then.
    pub subtasks_done: u64,
}

/// What is not journalled about power saving. A restarted scheduler starts its timers again.
#[derive(Default, Debug)]
pub(crate) struct PowerSaving {
    pub providers: Vec<PowerRules>,
    provider_of: BTreeMap<String, usize>,
    pub timers: BTreeMap<NodeId, PowerTimer>,
    /// The nodes that are not up and that waiting jobs need, by job.
    awaited: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// Commands by provider, which run once the journal's record `unsent_seq` is durable.
    unsent: BTreeMap<(usize, ProviderCommand), Vec<NodeId>>,
    unsent_seq: u64,
}

impl PowerSaving {
    pub(crate) fn add_provider(&mut self, rules: PowerRules) {
        let index = self.providers.len();
        self.provider_of.extend(rules.nodes.iter().map(|name| (name.clone(), index)));
        self.providers.push(rules);
    }

    pub fn has_providers(&self) -> bool {
        !self.providers.is_empty()
    }

    pub fn is_awaited_by(&self, job: JobId) -> bool {
        self.awaited.contains_key(&job)
    }
}

/// What decides a node's next power state.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct PowerFacts {
    /// The node's dcd is connected and heard.
    pub is_running: bool,
    /// A waiting job needs the node.
    pub is_wanted: bool,
    /// How long the node has been in its state; for one that is on, idle.
    pub elapsed_ns: u64,
}

impl PowerRules {
    /// A node's next state, and the commands to run for it; `None` if it stays as it is.
    pub(crate) fn transition(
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

impl PowerSaving {
    pub(crate) fn provider_of(&self, tables: &Tables, node: NodeId) -> Option<usize> {
        self.provider_of.get(tables.node_name(node)).copied()
    }

    /// Makes the nodes known that have never registered, and repeats the commands that may not have run.
    pub(crate) fn recover_power_saving(&mut self, effects: &mut Effects<'_>) {
        for (name, provider) in self.provider_of.clone() {
            let Some(size) = self.providers[provider].size.clone() else { continue };
            let node = match effects.node_by_name(&name) {
                Some(node) => node,
                None => {
                    let node = effects.durable.last_node.next();
                    effects.commit(ClusterRecord::NodeSeen { node, name });
                    record_power_state(effects, node, PowerState::Off);
                    node
                }
            };
            let known = &effects.durable.nodes[&node];
            if known.state_dir_id.is_none() && !known.is_up && known.size.as_ref() != Some(&size) {
                effects.commit(ClusterRecord::NodeSized { node, size });
            }
        }
        for (node, state) in effects.durable.control.power.clone() {
            let Some(provider) = self.provider_of(effects, node) else {
                record_power_state(effects, node, PowerState::On);
                continue;
            };
            match state {
                PowerState::Starting => self.queue_command(effects, provider, ProviderCommand::Start, node),
                PowerState::Stopping => self.queue_command(effects, provider, ProviderCommand::Stop, node),
                PowerState::On | PowerState::Off => {}
            }
        }
    }

    pub(crate) fn queue_command(
        &mut self,
        effects: &mut Effects<'_>,
        provider: usize,
        command: ProviderCommand,
        node: NodeId,
    ) {
        self.unsent.entry((provider, command)).or_default().push(node);
        self.unsent_seq = effects.journal.seq();
        effects.request_sync();
    }

    pub(crate) fn run_durable_provider_commands(&mut self, effects: &mut Effects<'_>) {
        if !self.unsent.is_empty() && effects.journal.is_durable(self.unsent_seq) {
            for ((provider, command), nodes) in std::mem::take(&mut self.unsent) {
                effects.emit(ClusterAction::RunProvider { provider, command, nodes });
            }
        }
    }

    pub(crate) fn nodes_with_providers(&self, tables: &Tables) -> Vec<NodeId> {
        self.provider_of.keys().filter_map(|name| tables.node_by_name(name)).collect()
    }

    /// Remembers the planned nodes that take no work yet, for the jobs' pending reasons.
    pub(crate) fn set_awaited_nodes(
        &mut self,
        tables: &Tables,
        mut planned: BTreeMap<JobId, BTreeSet<NodeId>>,
    ) {
        for nodes in planned.values_mut() {
            nodes.retain(|node| !tables.is_node_usable(*node));
        }
        planned.retain(|_, nodes| !nodes.is_empty());
        self.awaited = planned;
    }

    /// Checks that an operator can have a node started or stopped.
    pub(crate) fn check_power_order(
        &self,
        tables: &Tables,
        node: NodeId,
        is_on: bool,
    ) -> Result<(), Refusal> {
        let control = &tables.durable.control;
        let state = control.power_of(node);
        let why = if self.provider_of(tables, node).is_none() {
            "has no provider of the kind \"command\": see dc-power(7)"
        } else if is_on && state == PowerState::Stopping {
            "is being stopped: try again after stop_timeout"
        } else if !is_on && state == PowerState::On && is_needed_by_jobs(tables, node) {
            "has jobs, or their files: drain it or set it down, and try again when they have left"
        } else if !is_on && control.is_rebooting(node) {
            "is rebooting: try again when it is back"
        } else {
            return Ok(());
        };
        Err(format!("{} {why}", tables.node_name(node)).into())
    }

    pub(crate) fn power_text(&self, tables: &Tables, node: NodeId) -> Option<String> {
        let state = match tables.durable.control.power_of(node) {
            PowerState::On => return None,
            PowerState::Stopping => "is being stopped",
            _ if tables.is_node_ready(node) => return None,
            PowerState::Off => "is off until a job needs it",
            PowerState::Starting => "is being started",
        };
        let PowerRules { name, size, .. } = &self.providers[self.provider_of(tables, node)?];
        let cpus = |size: &NodeSize| size.cores * size.threads_per_core.max(1);
        let mut text = format!("{state} (provider {name})");
        if let Some(found) = tables.node_size(node).map(cpus)
            && let Some(declared) = size.as_ref().map(cpus)
            && found < declared
        {
            text += &format!("; it has {found} of the {declared} CPUs that dc.toml gives it");
        }
        Some(text)
    }

    /// The pending reason of a job for which nodes are being started.
    pub(crate) fn awaited_nodes_text(&self, tables: &Tables, id: JobId) -> Option<String> {
        let mut names: Vec<_> = self.awaited.get(&id)?.iter().map(|node| tables.node_name(*node)).collect();
        names.sort_by_key(|name| hostlist::natural_sort_key(name));
        Some(format!("waits for nodes that are being started: {}", hostlist::compress(names)))
    }
}

/// Whether a node has jobs, or files of jobs that have not ended.
fn is_needed_by_jobs(tables: &Tables, node: NodeId) -> bool {
    if !tables.is_node_empty(node) || tables.nodes.is_unreported(node) {
        return true;
    }
    let Some(live) = tables.nodes.live(node) else { return false };
    for &id in &live.starter_jobs {
        // Scripts write their output to files. Other jobs leave output and results with their starters.
        if !tables.is_script(id) {
            return true;
        }
        let script = &tables.jobs[id].live;
        if script.has_checkpoints {
            return true;
        }
    }
    false
}

/// Whether a node stays on, for jobs or for an operator.
pub(crate) fn must_stay_on(tables: &Tables, node: NodeId) -> bool {
    if is_needed_by_jobs(tables, node) {
        return true;
    }
    let record = &tables.durable.nodes[&node];
    if let Some(reason) = &record.drain_reason
        && !reason.starts_with(START_FAILURE_PREFIX)
    {
        return true;
    }
    tables.durable.control.has_reboot_begun(node) || tables.is_in_maintenance(node, tables.queue_index.now())
}

fn record_power_state(effects: &mut Effects<'_>, node: NodeId, state: PowerState) {
    effects.commit(ClusterRecord::Control { record: ControlRecord::Power { node, state } });
}
