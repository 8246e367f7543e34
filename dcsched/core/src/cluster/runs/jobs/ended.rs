//! Ended jobs: the reason for the end, what is archived, and for how long.

use super::file_protection;
use super::resume::{self, awaits_its_scripts_rerun, nodes_with_files};
use crate::cluster::Cluster;
use crate::cluster::planning::admission::ended_requeue;
use crate::cluster::planning::demand::predict;
use crate::cluster::planning::preemption::stop_notes;
use crate::cluster::runs::occupancy::end;
use dc_job::job::{ArchivedJobState, SubtaskPhase};
use dc_model::cluster::{ClusterRecord, JobKind};
use dc_model::{JobEndState, JobId, JobUuid, LaunchStage, NodeId, Outcome, Tick, exit};
use dcsched_fit::SECOND_NS;
use dcsched_state::{
    ClusterAction, EndedJob, Eviction, JobEntry, LiveJob, ReplayedJobState, Room, ShortenRecordFn,
    StoredJobRecord, Tables, Worth,
};

/// Memory that the core's own tables take for a job, in bytes.
const JOB_OVERHEAD_BYTES: u64 = 1024;

/// Records why an attempt failed. If its streams could not be connected, the node's last notice names the file.
pub(crate) fn record_failure_reason(tables: &mut Tables, node: NodeId, id: JobId, outcome: Outcome) {
    use LaunchStage::{Files, Input, Launcher, Output, Result};
    let name = tables.node_name(node).to_owned();
    let Some(live) = tables.jobs.live_mut(id) else { return };
    let Some(faults) = &mut live.faults else { return };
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

    if let Some(job) = tables.decoded_job(id)
        && job.unfinished_count() == 0
    {
        stop_notes::record_ended_before_preemption(tables, id, None, out);
    }
    // The state is journalled only if the exit status does not imply it.
    let state =
        end_state_of(tables, id, status).filter(|state| *state != JobEndState::from_exit_status(status));
    let mut reason = String::new();
    if status == exit::OK {
        predict::record_kernel_timing(tables, now, id, out);
        resume::keep_unmerged_results(tables, id, out);
    } else {
        reason = failure_reason_of(tables, id, status).chars().take(REASON_CHARS_MAX).collect();
        // Results that fill the spools would keep the nodes drained for all users, and for the job's own resume. Checkpoints
        // always stay, since another job may have taken the rest of the disk.
        let fills_spools =
            |live: &LiveJob| live.faults().spool_failures.has_filled_spool && !live.has_checkpoints;
        if status != exit::DC_ERROR || !tables.jobs.live(id).is_some_and(fills_spools) {
            resume::keep_files_for_resume(tables, id, out);
        }
    }
    tables.commit_record(ClusterRecord::JobOver { job: id, at: now, reason, state }, out);
}

fn end_state_of(tables: &Tables, id: JobId, status: u8) -> Option<JobEndState> {
    let live = &tables.jobs[id].live;
    let has_failed = status != exit::OK;
    if has_failed && live.faults().is_node_down {
        return Some(JobEndState::NodeFailed);
    }
    let is_preempted_script = has_failed && tables.is_rerun_forbidden(id) && tables.is_preempted_script(id);
    if is_preempted_script || file_protection::preemptor_that_ended_job(tables, id).is_some() {
        return Some(JobEndState::Preempted);
    }
    Some(live.job.as_ref()?.end_state(status))
}

fn failure_reason_of(tables: &Tables, id: JobId, status: u8) -> String {
    let live = &tables.jobs[id].live;
    let faults = live.faults();
    if status == exit::DC_ERROR {
        let mut subtasks = live.job.iter().flat_map(|job| &job.durable().subtasks);
        if let Some((node, (_, why))) = faults.refused_by.first_key_value()
            && faults.failure_reason.is_empty()
            && !subtasks.any(|subtask| subtask.phase == SubtaskPhase::Failed)
        {
            return format!("{} cannot run it: {why}", tables.node_name(*node));
        }
        if let Some(job) = &live.job
            && job.has_lost_too_many_starters()
        {
            return "its starter died repeatedly: see the log of dcd on its nodes".to_owned();
        }
    }
    match file_protection::denied_rerun_text(tables, id) {
        Some(text) => text,
        None => faults.failure_reason.clone(),
    }
}

