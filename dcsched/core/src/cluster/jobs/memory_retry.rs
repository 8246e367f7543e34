//! `--retry-mem` of batch scripts: a run that is out of memory counts as interrupted, and the job's request is raised.
//! An array has one request, so its later tasks get more too.

use crate::cluster::Tables;
use crate::cluster::admission::transfer;
use crate::cluster::{ClusterAction, JobId};
use dc_job::job::JobPhase;
use dc_model::cluster::{Change, ClusterRecord, SchedulingInfo};
use dc_model::{Attempt, SubtaskId, Tick};
use std::collections::BTreeMap;

/// The retries of one job since the scheduler's start.
#[derive(Clone, Default, Debug)]
pub(crate) struct MemoryRetries {
    raised_at: Option<Tick>,
    /// The last attempt of each script or task that ran out of memory.
    pub attempts: BTreeMap<SubtaskId, Attempt>,
}

impl MemoryRetries {
    pub const NONE: Self = Self { raised_at: None, attempts: BTreeMap::new() };
}

/// Decides whether a run that `began` then, and is out of memory, is repeated with more.
pub(crate) fn retry_with_more_memory(
    tables: &mut Tables,
    (now, began): (Tick, Tick),
    id: JobId,
    (subtask, attempt): (SubtaskId, Attempt),
    out: &mut Vec<ClusterAction>,
) -> bool {
    let view =
        tables.jobs().get(id).filter(|it| it.phase() == JobPhase::Running && !it.is_cancelled(subtask));
    let shape = view.and_then(|it| it.resource_request().shape.clone());
    let Some(shape) = shape.filter(|it| it.retry_mem_permille > 1000) else { return false };
    // `began` is only as exact as the node's clock, and a script has no run that overlaps a raise.
    let had_less = tables.jobs().decoded_kind(id) == Some(crate::cluster::JobKind::Array)
        && tables.jobs.live[&id].faults().memory_retries.raised_at.is_some_and(|at| began < at);
    if !had_less {
        let Some(change) = largest_memory_change(tables, id, shape.memory, shape.retry_mem_permille) else {
            return false;
        };
        tables.commit_record(ClusterRecord::Changed { job: id, change: Box::new(change) }, out);
        tables.pass.previous_backfill.retain(|it| it.job != id);
        tables.jobs.pending.mark_changed(id);
    }
    if let Some(retries) = tables.jobs.live.get_mut(&id).map(|live| &mut live.faults_mut().memory_retries) {
        retries.raised_at = retries.raised_at.filter(|_| had_less).or(Some(now));
        retries.attempts.insert(subtask, attempt);
    }
    true
}

/// The change to `permille` thousandths of the job's memory, or to the most that its nodes and queue allow.
fn largest_memory_change(
    tables: &mut Tables,
    id: JobId,
    memory: dc_model::cluster::MemoryRequest,
    permille: u32,
) -> Option<Change> {
    let had_mib = memory.bytes()? >> 20;
    let (mut fits, mut too_much) =
        (had_mib, had_mib.saturating_mul(permille.into()).div_ceil(1000).saturating_add(1));
    let (mut mib, mut largest) = (too_much - 1, None);
    while mib > fits {
        let memory = Some(memory.with_bytes(mib.saturating_mul(1 << 20)));
        let change = Change { memory, ..Change::default() };
        match transfer::changed_job_as_submission(tables, id, &change, &SchedulingInfo::default()) {
            Ok(job) => {
                (fits, largest) =
                    (mib, Some(Change { ticket: Some(job.resource_request.scheduling), ..change }))
            }
            Err(_) => too_much = mib,
        }
        mib = fits.midpoint(too_much);
    }
    largest
}
