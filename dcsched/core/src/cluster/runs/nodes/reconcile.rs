//! Reconciliation when a node registers: attempts known to both sides continue; those the node does not know are
//! abandoned and run again; those the scheduler does not want there are killed.

use super::start_failure::{UNSTARTED_OUTCOME, abandoned_end_event};
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::placement::gang;
use crate::cluster::runs::jobs::{step, suspend};
use dc_job::job::JobEvent;
use dc_model::cluster::Hold;
use dc_model::cluster::node::HeldAttempt;
use dc_model::{Attempt, CpuBind, CpuSet, GiveUp, JobId, JobUuid, NodeId, Outcome, SubtaskId, Tick};
use dcsched_state::{ClusterAction, Tables};
use std::collections::BTreeSet;

pub(crate) const SIGKILL: u8 = 9;

/// The events that repeat the launch of a gang's ranks on a node that it never reached. If the gang is being stopped
/// or is held, these ranks end unstarted instead. Returns `None` unless the launch was lost in this way.
fn repeat_lost_gang_launch(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    booted: Tick,
    last_contact: Tick,
) -> Option<Vec<JobEvent>> {
    let job = tables.decoded_job(id)?;
    if !job.spec().is_gang() {
        return None;
    }
    let mut lost = tables.expected_attempts_on(id, node);
    let needs_cores = lost.is_empty();
    lost.extend(job.unreported_attempts_on(node.0));
    let is_unsent = |&(subtask, attempt): &(SubtaskId, Attempt)| {
        // Of its own launches this scheduler knows whether they have arrived, however old they are.
        let may_have_arrived =
            job.is_unreported(subtask, attempt) && is_launch_old(tables, id, attempt, last_contact);
        job.accepts_reports_of(subtask, attempt)
            && was_lost_in_transit(tables, id, (subtask, attempt), booted)
            && !may_have_arrived
    };
    if lost.is_empty() || !lost.iter().all(is_unsent) {
        return None;
    }
    // A crash can lose the record of the job's start, and its user may then hold it as a job that waits.
    let entry = &tables.jobs[id];
    let is_held = entry.started_at.is_none() && entry.resource_request.waits.held != Hold::No;
    let nodes = match job.nodes_of_ranks() {
        Some(nodes) if !is_held => nodes,
        _ => {
            let ends = lost.into_iter().map(|attempt| abandoned_end_event(attempt, UNSTARTED_OUTCOME));
            return Some(ends.collect());
        }
    };
    let mut events = Vec::new();
    if needs_cores && job.spec().options.is_step {
        events = step::recover_step_cores(tables, now, id, node, &nodes);
    } else if needs_cores && !nodes.iter().any(|node| tables.occupancies.has_hooks(NodeId(*node))) {
        // With hooks the launch may have waited for any node's prolog, so such a gang starts anew instead.
        events = gang::recover_gang_cores(tables, now, id, node, &nodes);
    }
    events.push(JobEvent::Relaunch { node: node.0 });
    Some(events)
}

/// Records that a launch reached its node. Should the node later not know the attempt, it has lost its files and
/// not just the launch.
pub(crate) fn record_launch_arrived(tables: &mut Tables, id: JobId, subtask: SubtaskId, attempt: Attempt) {
    let Some(view) = tables.job(id) else { return };
    let Some(job) = view.job() else { return };
    if (view.kind().runs_script() || job.spec().is_gang()) && job.accepts_reports_of(subtask, attempt) {
        tables.jobs[id].live.started_attempts.insert(subtask, attempt);
    }
}

/// Whether a gang was launched so long before a node was last heard that the launch had time to reach that node.
fn is_launch_old(tables: &Tables, id: JobId, attempt: Attempt, last_contact: Tick) -> bool {
    let entry = &tables.jobs[id];
    let Some(started_at) = entry.started_at else { return false };
    attempt == Attempt(1) && last_contact.saturating_sub(started_at) > 2 * tables.config.lease_ns
}

/// Whether the launch of an attempt never reached its node, given that the node does not know the attempt. Had it
/// arrived, the node would have kept the job's directory, unless a reboot has emptied its file system, or the job
/// has ended in a history that a restore has lost.
fn was_lost_in_transit(
    tables: &Tables,
    id: JobId,
    (subtask, attempt): (SubtaskId, Attempt),
    booted: Tick,
) -> bool {
    let entry = &tables.jobs[id];
    let live = &tables.jobs[id].live;
    // Such a launch waits for the disk, and so for the record of the job's start.
    let is_unsent = entry.resource_request.no_requeue && entry.started_at.is_none();
    // Pauses shift the start time, so then only the submission is known to precede every launch.
    let earliest_launch = match entry.started_at {
        Some(started_at) if entry.incidents().paused_until == 0 => started_at,
        _ => entry.resource_request.scheduling.submitted,
    };
    (is_unsent || booted <= earliest_launch)
        && attempt >= Attempt(entry.incidents().attempt_min)
        && live.started_attempts.get(&subtask) != Some(&attempt)
}

