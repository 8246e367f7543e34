//! Nodes on demand: carries out what [`Provider`] decides. Slurm's commands run in a thread, one at a time.

pub(super) mod commands;
mod keys;
mod show;
mod slurm;

use super::settings::duration_ns;
use super::{Daemon, DaemonError, clock};
use dc_model::Tick;
use dc_model::cluster::NodeState;
use dc_net::KeyFingerprint;
use dcsched_core::cluster::{Cluster, ClusterEvent, NodeId};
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
        (!self.sources.is_empty()).then_some(self.due)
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
        self.lookup_node(node).is_some_and(|(.., loan)| loan.is_none_or(|loan| loan.is_returned))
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
}

impl Daemon {
    /// Runs the due work of the providers of on-demand nodes: handles the results of Slurm commands, and requests,
    /// lists or gives back nodes.
    pub(super) fn serve_providers(&mut self) -> Result<(), DaemonError> {
        let now = clock::now();
        if self.providers.next_poll_due().is_none_or(|due| due > now) {
            return Ok(());
        }
        if let Some(Ok(answer)) =
            self.providers.running_command.take_if(|call| call.is_finished()).map(JoinHandle::join)
        {
            self.on_slurm_answer(now, answer);
        }
        self.update_provider_usage(now);
        if self.providers.running_command.is_none() && self.providers.list_error.is_none() {
            self.decide_for_providers(now);
            self.retire_nodes()?;
        }
        let providers = &mut self.providers;
        let needs_list = providers.list_error.is_some()
            || providers.sources.iter().any(|source| !source.core.loans().is_empty());
        if providers.running_command.is_none() && needs_list && providers.list_due <= now {
            providers.list_due = now
                + providers.sources.iter().map(|source| duration_ns(source.config.poll)).min().unwrap_or(0);
            let names: Vec<String> = providers.sources.iter().map(|source| source.job_name.clone()).collect();
            providers.spawn_command(move || SlurmCommandResult::Listed(slurm::list_slurm_jobs(&names)));
        }
        providers.due = now
            + if providers.running_command.is_some() {
                SLURM_COMMAND_POLL_INTERVAL_NS
            } else {
                PROVIDER_POLL_INTERVAL_NS
            };
        Ok(())
    }

    /// Passes the nodes' usage to their providers, and the nodes' end times to the core.
    pub(super) fn update_provider_usage(&mut self, now: Tick) {
        if self.providers.sources.is_empty() {
            return;
        }
        let mut usages = BTreeMap::<u64, LoanUsage>::new();
        for node in self.core.nodes().all() {
            let Some((_, id, _)) = self.providers.lookup_node(node.name()) else { continue };
            let usage = usages.entry(id).or_default();
            usage.connected += u32::from(node.is_connected());
            usage.busy += u32::from(self.core.nodes().is_node_busy(node.id));
            usage.done += node.subtasks_done();
        }
        for source in &mut self.providers.sources {
            source.core.on_loan_usage(now, |id| usages.get(&id).copied().unwrap_or_default());
        }
        let ends = self
            .core
            .nodes()
            .all()
            .filter_map(|node| Some((node.id, self.providers.lookup_node(node.name())?.2?.ends_at?)));
        self.core.set_node_expiries(now, ends.collect());
    }

    fn on_slurm_answer(&mut self, now: Tick, answer: SlurmCommandResult) {
        match answer {
            SlurmCommandResult::Listed(Ok(mut list)) => {
                self.providers.list_error = None;
                for source in &mut self.providers.sources {
                    source.core.on_loans_listed(now, list.remove(&source.job_name).unwrap_or_default());
                }
            }
            SlurmCommandResult::Listed(Err(why)) => {
                if self.providers.list_error.replace(why.clone()).is_none_or(|before| before != why) {
                    warn!("{why}");
                }
            }
            SlurmCommandResult::Submitted(index, Ok(job), keys) => {
                let source = &mut self.providers.sources[index];
                info!(
                    provider = source.config.name,
                    slurm_job = job,
                    nodes = keys.len(),
                    "nodes are requested"
                );
                source.core.on_submitted(now, job, keys.len() as u32);
                if let Err(why) = self.trust_nodes(index, job, keys) {
                    self.providers.record_provider_failure(now, index, why);
                }
            }
            SlurmCommandResult::Submitted(index, Err(why), _) => {
                // After a timeout the job may exist all the same.
                self.providers.list_error = Some(why.clone());
                self.providers.record_provider_failure(now, index, why);
            }
            SlurmCommandResult::DryRun(index, Err(why)) => {
                self.providers.record_provider_failure(now, index, why)
            }
            SlurmCommandResult::Cancelled(Err(why)) => warn!("{why}"),
            SlurmCommandResult::DryRun(_, Ok(())) | SlurmCommandResult::Cancelled(Ok(())) => {}
        }
    }

    /// Lets each provider decide whether to request or give back nodes, and starts at most one Slurm command.
    fn decide_for_providers(&mut self, now: Tick) {
        let mut demands = self.core.placement().node_demands(now);
        for index in 0..self.providers.sources.len() {
            let source = &mut self.providers.sources[index];
            if !std::mem::replace(&mut source.has_done_dry_run, true) {
                let options = slurm::sbatch_options(&source.config, &source.job_name, 1);
                return self.providers.spawn_command(move || {
                    SlurmCommandResult::DryRun(index, slurm::sbatch_test_only(options))
                });
            }
            let rules = source.core.rules;
            let wanted: Vec<ProviderNodeDemand> =
                demands.iter().filter_map(|demand| rules.nodes_for_demand(demand).ok()).collect();
            match source.core.next_order(now, &wanted) {
                Some(ProviderOrder::Cancel { loan }) => {
                    info!(provider = source.config.name, slurm_job = loan, "nodes are given back");
                    return self
                        .providers
                        .spawn_command(move || SlurmCommandResult::Cancelled(slurm::cancel_slurm_job(loan)));
                }
                Some(ProviderOrder::Submit { nodes }) => {
                    let options = slurm::sbatch_options(&source.config, &source.job_name, nodes);
                    return match self.batch_script_with_node_keys(index, nodes) {
                        Ok((script, keys)) => self.providers.spawn_command(move || {
                            SlurmCommandResult::Submitted(
                                index,
                                slurm::submit_slurm_job(&options, &script),
                                keys,
                            )
                        }),
                        Err(why) => self.providers.record_provider_failure(now, index, why),
                    };
                }
                None if source.core.can_supply_nodes() => {
                    demands.retain(|demand| rules.nodes_for_demand(demand).is_err())
                }
                None => {}
            }
        }
    }

    /// Drains the nodes whose Slurm jobs are over and revokes their keys. Forgets the nodes once their leases have
    /// ended.
    fn retire_nodes(&mut self) -> Result<(), DaemonError> {
        let over = self.core.nodes().all().filter(|node| self.providers.is_node_retired(node.name()));
        for (node, state) in over.map(|node| (node.id, node.state)).collect::<Vec<(NodeId, NodeState)>>() {
            if state == NodeState::Lost {
                self.node_facts.remove(&node);
                self.step_core(ClusterEvent::ForgetNode { node })?;
            } else {
                self.step_core(ClusterEvent::Drain {
                    node,
                    drain: true,
                    reason: "its Slurm job ends".to_owned(),
                })?;
            }
        }
        self.revoke_retired_node_keys();
        Ok(())
    }
}
