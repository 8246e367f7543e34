//! Nodes on demand: carries out what [`ProviderPlanner`] decides. Slurm's commands run in a thread, one at a time.

pub(super) mod commands;
mod keys;
mod show;
mod slurm;

use crate::daemon::net::listeners::SchedulerListeners;
use crate::daemon::settings::duration_ns;
use dc_config::SiteConfig;
use dc_model::Tick;
use dc_model::cluster::NodeState;
use dc_net::KeyFingerprint;
use dcsched_core::cluster::node_demands;
use dcsched_core::cluster::{Cluster, NodeId};
use dcsched_core::provider::{
    LoanUsage, NodeLoan, ProviderNodeDemand, ProviderOrder, ProviderPlanner, ProviderRules,
};
use std::collections::BTreeMap;
use std::thread::JoinHandle;
use tracing::{info, warn};

const PROVIDER_POLL_INTERVAL_NS: u64 = 1_000_000_000;
/// Poll interval while a Slurm command runs.
const SLURM_COMMAND_POLL_INTERVAL_NS: u64 = 20_000_000;

struct ProviderInstance {
    config: dc_config::ProviderSettings,
    /// The name of the provider's Slurm jobs, by which they are found after a restart.
    job_name: String,
    core: ProviderPlanner,
    has_done_dry_run: bool,
}

enum SlurmCommandResult {
    Listed(Result<slurm::SlurmJobList, String>),
    DryRun(usize, Result<(), String>),
    /// The provider's index, the Slurm job id, and the keys of the job's nodes.
    Submitted(usize, Result<u64, String>, Vec<KeyFingerprint>),
    Cancelled(Result<(), String>),
}

pub struct NodeProviders {
    sources: Vec<ProviderInstance>,
    running_command: Option<JoinHandle<SlurmCommandResult>>,
    due: Tick,
    list_due: Tick,
    /// Why Slurm's jobs are not known; nothing is decided meanwhile.
    list_error: Option<String>,
}

impl NodeProviders {
    pub fn new(configs: &[dc_config::ProviderSettings], cluster: &str, core: &mut Cluster) -> Self {
        let source = |config: &dc_config::ProviderSettings| {
            let rules = ProviderRules {
                cores: config.cores,
                memory_bytes: config.memory_bytes,
                time_ns: duration_ns(config.time),
                nodes_per_job: config.nodes_per_job,
                nodes_max: config.nodes_max,
                pending_max: config.pending_max,
                wait_ns: duration_ns(config.wait),
                idle_ns: duration_ns(config.idle),
            };
            core.add_provider(&rules);
            let job_name = format!("dc-{}-{cluster}", config.name);
            ProviderInstance {
                config: config.clone(),
                job_name,
                core: ProviderPlanner::new(rules),
                has_done_dry_run: false,
            }
        };
        let list_error = Some("squeue has not answered".to_owned());
        Self {
            sources: configs.iter().map(source).collect(),
            running_command: None,
            due: 0,
            list_due: 0,
            list_error,
        }
    }

    pub fn next_poll_due(&self) -> Option<Tick> {
        if self.sources.is_empty() { None } else { Some(self.due) }
    }

    /// Looks up an on-demand node by name. Returns its provider, the id of its Slurm job, and the state of that job
    /// unless it has ended.
    fn lookup_node(&self, name: &str) -> Option<(&ProviderInstance, u64, Option<&NodeLoan>)> {
        let (provider, id) = slurm::parse_node_name(name)?;
        let source = self.sources.iter().find(|source| source.config.name == provider)?;
        Some((source, id, source.core.loans().get(&id)))
    }

    pub fn supplies_node(&self, node: &str) -> bool {
        self.lookup_node(node).is_some()
    }

    fn is_node_retired(&self, node: &str) -> bool {
        match self.lookup_node(node) {
            Some((.., Some(loan))) => loan.is_returned,
            Some((.., None)) => true,
            None => false,
        }
    }

    fn spawn_command(&mut self, call: impl FnOnce() -> SlurmCommandResult + Send + 'static) {
        let thread = std::thread::Builder::new().name("provider".to_owned()).spawn(call);
        self.running_command =
            thread.inspect_err(|error| warn!("no thread for Slurm's commands: {error}")).ok();
    }

    fn record_provider_failure(&mut self, now: Tick, index: usize, why: String) {
        let source = &mut self.sources[index];
        warn!(provider = source.config.name, "{why}");
        source.core.on_failed(now, why);
    }
    /// Handles the result of the Slurm command, if that has finished.
    pub fn collect_slurm_answer(&mut self, listeners: &mut SchedulerListeners, now: Tick) {
        let Some(finished) = self.running_command.take_if(|call| call.is_finished()) else { return };
        let Ok(answer) = finished.join() else { return };
        match answer {
            SlurmCommandResult::Listed(Ok(mut list)) => {
                self.list_error = None;
                for source in &mut self.sources {
                    source.core.on_loans_listed(now, list.remove(&source.job_name).unwrap_or_default());
                }
            }
            SlurmCommandResult::Listed(Err(why)) => {
                if self.list_error.as_ref() != Some(&why) {
                    warn!("{why}");
                }
                self.list_error = Some(why);
            }
            SlurmCommandResult::Submitted(index, Ok(job), keys) => {
                let source = &mut self.sources[index];
                info!(
                    provider = source.config.name,
                    slurm_job = job,
                    nodes = keys.len(),
                    "nodes are requested"
                );
                source.core.on_submitted(now, job, keys.len() as u32);
                if let Err(why) = keys::trust_nodes(listeners, &source.config.name, job, keys) {
                    self.record_provider_failure(now, index, why);
                }
            }
            SlurmCommandResult::Submitted(index, Err(why), _) => {
                // After a timeout the job may exist all the same.
                self.list_error = Some(why.clone());
                self.record_provider_failure(now, index, why);
            }
            SlurmCommandResult::DryRun(index, Err(why)) => self.record_provider_failure(now, index, why),
            SlurmCommandResult::Cancelled(Err(why)) => warn!("{why}"),
            SlurmCommandResult::DryRun(_, Ok(())) | SlurmCommandResult::Cancelled(Ok(())) => {}
        }
    }

