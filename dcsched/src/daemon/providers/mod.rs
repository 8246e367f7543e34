//! Nodes on demand: carries out what [`Provider`] decides. Slurm's commands run in a thread, one at a time.

mod keys;
mod show;
mod slurm;

use super::settings::ns;
use super::{Daemon, Failed, clock};
use dc_model::Tick;
use dc_model::cluster::NodeState;
use dc_net::Fingerprint;
use dcsched_core::cluster::{Cluster, Event, NodeId};
use dcsched_core::provider::{Fit, Loan, Order, Provider, Rules, Usage};
use std::collections::BTreeMap;
use std::thread::JoinHandle;
use tracing::{info, warn};

const TICK_NS: u64 = 1_000_000_000;
/// Poll interval while a Slurm command runs.
const ANSWER_NS: u64 = 20_000_000;

struct Source {
    config: dc_config::Provider,
    /// The name of the provider's Slurm jobs, by which they are found after a restart.
    job_name: String,
    core: Provider,
    is_tried: bool,
}

enum Answer {
    Listed(Result<slurm::List, String>),
    Tried(usize, Result<(), String>),
    /// The provider's index, the Slurm job id, and the keys of the job's nodes.
    Submitted(usize, Result<u64, String>, Vec<Fingerprint>),
    Cancelled(Result<(), String>),
}

pub struct Providers {
    sources: Vec<Source>,
    call: Option<JoinHandle<Answer>>,
    due: Tick,
    list_due: Tick,
    /// Why Slurm's jobs are not known; nothing is decided meanwhile.
    unknown: Option<String>,
}

impl Providers {
    pub fn new(configs: &[dc_config::Provider], cluster: &str, core: &mut Cluster) -> Self {
        let source = |config: &dc_config::Provider| {
            let rules = Rules {
                cores: config.cores,
                memory_bytes: config.memory_bytes,
                time_ns: ns(config.time),
                nodes_per_job: config.nodes_per_job,
                nodes_max: config.nodes_max,
                pending_max: config.pending_max,
                wait_ns: ns(config.wait),
                idle_ns: ns(config.idle),
            };
            core.add_provider(&rules);
            let job_name = format!("dc-{}-{cluster}", config.name);
            Source { config: config.clone(), job_name, core: Provider::new(rules), is_tried: false }
        };
        let unknown = Some("squeue has not answered".to_owned());
        Self { sources: configs.iter().map(source).collect(), call: None, due: 0, list_due: 0, unknown }
    }

    pub fn due(&self) -> Option<Tick> {
        (!self.sources.is_empty()).then_some(self.due)
    }

    /// The provider of a node, the number of its Slurm job, and the loan unless it has ended.
    fn of_node(&self, name: &str) -> Option<(&Source, u64, Option<&Loan>)> {
        let (provider, id) = slurm::loan_of(name)?;
        let source = self.sources.iter().find(|source| source.config.name == provider)?;
        Some((source, id, source.core.loans().get(&id)))
    }

    pub fn supplies(&self, node: &str) -> bool {
        self.of_node(node).is_some()
    }

    fn is_over(&self, node: &str) -> bool {
        self.of_node(node).is_some_and(|(.., loan)| loan.is_none_or(|loan| loan.is_given_back))
    }

    fn start(&mut self, call: impl FnOnce() -> Answer + Send + 'static) {
        let thread = std::thread::Builder::new().name("provider".to_owned()).spawn(call);
        self.call = thread.inspect_err(|error| warn!("no thread for Slurm's commands: {error}")).ok();
    }

    fn fail(&mut self, now: Tick, index: usize, why: String) {
        let source = &mut self.sources[index];
        warn!(provider = source.config.name, "{why}");
        source.core.on_failed(now, why);
    }
}

impl Daemon {
    /// Does what is due for nodes on demand.
    pub(super) fn serve_providers(&mut self) -> Result<(), Failed> {
        let now = clock::now();
        if self.providers.due().is_none_or(|due| due > now) {
            return Ok(());
        }
        if let Some(Ok(answer)) = self.providers.call.take_if(|call| call.is_finished()).map(JoinHandle::join)
        {
            self.on_slurm_answer(now, answer);
        }
        self.note_provided_nodes(now);
        if self.providers.call.is_none() && self.providers.unknown.is_none() {
            self.decide_for_providers(now);
            self.retire_nodes()?;
        }
        let providers = &mut self.providers;
        let wants_list = providers.unknown.is_some()
            || providers.sources.iter().any(|source| !source.core.loans().is_empty());
        if providers.call.is_none() && wants_list && providers.list_due <= now {
            providers.list_due =
                now + providers.sources.iter().map(|source| ns(source.config.poll)).min().unwrap_or(0);
            let names: Vec<String> = providers.sources.iter().map(|source| source.job_name.clone()).collect();
            providers.start(move || Answer::Listed(slurm::list(&names)));
        }
        providers.due = now + if providers.call.is_some() { ANSWER_NS } else { TICK_NS };
        Ok(())
    }