/// The attempts of one job that a node has listed, by what follows for them.
#[derive(Default)]
struct ListedAttempts {
    /// The subtasks of all attempts that the scheduler knows.
    known: BTreeSet<SubtaskId>,
    /// Attempts that have ended, and whose ends the node is yet to report.
    outstanding: BTreeSet<(SubtaskId, Attempt)>,
    /// Tells the job where those have run.
    ran: Vec<JobEvent>,
    /// Attempts from before the scheduler's restart that still run.
    adoptable: Vec<HeldAttempt>,
    has_survivor: bool,
}

/// Sorts the attempts that a node has listed, and stops those that are not to run there. Returns `None` if there are
/// attempts and their job has ended meanwhile.
fn sort_listed_attempts(
    tables: &Tables,
    node: NodeId,
    id: JobId,
    uuid: JobUuid,
    all: Vec<HeldAttempt>,
    out: &mut Vec<ClusterAction>,
) -> Option<ListedAttempts> {
    let mut listed = ListedAttempts::default();
    let stop_signals = tables.nodes.live(node).and_then(|live| live.stop_signals.get(&id));
    for held in all {
        let live = tables.jobs.live(id)?;
        let job = live.job.as_ref()?;
        let HeldAttempt { subtask, attempt, rank, .. } = held;
        let running = job.running(subtask).filter(|running| running.attempt == attempt);
        let is_unreported = job.is_unreported(subtask, attempt);
        if !held.ended && (running.is_some() || is_unreported) {
            listed.has_survivor = true;
        }
        let is_here = match running {
            Some(running) => live.node_shares.node_of(running.placement.node_share) == Some(node),
            None => false,
        };
        if !is_here && !is_unreported {
            if !held.ended {
                out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
            }
            continue;
        }
        listed.known.insert(subtask);
        if held.ended {
            listed.outstanding.insert((subtask, attempt));
            let cpus = if *job.spec().bind() == CpuBind::None { CpuSet::new() } else { held.cpus };
            listed.ran.push(JobEvent::RanWhileDown { subtask, attempt, rank, cpus, node: node.0 });
        } else if !is_here {
            listed.adoptable.push(held);
        } else if let Some(signals) = stop_signals
            && let Some(&signal) = signals.get(&(subtask, attempt))
        {
            out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal });
        }
    }
    Some(listed)
}

impl Cluster {
    /// Removes an attempt whose end has now been reported from the ends that a node announced when it registered.
    pub(crate) fn on_end_reported(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        attempt: (SubtaskId, Attempt),
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(live) = self.tables.nodes.live_mut(node) else { return };
        let Some(outstanding) = live.outstanding_ends.get_mut(&id) else { return };
        outstanding.remove(&attempt);
        if !outstanding.is_empty() {
            return;
        }
        live.outstanding_ends.remove(&id);
        // Until then, `on_listing_complete` has yet to tell lost launches from lost runs.
        let settled = if live.has_listed_attempts() { Some(node) } else { None };
        self.abandon_unreported_attempts(now, id, settled, out);
    }

    /// Reconciles the attempts of one job that a registering node lists.
    pub(crate) fn on_attempts_listed(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: JobUuid,
        _starter: u64,
        held: Vec<HeldAttempt>,
        out: &mut Vec<ClusterAction>,
    ) {
        let running = held.iter().filter(|held| !held.ended);
        let id = match self.tables.unfinished_job_by_uuid(uuid) {
            Ok(id) => id,
            Err(remove) => {
                for &HeldAttempt { subtask, attempt, .. } in running {
                    out.push(ClusterAction::Stop { node, job: uuid, subtask, attempt, signal: SIGKILL });
                }
                out.push(ClusterAction::CloseStarter { node, job: uuid, remove });
                return;
            }
        };
        self.ensure_job_decoded(now, id, out);
        step::create_step_pools(&mut self.tables, id);
        self.tables.set_has_starter(id, node, true);
        suspend::repeat_suspension(&self.tables, node, id, out);
        self.reinstate_attempts(now, node, id, &held, out);
        for held in running {
            record_launch_arrived(&mut self.tables, id, held.subtask, held.attempt);
        }
        let Some(listed) = sort_listed_attempts(&self.tables, node, id, uuid, held, out) else { return };
        let ListedAttempts { known, outstanding, ran, mut adoptable, has_survivor } = listed;
        if has_survivor {
            self.downtime.on_attempt_survived(id);
        }
        if !ran.is_empty() {
            self.record_job_start(now, id, out);
            self.step_job_with_events(now, id, ran, out);
        }
        if self.tables.has_task_allocations(id) {
            for held in &adoptable {
                self.adopt_task(now, id, (node, uuid), held, out);
            }
        } else if let Some(job) = self.tables.job_with_gres(id)
            && !job.spec().is_gang()
        {
            // Each rank gets a node share of its own, which then has exactly the devices that the rank uses.
            adoptable.sort_by(|a, b| a.devices.cmp(&b.devices));
            for rank in adoptable.chunk_by(|a, b| a.devices == b.devices) {
                self.adopt_attempts(now, id, node, uuid, rank.to_vec(), out);
            }
        } else {
            self.adopt_attempts(now, id, node, uuid, adoptable, out);
        }
        let Some(live) = self.tables.nodes.live_mut(node) else { return };
        if outstanding.is_empty() {
            live.outstanding_ends.remove(&id);
        } else {
            live.outstanding_ends.insert(id, outstanding);
        }
        if let Some(link) = &mut live.connection {
            link.listed_subtasks.insert(id, known);
        }
    }

