//! Ended jobs: the reason for the end, what is archived, and for how long.

use crate::cluster::Tables;
use crate::cluster::jobs::file_protection;
use crate::cluster::jobs::resume;
use crate::cluster::preemption::stop_notes;
use crate::cluster::priority::predict;
use crate::cluster::state::durable::ReplayedJobState;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::{ArchivedJobState, SubtaskPhase};
use dc_model::cluster::ClusterRecord;
use dc_model::{JobEndState, JobUuid, LaunchStage, Outcome, Tick, exit};

/// Strips a job record of its lists, once the job has ended. Must be deterministic.
pub type ShortenRecordFn = fn(&[u8]) -> Option<Vec<u8>>;

/// Memory that the core's own tables take for a job, in bytes.
const JOB_OVERHEAD_BYTES: u64 = 1024;

/// Records why an attempt failed. If its streams could not be connected, the node's last notice names the file.
pub(crate) fn record_failure_reason(tables: &mut Tables, node: NodeId, id: JobId, outcome: Outcome) {
    use LaunchStage::{Files, Input, Launcher, Output, Result};
    let name = tables.nodes().node_name(node).to_owned();
    let Some(faults) = tables.jobs.live.get_mut(&id).and_then(|live| live.faults.as_mut()) else { return };
    let notice = std::mem::take(&mut faults.last_notice);
    let is_of_streams =
        matches!(outcome, Outcome::NotLaunched { stage: Files | Input | Output | Result | Launcher, .. });
    let has_notice = is_of_streams && !notice.is_empty();
    faults.failure_reason = if has_notice { format!("{name}: {notice}") } else { String::new() };
}

/// Records the time and reason of a job's end; the decision itself is the next record.
pub(crate) fn record_job_end(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    status: u8,
    out: &mut Vec<ClusterAction>,
) {
    const REASON_CHARS_MAX: usize = 500;

    if tables.jobs().get(id).and_then(|view| view.job()).is_some_and(|job| job.has_finished_all()) {
        stop_notes::record_ended_before_preemption(tables, id, None, out);
    }
    let state = tables.jobs().get(id).and_then(|view| view.job()).map(|job| job.end_state(status));
    let is_preempted =
        status != exit::OK && tables.jobs().is_rerun_forbidden(id) && tables.jobs().is_preempted_script(id);
    let is_preempted = is_preempted || file_protection::preemptor_that_ended_job(tables, id).is_some();
    let state = if is_preempted { Some(JobEndState::Preempted) } else { state };
    let is_node_down =
        status != exit::OK && tables.jobs.live.get(&id).is_some_and(|live| live.faults().is_node_down);
    let state = if is_node_down { Some(JobEndState::NodeFailed) } else { state };
    let state = state.filter(|state| *state != JobEndState::from_exit_status(status));
    if status == exit::OK {
        predict::record_kernel_timing(tables, now, id, out);
    }
    let reason = if status == exit::OK { String::new() } else { failure_reason_of(tables, id, status) };
    let reason = reason.chars().take(REASON_CHARS_MAX).collect();
    if status != exit::OK {
        resume::keep_files_for_resume(tables, id, out);
    }
    tables.commit_record(ClusterRecord::JobOver { job: id, at: now, reason, state }, out);
}

fn failure_reason_of(tables: &Tables, id: JobId, status: u8) -> String {
    let Some(live) = tables.jobs.live.get(&id) else { return String::new() };
    let mut entries = live.job.iter().flat_map(|job| &job.durable().subtasks);
    match live.faults().refused_by.first_key_value() {
        Some((node, (_, why)))
            if status == exit::DC_ERROR
                && live.faults().failure_reason.is_empty()
                && !entries.any(|entry| entry.phase == SubtaskPhase::Failed) =>
        {
            format!("{} cannot run it: {why}", tables.nodes().node_name(*node))
        }
        _ if status == exit::DC_ERROR
            && live.job.as_ref().is_some_and(|job| job.has_lost_too_many_starters()) =>
        {
            "its starter died repeatedly: see the log of dcd on its nodes".to_owned()
        }
        _ => file_protection::denied_rerun_text(tables, id)
            .unwrap_or_else(|| live.faults().failure_reason.clone()),
    }
}

/// Archives a job that has ended: its short record and its final state are kept.
pub(crate) fn archive_job(tables: &mut Tables, now: Tick, id: JobId, past: Option<ArchivedJobState>) {
    let Some(entry) = tables.durable.jobs.get(&id) else { return };
    let at = entry.end.as_ref().map_or(now, |over| over.at.min(now));
    shorten_job_record(tables, id, past.as_ref());
    if let Some(live) = tables.jobs.live.get_mut(&id) {
        live.set_ended(at, past);
    }
    tables.jobs.ended.insert((at, id));
    tables.jobs.ended_bytes += archived_job_bytes(tables, id);
}

