//! A job's deadlines: its time limit, the time by which a client must follow it, and its next look for overdue blocks.

use super::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::Cluster;
use crate::cluster::runs::downtime::outage::TIME_LIMIT_DEFERRAL_NS;
use dc_job::job::JobPhase;
use dc_model::cluster::{JobKind, Target};
use dc_model::{JobId, StopReason, Tick};
use dcsched_fit::SECOND_NS;
use dcsched_state::{ClusterAction, Tables};

const STOPPED_BY_SIGHUP: StopReason = StopReason::Signal(1);

/// Sets the deadline by which a client must subscribe to a job that is not detached.
pub(crate) fn set_orphan_deadline(tables: &mut Tables, now: Tick, id: JobId) {
    let entry = &tables.jobs[id];
    let is_detached = entry.resource_request.detached;
    let due = if is_detached { None } else { Some(now.saturating_add(tables.config.client_lost_ns)) };
    tables.update_job_deadline(id, |live| live.orphan_deadline = due);
}

/// Updates how many clients subscribe to a job. After the last one leaves, a job that is not detached waits for a
/// while before it is stopped.
pub(crate) fn on_subscriber_count(tables: &mut Tables, now: Tick, id: JobId, count: u32) {
    let entry = &tables.jobs[id];
    if !tables.is_unfinished(id) {
        return;
    }
    let is_detached = entry.resource_request.detached;
    let due = now.saturating_add(tables.config.client_lost_ns);
    if entry.kind == JobKind::Interactive {
        tables.pass.request_pass();
    }
    tables.update_job_deadline(id, |live| {
        let had_subscriber = live.subscriber_count > 0;
        live.subscriber_count = count;
        live.had_subscriber |= had_subscriber;
        if count > 0 || is_detached {
            live.orphan_deadline = None;
        } else if had_subscriber || live.orphan_deadline.is_none() {
            live.orphan_deadline = Some(due);
        }
    });
}

/// Keeps the jobs whose clients may have been stopped with this job or task, if this scheduler has never seen those
/// clients. They connect only when they are continued.
pub(crate) fn wait_for_stopped_clients(tables: &mut Tables, stopped: Target) {
    // The clients of a script's steps are processes of the script.
    let mut jobs = tables.jobs_inside(stopped);
    if stopped.subtask.is_none() {
        // Ctrl-Z stops a job and its client. An srun with an allocation of its own is also the client of that.
        jobs.push(stopped.job);
        let allocation = tables.allocation_of(stopped.job);
        jobs.extend(allocation.filter(|outer| tables.is_client_absent(*outer)));
    }
    for job in jobs {
        tables.update_job_deadline(job, |live| {
            if !live.had_subscriber {
                live.orphan_deadline = None;
            }
        });
    }
}

/// Clears the deadline of a job's look for overdue blocks if that has come, and returns whether it has.
pub(crate) fn take_due_block_check(tables: &mut Tables, now: Tick, id: JobId) -> bool {
    let Some(live) = tables.jobs.live(id) else { return false };
    let is_due = matches!(live.block_check_deadline, Some(due) if due <= now);
    if is_due {
        tables.update_job_deadline(id, |live| live.block_check_deadline = None);
    }
    is_due
}

fn may_client_be_cut_off(tables: &Tables, now: Tick, id: JobId) -> bool {
    if tables.is_scheduler_isolated(now) {
        return true;
    }
    // A step's dcrun is paused with its script.
    let Some(script) = tables.allocation_of(id) else { return false };
    script != id && (tables.may_be_paused(now, script) || tables.is_suspended(id))
}

impl Cluster {
    /// Stops a job at its time limit. While its run time is uncertain, the limit is checked again later.
    pub(crate) fn on_time_limit_deadline(
        &mut self,
        now: Tick,
        id: JobId,
        is_uncertain: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.tables.jobs.live(id).and_then(|live| live.time_limit_deadline).is_none_or(|due| due > now) {
            return;
        }
        if is_uncertain {
            self.tables.update_job_deadline(id, |live| {
                live.time_limit_deadline = Some(now + TIME_LIMIT_DEFERRAL_NS)
            });
            return;
        }
        self.tables.update_job_deadline(id, |live| live.time_limit_deadline = None);
        let view = self.tables.view_of(id);
        // A job that only waits for its user to come and merge holds no cores.
        let awaits_merge = view.subscriber_count() == 0 && view.phase() == JobPhase::Merging;
        // The job that merges on a node has a time limit of its own.
        let merges_on_node = view.waits_for_merge()
            && matches!(view.job(), Some(job) if !job.spec().options.merge_command.is_empty());
        if awaits_merge || merges_on_node || self.tables.continues_after_gap(Target::whole(id)) {
            return;
        }
        self.stop_job(now, id, StopReason::TimeLimit, String::new(), out);
    }

    /// Stops a job whose client has been gone for too long.
    pub(crate) fn on_orphan_deadline(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.tables.jobs.live(id).and_then(|live| live.orphan_deadline).is_none_or(|due| due > now) {
            return;
        }
        let lost_ns = self.tables.config.client_lost_ns;
        if may_client_be_cut_off(&self.tables, now, id) {
            let later = now + lost_ns.max(TIME_LIMIT_DEFERRAL_NS);
            self.tables.update_job_deadline(id, |live| live.orphan_deadline = Some(later));
            return;
        }
        self.tables.update_job_deadline(id, |live| live.orphan_deadline = None);
        // The placeholder of an interactive job ignores SIGHUP.
        let is_interactive = self.tables.is_client_absent(id);
        let reason = if is_interactive { STOPPED_BY_SIGTERM } else { STOPPED_BY_SIGHUP };
        let command = if is_interactive { "srun or salloc" } else { "dcrun" };
        let lost_s = lost_ns / SECOND_NS;
        let why = format!("no {command} has followed it for {lost_s} s (client_lost in dc.toml)");
        self.stop_job(now, id, reason, why, out);
    }
}