    /// Handles the end of a node's listing: attempts that it did not list do not run there.
    pub(crate) fn on_listing_complete(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        let Some(live) = self.tables.nodes.live_mut(node) else { return };
        let Some(link) = &mut live.connection else { return };
        if link.is_listing_complete {
            return;
        }
        link.is_listing_complete = true;
        let booted = link.booted_at;
        let mut held = std::mem::take(&mut link.listed_subtasks);
        live.outstanding_ends.retain(|id, _| held.contains_key(id));
        let away_since = live.away_since.take().unwrap_or(now);
        let jobs: Vec<_> = live.jobs.union(self.tables.jobs.unreconciled()).copied().collect();
        for id in live.starter_jobs.clone() {
            if !held.contains_key(&id) {
                self.tables.set_has_starter(id, node, false);
            }
        }
        let unsent = self.held_launches.waiting_on(node);
        for id in jobs {
            let listed = held.remove(&id).unwrap_or_default();
            if listed.is_empty() {
                self.downtime.credit_lost_attempts(
                    &mut Effects::new(&mut self.tables, out),
                    now,
                    id,
                    node,
                    away_since,
                );
                if let Some(relaunch) =
                    repeat_lost_gang_launch(&mut self.tables, now, id, node, booted, away_since)
                {
                    self.step_job_with_events(now, id, relaunch, out);
                    continue;
                }
                let is_gang = self.tables.is_decoded_gang(id);
                if is_gang && !self.tables.expected_attempts_on(id, node).is_empty() {
                    self.lose_node_shares(now, id, node, GiveUp::NodeLost, out);
                }
            }
            let mut missing = self.tables.expected_attempts_on(id, node);
            missing.retain(|(subtask, _)| !listed.contains(subtask));
            for attempt in missing {
                if unsent.iter().any(|(task, waiting)| task.job == id && *waiting == attempt) {
                    continue;
                }
                let outcome =
                    if self.tables.is_script(id) && was_lost_in_transit(&self.tables, id, attempt, booted) {
                        UNSTARTED_OUTCOME
                    } else {
                        Outcome::Signalled(SIGKILL)
                    };
                let (subtask, _) = attempt;
                let was_suspended = self.tables.task_suspended_since(id, subtask).is_some();
                self.step_job(now, id, abandoned_end_event(attempt, outcome), out);
                if was_suspended && outcome == UNSTARTED_OUTCOME && self.tables.is_unfinished(id) {
                    // The task was suspended in its prolog, and its next launch has to wait too.
                    self.suspend_tasks(now, id, vec![subtask], out);
                }
            }
        }
        self.match_occupancies(now, node, out);
        for (task, _) in unsent {
            self.held_launches.release_launches(&mut Effects::new(&mut self.tables, out), task);
        }
        self.notify_node_usability(now, node, out);
        self.mark_node_reported(now, node, out);
        self.reboot_timers.repeat_reboot_order(&self.tables, node);
        self.tables.pass.request_pass();
    }

    /// Stops waiting for a node after a restart: it has listed what it runs, or is lost.
    pub(crate) fn mark_node_reported(&mut self, now: Tick, node: NodeId, out: &mut Vec<ClusterAction>) {
        if self.tables.nodes.mark_reported(node) && self.tables.nodes.have_all_reported() {
            // Their cores on nodes that are lost have counted against limits.
            for &id in self.tables.queue_index.jobs_with_cores() {
                self.tables.jobs.mark_changed(id);
            }
            self.dependencies.on_all_nodes_reported(&self.tables);
        }
        for id in self.tables.jobs.unreconciled().clone() {
            self.abandon_unreported_attempts(now, id, Some(node), out);
        }
    }
}
