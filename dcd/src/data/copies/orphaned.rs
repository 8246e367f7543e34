//! When a node is lost, the copies that it left here are the only ones, so they are copied again to this node's
//! partner.

use super::backlog::{CopyItem, FinishedResult};
use super::partners::{CopyOutcome, PartnerNodes};
use super::store::{CopyStore, StoredCopy};
use dc_model::JobUuid;
use dc_model::cluster::data::{DataRequest, NodeAddress};
use std::collections::{BTreeMap, BTreeSet};

/// Delay between a change of the cluster's nodes and the search for copies whose original node is lost, in ns: a dcd
/// that only restarts is back by then.
const ABSENCE_GRACE_NS: u64 = 5_000_000_000;

#[derive(Default, Debug)]
pub(super) struct OrphanedCopies {
    pub due_at_ns: Option<u64>,
    /// The nodes that have received a job's copies from here.
    holders: BTreeMap<JobUuid, BTreeSet<String>>,
}

impl OrphanedCopies {
    pub fn schedule_scan(&mut self, now_ns: u64) {
        self.due_at_ns.get_or_insert(now_ns.saturating_add(ABSENCE_GRACE_NS));
    }

    pub fn replicate_if_due(
        &mut self,
        store: &CopyStore,
        partners: &PartnerNodes,
        ring: &[NodeAddress],
        now_ns: u64,
    ) {
        self.holders.retain(|job, holders| {
            let is_needed = store.has_job(*job);
            if !is_needed {
                partners.send_to_nodes(
                    holders.iter().map(String::as_str),
                    &DataRequest::DropCopies { job: *job },
                );
            }
            is_needed
        });
        if self.due_at_ns.take_if(|at| now_ns >= *at).is_none() || ring.is_empty() {
            return;
        }
        self.pass_on(store, partners, ring, |name| ring.iter().any(|node| node.name == name));
    }

    /// Sends the copies on whose other holder is not among those that `stays` accepts.
    pub fn pass_on(
        &mut self,
        store: &CopyStore,
        partners: &PartnerNodes,
        ring: &[NodeAddress],
        stays: impl Fn(&str) -> bool,
    ) {
        for ((job, lost), copies) in store.take_unpaired(stays) {
            let items =
                copies.into_iter().flat_map(|copy| copy_items_of(store, job, copy)).map(|item| (job, item));
            for (_, item, outcome) in partners.send(ring, items.collect(), Some(store)) {
                let copy = match item {
                    CopyItem::Checkpoint(subtask, _) | CopyItem::Held { subtask, .. } => {
                        StoredCopy::Checkpoints(subtask)
                    }
                    CopyItem::Result(result) => StoredCopy::Result(result.subtask, result.attempt),
                    CopyItem::Probe => continue,
                };
                match outcome {
                    CopyOutcome::Copied(node) => {
                        store.record_other_holder(job, copy, &node);
                        self.holders.entry(job).or_default().insert(node);
                    }
                    CopyOutcome::Unanswered(_) => {
                        store.record_other_holder(job, copy, &lost);
                        self.schedule_scan(dc_node_client::clock::boottime_ns());
                    }
                    CopyOutcome::Missing | CopyOutcome::Refused(_) => {}
                }
            }
        }
    }
}

fn copy_items_of(store: &CopyStore, job: JobUuid, copy: StoredCopy) -> Vec<CopyItem> {
    match (copy, store.checkpoints_of(job)) {
        (StoredCopy::Result(subtask, attempt), _) => {
            vec![CopyItem::Result(FinishedResult { ran_ns: 0, subtask, attempt })]
        }
        (StoredCopy::Checkpoints(subtask), Some(copies)) => {
            let held = copies.held_checkpoints(subtask).unwrap_or_default();
            let item = |restart| match held.contains(&restart) {
                true => CopyItem::Held { subtask, restart, other: None },
                false => CopyItem::Checkpoint(subtask, restart),
            };
            copies.list(subtask).unwrap_or_default().into_iter().map(item).collect()
        }
        (StoredCopy::Checkpoints(_), None) => Vec::new(),
    }
}
