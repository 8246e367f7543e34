//! Answers queries for the usage of running jobs and of nodes.

use super::Accounting;
use crate::daemon::node_names::node_name;
use dc_model::cluster::RunId;
use dc_model::cluster::ToClient;
use dc_model::cluster::query::history::{JobUsage, JobUsageDetails, JobUsageFilter, NodeUsage};
use dc_model::usage::CurrentUsage;
use dcsched_accounting::history::JobHistories;
use dcsched_accounting::monitor::MeasuredJob;
use dcsched_core::cluster::{Cluster, JobId, NodeId};
use std::collections::BTreeSet;

/// A page of usage ends with the job that takes its rows, counting those of nodes, above this.
const USAGE_ROWS_PER_PAGE: usize = 20_000;
/// The most nodes whose series fit into one answer.
const NODE_SERIES_MAX: usize = 4096;

impl Accounting {
    pub fn job_usage_page(
        &self,
        core: &Cluster,
        histories: &JobHistories,
        request: u64,
        filter: &JobUsageFilter,
    ) -> ToClient {
        let ids: BTreeSet<JobId> = filter.ids.iter().copied().map(JobId).collect();
        let first = filter.first.max(RunId::of_job(ids.first().copied().unwrap_or(JobId::MIN)));
        let is_selected = |job: &MeasuredJob| match job.parent {
            _ if ids.contains(&job.of.job) => true,
            Some(parent) => filter.is_detailed && (ids.is_empty() || ids.contains(&parent.job)),
            None => ids.is_empty(),
        };
        let mut jobs = Vec::new();
        let mut rows = 0;
        for job in self.usage.sampled_jobs(first).filter(is_selected) {
            if rows >= USAGE_ROWS_PER_PAGE {
                return ToClient::JobUsage { request, jobs, next: Some(job.of) };
            }
            rows += 1;
            let mut details = None;
            if filter.is_detailed {
                let nodes: Vec<_> = self
                    .usage
                    .usage_by_node(job)
                    .map(|(node, usage)| (node_name(core, node), usage))
                    .collect();
                rows += 1 + nodes.len();
                let own = self.usage.own_usage(histories, job.of);
                details = Some(Box::new(JobUsageDetails { parent: job.parent, own, nodes }));
            }
            jobs.push(JobUsage {
                of: job.of,
                usage: self.usage.usage_with_steps(histories, job.of),
                details,
            });
        }
        ToClient::JobUsage { request, jobs, next: None }
    }

    /// What the jobs on a node use at present.
    pub fn current_node_usage(&self, node: NodeId) -> CurrentUsage {
        match self.usage.node_usage(node) {
            Some((current, _)) => *current,
            None => CurrentUsage::default(),
        }
    }

    pub fn node_usage_rows(&self, core: &Cluster, names: &[String], with_series: bool) -> Vec<NodeUsage> {
        let names: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let mut rows = Vec::new();
        for node in core.tables().all_nodes().filter(|node| names.is_empty() || names.contains(node.name())) {
            let series = match self.usage.node_usage(node.id) {
                Some((_, series)) if with_series && rows.len() < NODE_SERIES_MAX => series.clone(),
                _ => Default::default(),
            };
            rows.push(NodeUsage {
                name: node.name().to_owned(),
                current: self.current_node_usage(node.id),
                series,
            });
        }
        rows
    }
}
