//! When running jobs are expected to free their resources. The list is kept from pass to pass.

use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::ResourceAmount;
use dcsched_policy::{EndBasis, QueueIndex};
use std::collections::{BTreeMap, BTreeSet};

/// Time limits change without notice, so each update also reads this many jobs again, in turn.
const RENEWED_JOBS_MAX: usize = 64;
/// With at most this many running jobs, each update reads all of them.
const ALWAYS_RENEWED_JOBS_MAX: usize = 256;

#[derive(Debug)]
pub struct ExpectedRelease {
    pub job: JobId,
    pub node: NodeId,
    pub end: Tick,
    pub amount: ResourceAmount,
    pub is_exclusive: bool,
}

#[derive(Default, Debug)]
pub struct ExpectedReleases {
    basis: EndBasis,
    by_node: BTreeMap<NodeId, Vec<ExpectedRelease>>,
    nodes_by_job: BTreeMap<JobId, Vec<NodeId>>,
    /// Jobs whose releases are out of date.
    changed: BTreeSet<JobId>,
    /// The job whose turn it is to be read again, and the time of the last turn.
    next_renewed: JobId,
    renewed_at: Tick,
}

impl ExpectedReleases {
    pub fn new(index: &QueueIndex, basis: EndBasis) -> Self {
        Self { basis, changed: index.jobs_with_cores().clone(), ..Self::default() }
    }

    /// Returns whether the list is still worth keeping.
    pub fn mark_changed(&mut self, id: JobId) -> bool {
        self.changed.insert(id);
        self.changed.len() <= self.nodes_by_job.len()
    }

    pub fn basis(&self) -> EndBasis {
        self.basis
    }

    /// Drops the releases that are out of date, and returns the running jobs that have to be read again.
    pub fn drop_outdated(&mut self, index: &QueueIndex) -> BTreeSet<JobId> {
        let running = index.jobs_with_cores();
        let now = index.now();
        let mut changed = std::mem::take(&mut self.changed);
        if running.len() <= ALWAYS_RENEWED_JOBS_MAX {
            changed.extend(running);
        } else if self.renewed_at != now {
            self.renewed_at = now;
            let mut in_turn = running.range(self.next_renewed..).chain(running.range(..self.next_renewed));
            changed.extend(in_turn.by_ref().take(RENEWED_JOBS_MAX));
            self.next_renewed = in_turn.next().copied().unwrap_or(JobId::NONE);
        }
        for id in &changed {
            for node in self.nodes_by_job.remove(id).unwrap_or_default() {
                if let Some(there) = self.by_node.get_mut(&node) {
                    there.retain(|release| release.job != *id);
                }
            }
        }
        changed.retain(|id| running.contains(id));
        changed
    }

    pub fn add(&mut self, releases: Vec<ExpectedRelease>) {
        for release in releases {
            self.nodes_by_job.entry(release.job).or_default().push(release.node);
            self.by_node.entry(release.node).or_default().push(release);
        }
    }

    pub fn on_node(&self, node: NodeId) -> &[ExpectedRelease] {
        match self.by_node.get(&node) {
            Some(releases) => releases,
            None => &[],
        }
    }
}
