//! Nodes on demand in dcinfo and in `dcctl explain`.

use super::{NodeProviders, ProviderInstance, slurm};
use crate::daemon::clock;
use crate::daemon::text::truncate_text;
use dc_model::cluster::{NodeRow, NodeState};
use dcsched_core::cluster::node_demand_of;
use dcsched_core::cluster::{Cluster, JobId};
use dcsched_core::provider::NodeLoan;

fn describe_slurm_job(id: u64, loan: &NodeLoan) -> String {
    let left_ns = loan.ends_at.map(|ends| ends.saturating_sub(clock::now()));
    let left = left_ns.map(|ns| format!(", {} min left", ns / 60_000_000_000)).unwrap_or_default();
    let back = if loan.is_returned { ", given back" } else { "" };
    format!("Slurm job {id}: {}{left}{back}", loan.listed.state_text)
}

impl NodeProviders {
    fn provider_status_reason<'a>(&'a self, source: &'a ProviderInstance) -> &'a str {
        self.list_error.as_deref().unwrap_or(source.core.no_request_reason())
    }

    fn describe_provider(&self, source: &ProviderInstance) -> String {
        let name = &source.config.name;
        let most = source.config.nodes_max;
        let mut text = format!(
            "provider {name} has asked for {} of {most} nodes: {}\n",
            most - source.core.remaining_nodes(),
            self.provider_status_reason(source)
        );
        for (id, loan) in source.core.loans() {
            text += &format!(
                "{}; {} of {} nodes busy\n",
                describe_slurm_job(*id, loan),
                loan.usage.busy,
                loan.listed.nodes
            );
        }
        text
    }

    /// Describes the Slurm job that supplies an on-demand node.
    pub fn describe_node_origin(&self, node: &str) -> Option<String> {
        self.lookup_node(node).and_then(|(_, id, loan)| Some(describe_slurm_job(id, loan?)))
    }

    /// Describes a provider, found by its name or that of one of its nodes.
    pub fn explain_provider(&self, what: &str) -> Option<String> {
        let named = |name: &str| self.sources.iter().find(|source| source.config.name == name);
        let source = named(what)
            .or_else(|| Some(self.lookup_node(what)?.0))
            .or_else(|| named(what.split_once('+')?.0));
        source.map(|source| self.describe_provider(source))
    }
    /// Returns a listing row for each on-demand node that has been requested from Slurm, or could be.
    pub fn future_node_rows(&self, core: &Cluster) -> Vec<NodeRow> {
        let mut rows = Vec::new();
        for source in &self.sources {
            let dc_config::ProviderSettings { ref name, cores, memory_bytes, mut nodes_max, .. } =
                source.config;
            let row = |name, state, reason: &str| NodeRow {
                name,
                state,
                reason: truncate_text(reason),
                cores,
                memory_bytes,
                ..NodeRow::default()
            };
            for (id, loan) in source.core.loans().iter().filter(|(_, loan)| !loan.is_returned) {
                let names =
                    (0..loan.listed.nodes.min(nodes_max)).map(|index| slurm::node_name(name, *id, index));
                let absent = names.filter(|name| core.tables().node_by_name(name).is_none());
                rows.extend(
                    absent.map(|name| row(name, NodeState::Requested, &describe_slurm_job(*id, loan))),
                );
                nodes_max = nodes_max.saturating_sub(loan.listed.nodes);
            }
            let reason = self.provider_status_reason(source);
            rows.extend(
                (1..=nodes_max).map(|index| row(format!("{name}+{index}"), NodeState::OnDemand, reason)),
            );
        }
        rows
    }

    /// Explains what each provider does for a job that lacks cores.
    pub fn explain_node_demand(&self, core: &Cluster, job: JobId) -> String {
        let Some(demand) = node_demand_of(core.tables(), clock::now(), job) else { return String::new() };
        let lines = self.sources.iter().map(|source| match source.core.rules.nodes_for_demand(&demand) {
            Ok(_) => self.describe_provider(source),
            Err(why) => format!("provider {} is not asked: {why}\n", source.config.name),
        });
        lines.collect()
    }
}
