//! Time that a job has lost to a fault: its node was down, or none of its attempts ran afterwards. That time counts
//! neither against the time limit nor as usage. docs/design/time-states.md has the tables.

use super::outage::TIME_LIMIT_DEFERRAL_NS;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::priority::fair_share::{ChargedLoad, charged_load};
use dc_job::job::{Job, JobPhase};
use dc_model::cluster::ClusterRecord;
use dc_model::{JobId, NodeId, SubtaskId, Tick};
use dcsched_state::{LiveJob, Tables};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The shortest stall of a job that is credited, in ns. A shorter one is just the usual time between two attempts.
const STALL_NS_MIN: u64 = 1_000_000_000;
/// How many time credits, the periods taken off its run time, are remembered for a job. Each is at most one outage of a
/// node.
const TIME_CREDITS_MAX: usize = 8;

/// A period in which no attempt of a job is known to have run.
#[derive(Clone, Copy, Debug)]
struct JobStall {
    since: Tick,
    /// Time of the first launch after the stall.
    until: Option<Tick>,
    /// Sequence number of the job's last decision before the stall.
    seq: u64,
    /// The load that the job was charged for during the stall.
    load: ChargedLoad,
}

/// Stall and time credits of a job that has lost a node or its scheduler.
#[derive(Default, Debug)]
struct FaultedJob {
    stall: Option<JobStall>,
    /// The latest periods that were taken off the job's run time.
    credits: Vec<Range<Tick>>,
}

#[derive(Default, Debug)]
pub(crate) struct JobDowntimes {
    /// The last time at which the previous scheduler is known to have run.
    previous_scheduler_seen: Option<Tick>,
    /// Pauses that nodes reported while the outage's length was still an estimate.
    pub(crate) deferred_pauses: Vec<(JobId, Range<Tick>)>,
    jobs: BTreeMap<JobId, FaultedJob>,
    /// Jobs hit by a fault whose state has changed during the current event.
    changed: BTreeSet<JobId>,
    /// When stalls are next checked.
    next_check: Option<Tick>,
}

impl JobDowntimes {
    pub fn next_deadline(&self) -> Option<Tick> {
        self.next_check
    }

    /// Notes until when the previous scheduler is known to have run.
    pub fn on_resumed(&mut self, last: Tick) {
        self.previous_scheduler_seen = Some(last);
    }

    pub fn on_start(&mut self, now: Tick) {
        self.previous_scheduler_seen.get_or_insert(now);
    }

    pub fn previous_scheduler_seen(&self, now: Tick) -> Tick {
        self.previous_scheduler_seen.unwrap_or(now)
    }

    pub fn mark_changed(&mut self, id: JobId) {
        if self.jobs.contains_key(&id) {
            self.changed.insert(id);
        }
    }

    /// Whether a job has a stall, a period without a running attempt, that may still be taken off its run time.
    pub(crate) fn has_stall(&self, id: JobId) -> bool {
        let Some(faulted) = self.jobs.get(&id) else { return false };
        faulted.stall.is_some()
    }

    fn stall_mut(&mut self, id: JobId) -> Option<&mut JobStall> {
        self.jobs.get_mut(&id)?.stall.as_mut()
    }

    pub fn on_launch(&mut self, now: Tick, id: JobId) {
        if let Some(stall) = self.stall_mut(id) {
            stall.until.get_or_insert(now);
        }
    }

    /// Ends a job's stall without credit: a node reported an attempt that survived its absence. A starter reports
    /// pauses itself.
    pub(crate) fn on_attempt_survived(&mut self, id: JobId) {
        if let Some(faulted) = self.jobs.get_mut(&id) {
            faulted.stall = None;
        }
    }

    pub(crate) fn on_credit(&mut self, id: JobId, time: Range<Tick>) {
        let credits = &mut self.jobs.entry(id).or_default().credits;
        match credits.last_mut() {
            Some(last) if last.end == time.start => last.end = time.end,
            _ => credits.push(time),
        }
        credits.drain(..credits.len().saturating_sub(TIME_CREDITS_MAX));
        self.changed.insert(id);
    }

