//! `--retry-mem` of batch scripts: a run that is out of memory counts as interrupted, and the job's request is raised.
//! An array has one request, so its later tasks get more too.

use crate::cluster::planning::admission::transfer;
use dc_job::job::{JobPhase, SubtaskPhase};
use dc_model::cluster::control::TaskChange;
use dc_model::cluster::{Change, ClusterRecord, MemoryRequest, SchedulingInfo};
use dc_model::{Attempt, JobId, SubtaskId};
use dcsched_state::{ClusterAction, Tables, change_tasks};

/// Decides whether a run that is out of memory is repeated with more.
pub(crate) fn retry_with_more_memory(
    tables: &mut Tables,
    id: JobId,
    (subtask, attempt): (SubtaskId, Attempt),
    out: &mut Vec<ClusterAction>,
) -> bool {
    let Some(view) = tables.job(id) else { return false };
    if view.phase() != JobPhase::Running || view.is_cancelled(subtask) {
        return false;
    }
    let Some(shape) = &view.resource_request().shape else { return false };
    let memory = shape.memory;
    let permille = shape.retry_mem_permille;
    if permille <= 1000 {
        return false;
    }
    // A node repeats the saved end of a run at each registration. Its rerun is decided, and may have its raise already.
    if matches!(view.interruption(subtask), Some(interruption) if interruption.attempt == Some(attempt)) {
        return true;
    }
    let had_less = matches!(tables.durable.tasks.run(id, subtask), Some(run) if run.has_less_memory);
    if !had_less {
        let Some(change) = largest_memory_change(tables, id, memory, permille) else { return false };
        // The runs are marked first, and this one too. A crash may keep the raise and lose the run's end, which must
        // not count as a failure with the raised memory when its node repeats it.
        let running = running_tasks(tables, id);
        change_tasks(tables, id, running, TaskChange::MemoryRaised, out);
        tables.commit_record(ClusterRecord::Changed { job: id, change: Box::new(change) }, out);
        tables.pass.drop_previous_backfill(id);
        tables.jobs.mark_changed(id);
    }
    let live = &mut tables.jobs[id].live;
    live.faults_mut().memory_retries.insert(subtask, attempt);
    true
}

/// The list includes tasks whose nodes have not reported since a restart.
fn running_tasks(tables: &Tables, id: JobId) -> Vec<SubtaskId> {
    let mut running = Vec::new();
    let Some(job) = tables.decoded_job(id) else { return running };
    for (index, entry) in job.durable().subtasks.iter().enumerate() {
        if entry.phase == SubtaskPhase::Computing {
            running.push(SubtaskId(index as u32));
        }
    }
    running
}

/// The change to `permille` thousandths of the job's memory, or to the most that its nodes, queue and limits allow.
fn largest_memory_change(
    tables: &mut Tables,
    id: JobId,
    memory: MemoryRequest,
    permille: u32,
) -> Option<Change> {
    let had_mib = memory.bytes()? >> 20;
    let mut fitting_mib = had_mib;
    let mut refused_mib = had_mib.saturating_mul(permille.into()).div_ceil(1000).saturating_add(1);
    let mut largest = None;
    // The search tries the full amount first, and then bisects.
    let mut mib = refused_mib - 1;
    while mib > fitting_mib {
        let memory = Some(memory.with_bytes(mib.saturating_mul(1 << 20)));
        let change = Change { memory, ..Change::default() };
        match transfer::changed_job_as_submission(tables, id, &change, &SchedulingInfo::default()) {
            Ok(job) if transfer::check_size_limits(tables, &job).is_ok() => {
                fitting_mib = mib;
                largest = Some(Change { ticket: Some(job.resource_request.scheduling), ..change });
            }
            _ => refused_mib = mib,
        }
        mib = fitting_mib.midpoint(refused_mib);
    }
    largest
}