/// Archives a job whose end is durable, closes its starters, and releases its cores.
pub(crate) fn finish_job(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    status: u8,
    out: &mut Vec<ClusterAction>,
) {
    tables.update_job_deadline(id, |live| {
        live.orphan_deadline = None;
        live.block_check_deadline = None;
        live.time_limit_deadline = None;
    });
    tables.jobs.clear_pending(id);
    tables.jobs.mark_reconciled(id);
    let entry = &tables.jobs[id];
    let uuid = entry.uuid;
    let remove = !entry.keeps_files();
    let was_resumed = !entry.resource_request.resume_state.is_empty();
    let live = &mut tables.jobs[id].live;
    let past = live.job.as_ref().and_then(|job| ArchivedJobState::from_durable(job.durable()));
    let mut nodes = std::mem::take(&mut live.starter_nodes);
    if let Some(faults) = &mut live.faults {
        nodes.append(&mut faults.leftover_dir_nodes);
    }
    archive_job(tables, now, id, past);
    out.push(ClusterAction::Ended { job: id, status });
    if was_resumed && remove {
        nodes.extend(nodes_with_files(tables, id));
    }
    for node in nodes {
        if let Some(live_node) = tables.nodes.live_mut(node) {
            live_node.starter_jobs.remove(&id);
            live_node.idle_starter_jobs.remove(&id);
        }
        out.push(ClusterAction::CloseStarter { node, job: uuid, remove });
    }
    let live = &mut tables.jobs[id].live;
    for share in live.node_shares.take_all() {
        end::give_back_share(tables, id, share.node, &share.held_cores(), share.memory_bytes);
        tables.remove_job_from_node(id, share.node);
        tables.update_free_node(share.node);
    }
}

/// Archives a job that has ended: its short record and its final state are kept.
pub(crate) fn archive_job(tables: &mut Tables, now: Tick, id: JobId, past: Option<ArchivedJobState>) {
    let entry = &tables.jobs[id];
    let at = match &entry.end {
        Some(end) => end.at.min(now),
        None => now,
    };
    let uid = entry.uid;
    let worth = worth_of(entry, past.as_ref());
    let is_requeueable = entry.kind.is_batch() && tables.config.min_job_age_ns > 0;
    if !is_requeueable {
        shorten_job_record(tables, id, past.as_ref());
    }
    let live = &mut tables.jobs[id].live;
    live.set_ended(at, past);
    let bytes = archived_job_bytes(tables, id);
    tables.jobs.ended_mut().insert(id, EndedJob { uid, since: at, bytes, worth, is_requeueable });
}

fn worth_of(entry: &JobEntry, past: Option<&ArchivedJobState>) -> Worth {
    let has_kept_files = entry.resource_request.waits.awaits_resume;
    match past {
        Some(past) if past.status == exit::OK && has_kept_files => Worth::UnmergedResults,
        Some(past) if past.status == exit::OK => Worth::Success,
        Some(past) if has_kept_files || entry.is_resumable(past) => Worth::SavedWork,
        _ => Worth::Failure,
    }
}

/// Shortens an ended job's record by dropping the lists that were submitted with it, unless a resume needs them.
fn shorten_job_record(tables: &mut Tables, id: JobId, past: Option<&ArchivedJobState>) {
    let shortener = tables.jobs.record_shortener();
    let entry = &mut tables.jobs[id];
    if matches!(past, Some(past) if entry.is_resumable(past)) {
        return;
    }
    if let Some(shorten_record) = shortener
        && let Some(short) = shorten_record(&entry.record.bytes())
    {
        entry.record = StoredJobRecord::without_delta(short.into());
        tables.durable.record_bases.drop_unused_bases(entry.uid);
    }
}

/// Memory kept for a job that has ended, in bytes.
fn archived_job_bytes(tables: &Tables, id: JobId) -> u64 {
    let mut bytes = 0;
    let entry = &tables.jobs[id];
    bytes += entry.record.len_bytes() + entry.resource_request.inputs.len();
    let live = &tables.jobs[id].live;
    if let Some(past) = &live.archived {
        bytes += past.bytes().len();
    }
    bytes as u64 + JOB_OVERHEAD_BYTES
}

/// Shortens the record of an ended script, which then cannot be requeued.
fn shorten_script(tables: &mut Tables, id: JobId) {
    let past = tables.jobs[id].live.archived.clone();
    shorten_job_record(tables, id, past.as_ref());
    let bytes = archived_job_bytes(tables, id);
    tables.jobs.ended_mut().update(id, |job| *job = EndedJob { bytes, is_requeueable: false, ..*job });
}