/// Shortens an ended job's record by dropping the lists that were submitted with it, unless a resume needs them.
fn shorten_job_record(tables: &mut Tables, id: JobId, past: Option<&ArchivedJobState>) {
    let Some(entry) = tables.durable.jobs.get_mut(&id) else { return };
    let is_resumable = past.is_some_and(|past| entry.is_resumable(past));
    if let Some(short) =
        tables.jobs.shorten_record.filter(|_| !is_resumable).and_then(|of| of(&entry.record.bytes()))
    {
        entry.record = crate::cluster::state::job_records::StoredJobRecord::without_delta(short.into());
        tables.durable.record_bases.drop_unused_bases(entry.uid);
    }
}

/// Memory kept for a job that has ended, in bytes.
fn archived_job_bytes(tables: &Tables, id: JobId) -> u64 {
    let entry = tables
        .durable
        .jobs
        .get(&id)
        .map_or(0, |entry| entry.record.len() + entry.resource_request.inputs.len());
    let past = tables
        .jobs
        .live
        .get(&id)
        .and_then(|live| live.archived.as_ref())
        .map_or(0, |past| past.bytes().len());
    (entry + past) as u64 + JOB_OVERHEAD_BYTES
}

/// Forgets ended jobs that are too old, or while there are too many or they take too much memory; the
/// oldest first.
pub(crate) fn expire_ended_jobs(tables: &mut Tables, now: Tick, out: &mut Vec<ClusterAction>) {
    let now = tables.jobs().confirmed_time(now);
    while let Some((since, id)) = tables.jobs.ended.first().copied() {
        let is_old = since.saturating_add(tables.config.ended_retention_ns) <= now;
        let are_many = tables.jobs.ended.len() > tables.config.ended_jobs_max;
        // The most recently ended job is always kept.
        let are_large =
            tables.jobs.ended_bytes > tables.config.ended_bytes_max && tables.jobs.ended.len() > 1;
        if !is_old && !are_many && !are_large {
            return;
        }
        if !are_many
            && !are_large
            && tables.config.ended_retention_ns > 0
            && tables.jobs().awaits_its_scripts_rerun(id)
        {
            tables.jobs.ended.remove(&(since, id));
            tables.jobs.ended.insert((now, id));
            continue;
        }
        resume::remove_kept_files(tables, id, out);
        forget_job(tables, since, id, out);
    }
}

fn forget_job(tables: &mut Tables, since: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
    tables.jobs.ended_bytes -= archived_job_bytes(tables, id);
    tables.jobs.ended.remove(&(since, id));
    tables.jobs.live.remove(&id);
    tables.commit_record(ClusterRecord::Forgotten { job: id }, out);
}

/// Forgets the previous run of a job that its user resubmits to resume it.
///
/// # Errors
/// The number of the job with this UUID, if it has not ended or is another user's.
pub(crate) fn forget_previous_run(
    tables: &mut Tables,
    uuid: JobUuid,
    uid: u32,
    out: &mut Vec<ClusterAction>,
) -> Result<(), JobId> {
    let Some(id) = tables.durable.job_by_uuid.get(&uuid).copied() else { return Ok(()) };
    let is_its = tables.durable.jobs.get(&id).is_some_and(|entry| entry.uid == uid);
    let ended = tables.jobs.ended.iter().find(|(_, ended)| *ended == id && is_its).copied();
    let (since, _) = ended.ok_or(id)?;
    forget_job(tables, since, id, out);
    Ok(())
}

impl Cluster {
    /// Sets the function that strips the submitted lists from the records of ended jobs. Call before replay.
    #[must_use]
    pub fn with_record_shortener(mut self, shorten_record: ShortenRecordFn) -> Self {
        self.tables.jobs.shorten_record = Some(shorten_record);
        self
    }

    /// Shrinks a replayed job that has ended to its archived form, so that a standby needs no more memory than its
    /// leader.
    pub fn shrink_replayed_job(&mut self, id: JobId) {
        let Some(entry) = self.tables.durable.jobs.get_mut(&id) else { return };
        let Some(ReplayedJobState::Unfinished(open)) = &entry.replayed else { return };
        let Some(past) = ArchivedJobState::from_durable(&open.1) else { return };
        entry.replayed = Some(ReplayedJobState::Archived(past.clone()));
        shorten_job_record(&mut self.tables, id, Some(&past));
    }
}