    fn is_credited_until(&self, id: JobId, until: Tick) -> bool {
        let Some(faulted) = self.jobs.get(&id) else { return false };
        let Some(last) = faulted.credits.last() else { return false };
        last.end == until
    }

    fn credited_ns(&self, id: JobId, since: Tick) -> u64 {
        let Some(faulted) = self.jobs.get(&id) else { return 0 };
        faulted.credits.iter().map(|time| time.end.saturating_sub(time.start.max(since))).sum()
    }

    /// Shifts the stored times after a correction of the time axis.
    pub fn correct_times(&mut self, correct: impl Fn(Tick) -> Tick) {
        self.previous_scheduler_seen = self.previous_scheduler_seen.map(&correct);
        for stall in self.jobs.values_mut().filter_map(|faulted| faulted.stall.as_mut()) {
            stall.since = correct(stall.since);
        }
    }

    /// When a node was last known to work. After a scheduler restart, until the node is heard, that is when the
    /// previous scheduler last ran.
    pub(crate) fn last_node_contact(&self, tables: &Tables, now: Tick, node: NodeId) -> Tick {
        match tables.nodes.live(node) {
            Some(live) if live.last_heard > 0 => live.last_heard,
            _ => self.previous_scheduler_seen(now),
        }
    }

    /// Whether a job may be stalled by a fault, so that its run time does not advance. No time limit warning is sent
    /// then.
    #[must_use]
    pub(crate) fn may_be_stalled(&self, tables: &Tables, now: Tick, id: JobId) -> bool {
        if self.has_stall(id) || tables.is_suspended(id) {
            return true;
        }
        let Some(live) = tables.jobs.live(id) else { return false };
        !live.starter_nodes.is_empty()
            && live.starter_nodes.iter().all(|node| tables.is_node_silent(now, *node))
    }

    /// Assumes that nothing of a job has run since this time, until its nodes report otherwise.
    pub(crate) fn suspect_stall(&mut self, tables: &Tables, id: JobId, since: Tick, load: ChargedLoad) {
        let Some(view) = tables.job(id) else { return };
        if view.first_launch().is_none() {
            return;
        }
        let seq = view.seq();
        let faulted = self.jobs.entry(id).or_default();
        let stall = faulted.stall.get_or_insert(JobStall { since, until: None, seq, load });
        stall.since = stall.since.max(since);
        self.changed.insert(id);
    }

    /// Handles a node that registers again. Jobs that had only silent nodes may have run out of work meanwhile.
    pub(crate) fn on_node_reconnected(&mut self, tables: &Tables, now: Tick, node: NodeId, since: Tick) {
        let Some(live_node) = tables.nodes.live(node) else { return };
        let is_away = |other: NodeId| other == node || tables.is_node_silent(now, other);
        for &id in &live_node.jobs {
            let live = &tables.jobs[id].live;
            if live.node_shares.iter().all(|(_, node_share)| is_away(node_share.node)) {
                self.suspect_stall(tables, id, since, charged_load(tables, id));
            }
        }
    }

    /// Returns when an attempt whose end is reported last ran, and moves the start of the job's stall up to then.
    /// `age_ns`, the time since the end, is known only for an end that dc did not cause.
    pub(crate) fn record_last_run(
        &mut self,
        tables: &Tables,
        now: Tick,
        id: JobId,
        ran_ns: u64,
        age_ns: Option<u64>,
    ) -> Tick {
        let Some(entry) = tables.jobs.get(id) else { return now };
        let started_at = entry.started_at.unwrap_or(now);
        // The age of an end that a node has saved depends on its time of day, which may have been changed.
        let earliest = entry.resource_request.scheduling.submitted.saturating_add(ran_ns).min(now);
        let reported = now.saturating_sub(age_ns.unwrap_or(0)).max(earliest);
        let Some(stall) = self.stall_mut(id) else { return reported };
        let end = if age_ns.is_some() { reported } else { started_at.saturating_add(ran_ns) };
        let end = end.max(stall.since).min(now);
        let began_before_next_launch = match stall.until {
            Some(until) => end.saturating_sub(ran_ns) < until,
            None => true,
        };
        if began_before_next_launch {
            stall.since = stall.since.max(end);
        }
        end
    }