/// Shortens and forgets the ended jobs that are too old, and then those for which their users have no room. This pauses
/// at a job that `is_awaited`. A job is kept while it has an allocation, which is never without its job.
pub(crate) fn expire_ended_jobs(
    tables: &mut Tables,
    now: Tick,
    is_awaited: impl Fn(JobId) -> bool,
    out: &mut Vec<ClusterAction>,
) {
    let now = tables.confirmed_time(now);
    while let Some((since, id)) = tables.jobs.ended().oldest_requeueable()
        && since.saturating_add(tables.config.min_job_age_ns) <= now
    {
        shorten_script(tables, id);
    }
    while let Some((since, id)) = tables.jobs.ended().oldest()
        && since.saturating_add(tables.config.ended_retention_ns) <= now
        && !is_awaited(id)
    {
        if tables.allocations.has_any(id) {
            // The time lies ahead, so that this loop ends even if ended jobs are not retained.
            tables.jobs.ended_mut().update(id, |job| job.since = now + SECOND_NS);
        } else if tables.config.ended_retention_ns > 0 && awaits_its_scripts_rerun(tables, id) {
            tables.jobs.ended_mut().update(id, |job| job.since = now);
        } else {
            forget_job_and_files(tables, id, out);
        }
    }
    let limit = Room { jobs: tables.config.ended_jobs_max as u64, bytes: tables.config.ended_bytes_max };
    while let Some(eviction) = tables.jobs.ended_mut().next_eviction(limit) {
        match eviction {
            Eviction::Shorten(id) => shorten_script(tables, id),
            Eviction::Forget(id) if is_awaited(id) || tables.allocations.has_any(id) => break,
            Eviction::Forget(id) => forget_job_and_files(tables, id, out),
        }
    }
}

fn forget_job_and_files(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    resume::remove_kept_files(tables, id, out);
    forget_job(tables, id, out);
}

fn forget_job(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    tables.jobs.ended_mut().remove(id);
    tables.commit_record(ClusterRecord::Forgotten { job: id }, out);
}

/// Forgets the previous run of a job that its user resubmits to resume it.
///
/// # Errors
/// The refusal, if the job with this UUID has not ended, is another user's, or still has an allocation.
pub(crate) fn forget_previous_run(
    tables: &mut Tables,
    uuid: JobUuid,
    uid: u32,
    out: &mut Vec<ClusterAction>,
) -> Result<(), String> {
    let Some(id) = tables.durable.job_by_uuid.get(&uuid).copied() else { return Ok(()) };
    if tables.jobs[id].uid != uid || tables.jobs.ended().get(id).is_none() {
        return Err(format!("the same job has not ended yet: dcrun --attach {id} follows it"));
    }
    if tables.allocations.has_any(id) {
        return Err(ended_requeue::still_stopping(id));
    }
    forget_job(tables, id, out);
    Ok(())
}

/// Notes how the command of an interactive job has failed. Its placeholder can only end with status 1.
pub(crate) fn on_command_failed(tables: &mut Tables, id: JobId, outcome: Outcome) {
    if tables.decoded_kind(id) == Some(JobKind::Interactive)
        && matches!(outcome, Outcome::Exited(1..) | Outcome::Signalled(1..=64))
    {
        tables.jobs[id].live.faults_mut().command_outcome = Some(outcome);
    }
}

impl Cluster {
    /// Why a job cannot be forgotten before its time, if it cannot.
    #[must_use]
    pub fn obstacle_to_forgetting(&self, id: JobId) -> Option<&'static str> {
        let outer = self.tables.job(id).and_then(|view| view.resource_request().allocation);
        if self.tables.jobs.ended().get(id).is_none() {
            Some("has not ended: cancel it first")
        } else if outer.is_some_and(|script| self.tables.is_unfinished(script)) {
            Some("is part of a job that has not ended")
        } else if self.tables.allocations.has_any(id) || self.dependencies.is_epilog_awaited(id) {
            Some("is still completing: try again later")
        } else {
            None
        }
    }

    /// Forgets an ended job and the jobs in it, and removes their files, even those of `--keep`.
    pub(crate) fn forget_early(&mut self, id: JobId, out: &mut Vec<ClusterAction>) {
        let all = self.tables.jobs.iter();
        let own = all.filter(|(other, entry)| *other == id || entry.resource_request.allocation == Some(id));
        for (id, uuid) in Vec::from_iter(own.map(|(id, entry)| (id, entry.uuid))) {
            if self.obstacle_to_forgetting(id).is_none() {
                let nodes = nodes_with_files(&self.tables, id).into_iter();
                out.extend(nodes.map(|node| ClusterAction::CloseStarter { node, job: uuid, remove: true }));
                forget_job(&mut self.tables, id, out);
            }
        }
    }

    /// Sets the function that strips the submitted lists from the records of ended jobs. Call before replay.
    #[must_use]
    pub fn with_record_shortener(mut self, shorten_record: ShortenRecordFn) -> Self {
        self.tables.jobs.set_record_shortener(shorten_record);
        self
    }

    /// Shrinks a replayed job that has ended to its archived form, so that a standby needs no more memory than its
    /// leader.
    pub fn shrink_replayed_job(&mut self, id: JobId) {
        let Some(entry) = self.tables.jobs.get_mut(id) else { return };
        let Some(ReplayedJobState::Unfinished(open)) = &entry.replayed else { return };
        let (_, state) = &**open;
        let Some(past) = ArchivedJobState::from_durable(state) else { return };
        entry.replayed = Some(ReplayedJobState::Archived(past.clone()));
        // The leader may still requeue a script.
        if !entry.kind.is_batch() {
            shorten_job_record(&mut self.tables, id, Some(&past));
        }
    }
}