    /// Passes the nodes' usage to their providers, and the nodes' end times to the core.
    pub(super) fn note_provided_nodes(&mut self, now: Tick) {
        if self.providers.sources.is_empty() {
            return;
        }
        let mut usages = BTreeMap::<u64, Usage>::new();
        for node in self.core.nodes() {
            let Some((_, id, _)) = self.providers.of_node(node.name()) else { continue };
            let usage = usages.entry(id).or_default();
            usage.connected += u32::from(node.is_connected());
            usage.busy += u32::from(self.core.is_busy(node.id));
            usage.done += node.done();
        }
        for source in &mut self.providers.sources {
            source.core.on_usage(now, |id| usages.get(&id).copied().unwrap_or_default());
        }
        let ends = self
            .core
            .nodes()
            .filter_map(|node| Some((node.id, self.providers.of_node(node.name())?.2?.ends?)));
        self.core.set_node_ends(now, ends.collect());
    }

    fn on_slurm_answer(&mut self, now: Tick, answer: Answer) {
        match answer {
            Answer::Listed(Ok(mut list)) => {
                self.providers.unknown = None;
                for source in &mut self.providers.sources {
                    source.core.on_listed(now, list.remove(&source.job_name).unwrap_or_default());
                }
            }
            Answer::Listed(Err(why)) => {
                if self.providers.unknown.replace(why.clone()).is_none_or(|before| before != why) {
                    warn!("{why}");
                }
            }
            Answer::Submitted(index, Ok(job), keys) => {
                let source = &mut self.providers.sources[index];
                info!(
                    provider = source.config.name,
                    slurm_job = job,
                    nodes = keys.len(),
                    "nodes are requested"
                );
                source.core.on_submitted(now, job, keys.len() as u32);
                if let Err(why) = self.trust_nodes(index, job, keys) {
                    self.providers.fail(now, index, why);
                }
            }
            Answer::Submitted(index, Err(why), _) => {
                // After a timeout the job may exist all the same.
                self.providers.unknown = Some(why.clone());
                self.providers.fail(now, index, why);
            }
            Answer::Tried(index, Err(why)) => self.providers.fail(now, index, why),
            Answer::Cancelled(Err(why)) => warn!("{why}"),
            Answer::Tried(_, Ok(())) | Answer::Cancelled(Ok(())) => {}
        }
    }

    /// Lets each provider decide, and starts at most one Slurm command.
    fn decide_for_providers(&mut self, now: Tick) {
        let mut demands = self.core.demands(now);
        for index in 0..self.providers.sources.len() {
            let source = &mut self.providers.sources[index];
            if !std::mem::replace(&mut source.is_tried, true) {
                let options = slurm::options(&source.config, &source.job_name, 1);
                return self.providers.start(move || Answer::Tried(index, slurm::dry_run(options)));
            }
            let rules = source.core.rules;
            let wanted: Vec<Fit> = demands.iter().filter_map(|demand| rules.fit(demand).ok()).collect();
            match source.core.decide(now, &wanted) {
                Some(Order::Cancel { loan }) => {
                    info!(provider = source.config.name, slurm_job = loan, "nodes are given back");
                    return self.providers.start(move || Answer::Cancelled(slurm::cancel(loan)));
                }
                Some(Order::Submit { nodes }) => {
                    let options = slurm::options(&source.config, &source.job_name, nodes);
                    return match self.script_with_keys(index, nodes) {
                        Ok((script, keys)) => self
                            .providers
                            .start(move || Answer::Submitted(index, slurm::submit(&options, &script), keys)),
                        Err(why) => self.providers.fail(now, index, why),
                    };
                }
                None if source.core.is_open() => demands.retain(|demand| rules.fit(demand).is_err()),
                None => {}
            }
        }
    }

    /// Drains the nodes whose Slurm jobs are over and revokes their keys. Forgets the nodes once their leases have
    /// ended.
    fn retire_nodes(&mut self) -> Result<(), Failed> {
        let over = self.core.nodes().filter(|node| self.providers.is_over(node.name()));
        for (node, state) in over.map(|node| (node.id, node.state)).collect::<Vec<(NodeId, NodeState)>>() {
            if state == NodeState::Lost {
                self.facts.remove(&node);
                self.step(Event::Forget { node })?;
            } else {
                self.step(Event::Drain { node, drain: true, reason: "its Slurm job ends".to_owned() })?;
            }
        }
        self.untrust_retired();
        Ok(())
    }
}
