//! Lookups of a job or node that must exist. One that fails is a bug in the core. It returns `None`, so that a site's
//! scheduler goes on, and is reported by [`ClusterAction::LookupFailed`] at the end of the step.
//!
//! The place that is reported is the caller's, so call these directly and do not pass them as functions.

use super::{Jobs, Nodes, Tables};
use crate::cluster::state::entries::{JobEntry, NodeRecord};
use crate::cluster::{ClusterAction, JobId, JobView, NodeId};
use std::cell::RefCell;
use std::fmt;
use std::panic::Location;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Missing {
    Job(JobId),
    Node(NodeId),
}

/// A job or node that was missing, and the place in the source that needed it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FailedLookup {
    missing: Missing,
    place: &'static Location<'static>,
}

impl fmt::Display for FailedLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.missing {
            Missing::Job(job) => write!(f, "job {job} is missing at {}", self.place),
            Missing::Node(node) => write!(f, "node {node} is missing at {}", self.place),
        }
    }
}

/// The first failure at each place. Later ones are dropped, since a lasting fault would fill the log.
#[derive(Default, Debug)]
pub(super) struct FailedLookups {
    all: RefCell<Vec<FailedLookup>>,
    reported_count: usize,
}

impl FailedLookups {
    #[track_caller]
    pub fn check<T>(&self, found: Option<T>, missing: Missing) -> Option<T> {
        if found.is_none() {
            self.add(FailedLookup { missing, place: Location::caller() });
        }
        found
    }

    #[cold]
    fn add(&self, failed: FailedLookup) {
        let mut all = self.all.borrow_mut();
        if all.iter().all(|earlier| earlier.place != failed.place) {
            all.push(failed);
        }
    }

    pub fn report(&mut self, out: &mut Vec<ClusterAction>) {
        let all = self.all.get_mut();
        for failed in &all[self.reported_count..] {
            out.push(ClusterAction::LookupFailed(*failed));
        }
        self.reported_count = all.len();
    }
}

impl<'a> Jobs<'a> {
    /// Both halves of a job that must exist.
    #[track_caller]
    pub(crate) fn require(self, id: JobId) -> Option<JobView<'a>> {
        self.jobs.check_found(self.get(id), id)
    }

    #[track_caller]
    pub(crate) fn require_entry(self, id: JobId) -> Option<&'a JobEntry> {
        let entry = self.durable.jobs.get(&id);
        self.jobs.check_found(entry, id)
    }
}

impl<'a> Nodes<'a> {
    #[track_caller]
    pub(crate) fn require_record(self, id: NodeId) -> Option<&'a NodeRecord> {
        self.tables.nodes.check_found(self.tables.durable.nodes.get(&id), id)
    }
}

impl Tables {
    /// Reports the lookups that have failed since the last call, also those of queries between two steps.
    pub fn report_failed_lookups(&mut self, out: &mut Vec<ClusterAction>) {
        self.jobs.report_failed_lookups(out);
        self.nodes.report_failed_lookups(out);
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::tests::TestCluster;
    use crate::cluster::{ClusterAction, ClusterEvent};
    use crate::cluster::{JobId, NodeId};

    fn reported_failures(world: &mut TestCluster) -> Vec<String> {
        let mut actions = Vec::new();
        world.cluster.step(world.now, ClusterEvent::Deadline, &mut actions);
        let mut texts = Vec::new();
        for action in actions {
            if let ClusterAction::LookupFailed(failed) = action {
                texts.push(failed.to_string());
            }
        }
        texts
    }

    #[test]
    fn a_failed_lookup_is_reported_once_with_the_place_of_its_caller() {
        let mut world = TestCluster::new();
        let node = world.add_node("a", 1);
        let job = world.submit(1, &[1]);
        assert!(world.cluster.jobs().require(job).is_some());
        assert!(world.cluster.nodes().require_record(node).is_some());
        assert!(reported_failures(&mut world).is_empty());
        for expected_count in [2, 0] {
            let line = line!();
            assert!(world.cluster.jobs().require(JobId(7)).is_none());
            assert!(world.cluster.tables.nodes.require_live_mut(NodeId(8)).is_none());
            let texts = reported_failures(&mut world);
            assert_eq!(texts.len(), expected_count, "{texts:?}");
            if let [of_job, of_node] = &texts[..] {
                assert!(of_job.starts_with(&format!("job 7 is missing at {}:{}:", file!(), line + 1)));
                assert!(of_node.starts_with(&format!("node 8 is missing at {}:{}:", file!(), line + 2)));
            }
        }
    }

    #[test]
    #[should_panic(expected = "job 7 is missing")]
    fn the_test_cluster_fails_on_a_failed_lookup() {
        let mut world = TestCluster::new();
        assert!(world.cluster.jobs().require_entry(JobId(7)).is_none());
        world.step(ClusterEvent::Deadline);
    }
}