    /// Passes the nodes' usage to their providers. Returns when each node's Slurm job ends; `None` without providers.
    pub fn update_usage(&mut self, core: &Cluster, now: Tick) -> Option<BTreeMap<NodeId, Tick>> {
        if self.sources.is_empty() {
            return None;
        }
        let mut usages = BTreeMap::<u64, LoanUsage>::new();
        for node in core.tables().all_nodes() {
            let Some((_, id, _)) = self.lookup_node(node.name()) else { continue };
            let usage = usages.entry(id).or_default();
            usage.connected += u32::from(node.is_connected());
            usage.busy += u32::from(core.tables().is_node_busy(node.id));
            usage.done += node.subtasks_done();
        }
        for source in &mut self.sources {
            source.core.on_loan_usage(now, |id| usages.get(&id).copied().unwrap_or_default());
        }
        let mut ends = BTreeMap::new();
        for node in core.tables().all_nodes() {
            if let Some((.., Some(loan))) = self.lookup_node(node.name())
                && let Some(end) = loan.ends_at
            {
                ends.insert(node.id, end);
            }
        }
        Some(ends)
    }

    /// Whether Slurm's jobs are known, and no command runs that may change them.
    pub fn can_decide(&self) -> bool {
        self.running_command.is_none() && self.list_error.is_none()
    }

    /// Lets each provider decide whether to request or give back nodes, and starts at most one Slurm command.
    pub fn decide(&mut self, core: &Cluster, config: &SiteConfig, listeners: &SchedulerListeners, now: Tick) {
        let mut demands = node_demands(core.tables(), now);
        for index in 0..self.sources.len() {
            let source = &mut self.sources[index];
            if !std::mem::replace(&mut source.has_done_dry_run, true) {
                let options = slurm::sbatch_options(&source.config, &source.job_name, 1);
                self.spawn_command(move || {
                    SlurmCommandResult::DryRun(index, slurm::sbatch_test_only(options))
                });
                return;
            }
            let rules = source.core.rules;
            let wanted: Vec<ProviderNodeDemand> =
                demands.iter().filter_map(|demand| rules.nodes_for_demand(demand).ok()).collect();
            match source.core.next_order(now, &wanted) {
                Some(ProviderOrder::Cancel { loan }) => {
                    info!(provider = source.config.name, slurm_job = loan, "nodes are given back");
                    self.spawn_command(move || SlurmCommandResult::Cancelled(slurm::cancel_slurm_job(loan)));
                    return;
                }
                Some(ProviderOrder::Submit { nodes }) => {
                    let options = slurm::sbatch_options(&source.config, &source.job_name, nodes);
                    match keys::batch_script_with_node_keys(config, listeners, &source.config.name, nodes) {
                        Ok((script, keys)) => self.spawn_command(move || {
                            SlurmCommandResult::Submitted(
                                index,
                                slurm::submit_slurm_job(&options, &script),
                                keys,
                            )
                        }),
                        Err(why) => self.record_provider_failure(now, index, why),
                    }
                    return;
                }
                None if source.core.can_supply_nodes() => {
                    demands.retain(|demand| rules.nodes_for_demand(demand).is_err())
                }
                None => {}
            }
        }
    }

    /// The nodes whose Slurm jobs are over.
    pub fn retired_nodes(&self, core: &Cluster) -> Vec<(NodeId, NodeState)> {
        let retired = core.tables().all_nodes().filter(|node| self.is_node_retired(node.name()));
        retired.map(|node| (node.id, node.state)).collect()
    }

    /// Has Slurm's jobs listed if that is due, and sets the time of the next poll.
    pub fn schedule_next_poll(&mut self, now: Tick) {
        let needs_list =
            self.list_error.is_some() || self.sources.iter().any(|source| !source.core.loans().is_empty());
        if self.running_command.is_none() && needs_list && self.list_due <= now {
            let interval_ns = self.sources.iter().map(|source| duration_ns(source.config.poll)).min();
            self.list_due = now + interval_ns.unwrap_or(0);
            let names: Vec<String> = self.sources.iter().map(|source| source.job_name.clone()).collect();
            self.spawn_command(move || SlurmCommandResult::Listed(slurm::list_slurm_jobs(&names)));
        }
        self.due = match self.running_command {
            Some(_) => now + SLURM_COMMAND_POLL_INTERVAL_NS,
            None => now + PROVIDER_POLL_INTERVAL_NS,
        };
    }
}
