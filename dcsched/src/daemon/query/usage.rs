//! Answers queries for the usage of running jobs and of nodes.

use crate::daemon::Daemon;
use dc_model::cluster::ToClient;
use dc_model::cluster::query::history::{JobOrTask, JobUsage, JobUsageDetails, JobUsageFilter, NodeUsage};
use dcsched_accounting::monitor::MeasuredJob;
use std::collections::BTreeSet;

/// A page of usage ends with the job that takes its rows, counting those of nodes, above this.
const USAGE_ROWS_PER_PAGE: usize = 20_000;
/// The most nodes whose series fit into one answer.
const NODE_SERIES_MAX: usize = 4096;

impl Daemon {
    pub(crate) fn job_usage_page(&self, request: u64, filter: &JobUsageFilter) -> ToClient {
        let ids: BTreeSet<u64> = filter.ids.iter().copied().collect();
        let first = filter.first.max(JobOrTask::whole(ids.first().copied().unwrap_or(0)));
        let is_selected = |job: &MeasuredJob| match job.parent {
            _ if ids.contains(&job.of.job) => true,
            Some(parent) => filter.is_detailed && (ids.is_empty() || ids.contains(&parent.job)),
            None => ids.is_empty(),
        };
        let (mut jobs, mut rows, histories) = (Vec::new(), 0, &self.aux_state.histories);
        for job in self.usage.sampled_jobs(first).filter(is_selected) {
            if rows >= USAGE_ROWS_PER_PAGE {
                return ToClient::JobUsage { request, jobs, next: Some(job.of) };
            }
            let details = filter.is_detailed.then(|| {
                let nodes = self.usage.usage_by_node(job).map(|(node, usage)| (self.node_name(node), usage));
                let own = self.usage.own_usage(histories, job.of);
                Box::new(JobUsageDetails { parent: job.parent, own, nodes: nodes.collect() })
            });
            rows += 1 + details.as_ref().map_or(0, |it| 1 + it.nodes.len());
            jobs.push(JobUsage {
                of: job.of,
                usage: self.usage.usage_with_steps(histories, job.of),
                details,
            });
        }
        ToClient::JobUsage { request, jobs, next: None }
    }

    pub(crate) fn node_usage_rows(&self, names: &[String], with_series: bool) -> Vec<NodeUsage> {
        let names: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let nodes = self.core.nodes().all().filter(|node| names.is_empty() || names.contains(node.name()));
        let rows = nodes.enumerate().map(|(count, node)| {
            let usage = self.usage.node_usage(node.id);
            NodeUsage {
                name: node.name().to_owned(),
                current: usage.map(|it| it.0).unwrap_or_default(),
                series: usage
                    .filter(|_| with_series && count < NODE_SERIES_MAX)
                    .map(|it| it.1.clone())
                    .unwrap_or_default(),
            }
        });
        rows.collect()
    }
}