    /// Credits a job for the time since `since` in which a failed node ran nothing of it. Call before the job's
    /// attempts there are abandoned.
    pub(crate) fn credit_downtime(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        id: JobId,
        node: NodeId,
        since: Tick,
    ) {
        let entry = &effects.jobs[id];
        let live = &effects.jobs[id].live;
        let Some(job) = &live.job else { return };
        let Some(started_at) = entry.started_at else { return };
        if entry.end.is_some() {
            return;
        }
        let mut subtasks = subtasks_on_node(live, job, node);
        // The steps of an interactive job run on without its placeholder.
        if !subtasks.is_empty() && effects.can_move_placeholder(id) {
            subtasks.clear();
        }
        let node_count = match effects.allocation_cpus(id) {
            Some(holds) if holds.contains_key(&node) => holds.len() as u32,
            _ if subtasks.is_empty() => return,
            _ => live.node_shares.node_count(),
        };
        let held = effects.allocation_cores(id).find(|(of, _)| *of == node).map(|(_, cores)| cores);
        let cores = u64::from(held.unwrap_or(live.node_shares.cores_on(node)));
        let load = charged_load(effects, id);
        let share = ChargedLoad { cores: cores.min(load.cores), rates: load.rates.part(cores, load.cores) };
        let stalled_from =
            stalled_since(effects, id, node, since).or_else(|| steps_stalled_since(effects, id, node, since));
        // Pauses have shifted the job's start time, and are subtracted below.
        let since = if entry.incidents().paused_until == 0 { since.max(started_at) } else { since };
        if let Some(stall) = self.stall_mut(id) {
            stall.since = stall.since.max(since);
        }
        if let Some(stalled_from) = stalled_from {
            if let Some(stall) = self.stall_mut(id)
                && stall.until.is_some()
            {
                self.end_stall(effects, now, id);
            }
            self.credit_time(effects, now, id, stalled_from..now, load);
        }
        self.jobs.entry(id).or_default();
        let ns = now.saturating_sub(since).saturating_sub(self.credited_ns(id, since));
        if ns > 0 {
            let nodes = node_count.max(1);
            let cores = held.unwrap_or(0);
            effects.commit(ClusterRecord::NodeDown { job: id, ns, nodes, subtasks, cores });
            effects.refund_usage(id, share, now.saturating_sub(ns)..now);
        }
    }

    /// Credits a job for a node's downtime when the node returns and reports no attempt of it. The node may only have
    /// held idle cores for the job.
    pub(crate) fn credit_lost_attempts(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        id: JobId,
        node: NodeId,
        since: Tick,
    ) {
        let has_unknown = match effects.decoded_job(id) {
            Some(job) => !job.unreported_attempts_on(node.0).is_empty(),
            None => false,
        };
        if has_unknown || effects.cores_on(id, node) > 0 {
            self.credit_downtime(effects, now, id, node, since);
        }
    }

    /// Ends a job's stall and takes it off the job's run time. The stall lasts until `end`, unless a launch has ended
    /// it earlier.
    pub(crate) fn end_stall(&mut self, effects: &mut Effects<'_>, end: Tick, id: JobId) {
        let Some(faulted) = self.jobs.get_mut(&id) else { return };
        let Some(stall) = faulted.stall.take() else { return };
        let time = stall.since..stall.until.unwrap_or(end);
        // The last piece of a long wait may be short.
        let is_long =
            time.end.saturating_sub(time.start) >= STALL_NS_MIN || self.is_credited_until(id, time.start);
        // Only a gather's time limit ends its wait for a lost node.
        if !is_long || effects.is_gather(id) {
            return;
        }
        let Some(view) = effects.job(id) else { return };
        let has_survivor = match view.job() {
            Some(job) => job.all_running().iter().any(|running| running.launch_seq <= stall.seq),
            None => false,
        };
        if !has_survivor {
            self.credit_time(effects, effects.queue_index.now(), id, time, stall.load);
        }
    }

