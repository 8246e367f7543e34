//! Journals what jobs have used, for fair share and budgets.

use dc_model::{JobId, Tick};
use dcsched_policy::{USAGE_PER_MS, UsageRates};
use dcsched_state::{ClusterAction, Tables};
use std::ops::Range;

/// The load of a job that its association is being charged for.
pub(crate) fn charged_load(tables: &Tables, id: JobId) -> ChargedLoad {
    let held = tables.queue_index.held_load(id);
    ChargedLoad { cores: held.amounts.cores, rates: held.rates }
}

/// Journals an association's usage, once it has grown by a second.
pub(crate) fn save_usage(tables: &mut Tables, association: usize, out: &mut Vec<ClusterAction>) {
    let unsaved = tables.queue_index.association(association).unsaved(tables.queue_index.now());
    if unsaved.iter().any(|usage| *usage >= 1000 * USAGE_PER_MS) && tables.journal.has_disk_space() {
        record_charge(tables, association, [0; 3], out);
    }
}

/// Refunds to a job's association the usage that was charged for `load` during `time`.
pub(crate) fn refund_usage(
    tables: &mut Tables,
    id: JobId,
    load: ChargedLoad,
    time: Range<Tick>,
    out: &mut Vec<ClusterAction>,
) {
    let Some(live) = tables.jobs.live(id) else { return };
    // Cores are charged from the time at which this scheduler process assigned them.
    let Some(given_at) = live.first_cores_at else { return };
    let ns = time.end.saturating_sub(time.start.max(given_at));
    if ns == 0 || load.cores == 0 {
        return;
    }
    // A job that has ended is in no subqueue.
    let Some(subqueue) = tables.queue_index.subqueue_of(id) else { return };
    let association = subqueue.association;
    let refund_ms = load.rates.0.map(|rate| (u128::from(rate) * u128::from(ns) / USAGE_PER_MS) as u64);
    record_charge(tables, association, refund_ms, out);
}

fn record_charge(tables: &mut Tables, association: usize, refund_ms: [u64; 3], out: &mut Vec<ClusterAction>) {
    let index = &mut tables.queue_index;
    let record = index.fair_share.charge(index.now(), index.site.policy(), association, refund_ms);
    tables.commit_record(record, out);
}

pub(crate) fn save_all_usage(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    for association in 0..tables.queue_index.fair_share.associations.len() {
        save_usage(tables, association, out);
    }
}

/// The cores that a job is charged for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ChargedLoad {
    pub cores: u64,
    pub rates: UsageRates,
}