    /// Starts and ends the stalls of jobs that were hit by faults.
    pub(crate) fn update_stalls(&mut self, effects: &mut Effects<'_>, now: Tick) {
        if let Some(due) = self.next_check
            && due <= now
        {
            self.next_check = None;
            for (&id, faulted) in &self.jobs {
                if faulted.stall.is_some() {
                    self.changed.insert(id);
                }
            }
        }
        if self.changed.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.changed) {
            self.update_stall(effects, now, id);
            if self.has_stall(id) {
                let interval_ns = TIME_LIMIT_DEFERRAL_NS.max(effects.config.lease_ns / 12);
                self.next_check.get_or_insert(now.saturating_add(interval_ns));
            }
        }
        self.changed.clear();
    }

    fn update_stall(&mut self, effects: &mut Effects<'_>, now: Tick, id: JobId) {
        let (view, job) = if let Some(view) = effects.job(id)
            && let Some(job) = view.job()
            && view.first_launch().is_some()
            && view.ended_at().is_none()
        {
            (view, job)
        } else {
            self.jobs.remove(&id);
            return;
        };
        let is_idle = job.is_idle();
        // An idle script is about to be requeued, and a merge is not a stall.
        let waits = is_idle
            && view.phase() == JobPhase::Running
            && view.resource_request().own_allocation.is_none()
            && !job.is_paused();
        match self.stall_mut(id).copied() {
            None => {}
            // A long wait is credited in pieces, so that lists show the right time and a restart loses little.
            Some(JobStall { until: None, since, load, .. })
                if waits
                    && load.cores == 0
                    && (now.saturating_sub(since) < effects.config.lease_ns
                        || !effects.journal.has_disk_space()) => {}
            Some(_) if is_idle => self.end_stall(effects, now, id),
            Some(_) if effects.is_awaiting_node_reports(now, id) => {}
            Some(JobStall { until: None, .. }) => self.on_attempt_survived(id),
            Some(_) => self.end_stall(effects, now, id),
        }
        if waits && !self.has_stall(id) {
            self.suspect_stall(effects, id, now, ChargedLoad::default());
        }
    }
}

/// Returns since when a job has only waited for `node`, which went down at `since`; `None` if the job continued
/// without that node.
fn stalled_since(tables: &Tables, id: JobId, node: NodeId, since: Tick) -> Option<Tick> {
    let live = tables.jobs.live(id)?;
    if tables.can_move_placeholder(id) {
        return None;
    }
    let job = live.job.as_ref()?;
    let launched = job.attempts_launched_in(|node_share| live.node_shares.node_of(node_share) == Some(node));
    let there = launched.len() + job.unreported_attempts_on(node.0).len();
    if there == 0 {
        return None;
    }
    // The other ranks of an MPI job only wait for the lost ones; those of a step with --no-kill run on.
    if job.spec().is_gang() && !tables.jobs[id].resource_request.no_kill {
        return Some(since);
    }
    if job.launched_count() == there { Some(since.max(live.last_end)) } else { None }
}

/// Since when all steps of a script have been stalled; `None` if it has no steps or one of them continued.
fn steps_stalled_since(tables: &Tables, id: JobId, node: NodeId, since: Tick) -> Option<Tick> {
    let mut latest = None;
    for step in tables.inner_jobs(id) {
        let of_step = stalled_since(tables, step, node, since)?;
        latest = Some(of_step.max(latest.unwrap_or(since)));
    }
    latest
}

/// The subtasks of a job that run on a node, or may have run there since before the scheduler's restart.
fn subtasks_on_node(live: &LiveJob, job: &Job, node: NodeId) -> Vec<SubtaskId> {
    let mut subtasks = Vec::new();
    if live.node_shares.cores_on(node) > 0 {
        for running in
            job.attempts_launched_in(|node_share| live.node_shares.node_of(node_share) == Some(node))
        {
            subtasks.push(running.subtask);
        }
    }
    for (subtask, _) in job.unreported_attempts_on(node.0) {
        subtasks.push(subtask);
    }
    subtasks
}
