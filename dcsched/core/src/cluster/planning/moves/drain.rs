//! `dcctl drain --move`: which work leaves a drained node, and why the rest stays. The order holds until the node is
//! resumed, so work that stays moves later if its reason goes away.

use super::saving::{self, SaveEvidence};
use crate::cluster::planning::demand::shape::fits_on_idle;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::placement::gang::check_gang_layout;
use crate::cluster::planning::preemption::claims::{
    NewVictim, PreemptionVictim, VictimCause, Victims, move_grace_ns,
};
use crate::cluster::planning::preemption::victims;
use crate::cluster::planning::rules::site_rules::is_forbidden_by_policy;
use dc_job::job::Job;
use dc_model::cluster::{ClusterRecord, JobKind, MoveCause, NodeRequest, Target};
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{GangLayout, RankMemory, RankRoom, SECOND_NS, ShapeDemand};
use dcsched_state::{JobView, Tables};
use std::collections::{BTreeMap, BTreeSet};

/// The work on drained nodes is examined at most once in this many ns, since that asks of each job where it would fit.
const CHECK_INTERVAL_NS: u64 = SECOND_NS;

/// The nodes that jobs are to leave. A restarted scheduler finds them again in the journal.
#[derive(Default, Debug)]
pub(crate) struct MovingDrains {
    nodes: BTreeSet<NodeId>,
    /// Work that was asked to save and has no checkpoint. It is not asked again before it has written one.
    unsaved: BTreeSet<Target>,
    next_check: Tick,
}

impl MovingDrains {
    pub fn add(&mut self, node: NodeId) {
        self.nodes.insert(node);
        self.unsaved.clear();
        self.next_check = 0;
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum StayReason {
    Interactive,
    NoRequeue,
    Held,
    Suspended,
    CannotSave,
    StepsBeginAnew,
    RerunNotAllowed,
    HasNotSaved,
    FitsNowhere,
}

impl StayReason {
    fn text(self) -> &'static str {
        match self {
            Self::Interactive => "it belongs to an srun or salloc",
            Self::NoRequeue => "it would not run again (--no-requeue)",
            Self::Held => "it is held",
            Self::Suspended => "it is suspended",
            Self::CannotSave => "it is not known to save",
            Self::StepsBeginAnew => "its steps would begin anew",
            Self::RerunNotAllowed => {
                "its script would run again from the first line, and its owner has not asked for that (--requeue)"
            }
            Self::HasNotSaved => "it was asked to save, and has written no checkpoint yet",
            Self::FitsNowhere => "it could start on no other nodes",
        }
    }
}

/// A job or subtask with cores on a node that jobs are to leave.
struct DrainedWork {
    key: Target,
    nodes: BTreeSet<NodeId>,
    stays: Option<StayReason>,
}

/// Whether a job is a script whose owner has typed none of `--requeue`, `--time-min` and `--checkpoint-files`. The
/// last two also show in the request of a client that is too old to say so.
fn would_rerun_unasked(view: &JobView<'_>) -> bool {
    let request = view.resource_request();
    let has_restart_files = match view.job() {
        Some(job) => job.spec().options.failure.has_restart_files,
        None => false,
    };
    view.is_script() && !request.allows_moves && request.time_min_ns.is_none() && !has_restart_files
}

impl MovingDrains {
    /// Orders jobs off those of the nodes that are drained.
    pub(crate) fn on_move_jobs(&mut self, effects: &mut Effects<'_>, nodes: &[NodeId]) {
        for &node in nodes {
            let Some(node_record) = effects.durable.nodes.get(&node) else { continue };
            if node_record.drain_reason.is_none() {
                continue;
            }
            if !node_record.moves_jobs {
                effects.commit(ClusterRecord::MoveOrdered { node });
            }
            self.add(node);
            effects.request_pass();
        }
    }

    /// How many jobs or subtasks on a node would stay there if the others moved.
    pub(crate) fn work_that_cannot_move(&self, tables: &Tables, node: NodeId) -> usize {
        let mut count = 0;
        for id in tables.jobs_on([node].iter()) {
            for (key, nodes) in victims::possible_victims_of_job(tables, id) {
                if nodes.contains(&node) && self.reason_not_to_stop(tables, key).is_some() {
                    count += 1;
                }
            }
        }
        count
    }

    pub(crate) fn move_jobs_off_drained_nodes(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        victims: &Victims,
    ) -> Vec<NewVictim> {
        let mut leaving = Vec::new();
        self.nodes.retain(|node| are_jobs_leaving(effects, *node));
        let jobs = effects.jobs_on(self.nodes.iter());
        if jobs.is_empty() {
            return leaving;
        }
        if now < self.next_check {
            effects.request_pass_at(self.next_check);
            return leaving;
        }
        self.next_check = now.saturating_add(CHECK_INTERVAL_NS);
        for id in jobs {
            // After a restart, some of a job's attempts may not be known yet.
            if effects.is_being_stopped(id) || effects.jobs.is_unreconciled(id) {
                continue;
            }
            for DrainedWork { key, nodes, stays } in self.drained_work(effects, id) {
                if stays.is_some() || victims.contains_key(&key) || victims.contains_key(&Target::whole(id)) {
                    continue;
                }
                let cause = VictimCause::Move(MoveCause::Drain);
                let grace_end = now.saturating_add(move_grace_ns(effects, id));
                leaving.push(NewVictim { key, nodes, cause, grace_end });
            }
        }
        leaving
    }

    /// A move is not urgent: work that has no checkpoint when its grace is over keeps running.
    pub(crate) fn confirm_move_off_node(
        &mut self,
        tables: &Tables,
        key: Target,
        victim: &PreemptionVictim,
    ) -> bool {
        if !victim.nodes.iter().any(|node| are_jobs_leaving(tables, *node)) {
            return false;
        }
        if !victim.is_ready() {
            return true;
        }
        if saving::save_evidence(tables, key) < SaveEvidence::HasSaved {
            self.unsaved.insert(key);
        }
        self.reason_not_to_stop(tables, key).is_none() && fits_on_other_nodes(tables, key.job)
    }

    fn drained_work(&self, tables: &Tables, id: JobId) -> Vec<DrainedWork> {
        let mut all = Vec::new();
        let mut known_fit = None;
        for (key, nodes) in victims::possible_victims_of_job(tables, id) {
            if !nodes.iter().any(|node| are_jobs_leaving(tables, *node)) {
                continue;
            }
            let mut stays = self.reason_not_to_stop(tables, key);
            if stays.is_none() {
                let fits = *known_fit.get_or_insert_with(|| fits_on_other_nodes(tables, id));
                if !fits {
                    stays = Some(StayReason::FitsNowhere);
                }
            }
            all.push(DrainedWork { key, nodes, stays });
        }
        all
    }

    fn reason_not_to_stop(&self, tables: &Tables, key: Target) -> Option<StayReason> {
        let id = key.job;
        let view = tables.view_of(id);
        if view.kind() == JobKind::Interactive {
            return Some(StayReason::Interactive);
        }
        if tables.is_rerun_forbidden(id) {
            return Some(StayReason::NoRequeue);
        }
        if tables.is_held_back(id) {
            return Some(StayReason::Held);
        }
        let is_task_suspended =
            matches!(key.subtask, Some(subtask) if tables.task_suspended_since(id, subtask).is_some());
        if tables.is_suspended(id) || is_task_suspended {
            return Some(StayReason::Suspended);
        }
        let evidence = saving::save_evidence(tables, key);
        if evidence == SaveEvidence::None {
            let steps = tables.running_steps(key);
            if steps.iter().any(|step| !tables.continues_from_checkpoints(*step)) {
                return Some(StayReason::StepsBeginAnew);
            }
            return Some(StayReason::CannotSave);
        }
        if would_rerun_unasked(&view) {
            return Some(StayReason::RerunNotAllowed);
        }
        if evidence == SaveEvidence::Expected && self.unsaved.contains(&key) {
            return Some(StayReason::HasNotSaved);
        }
        None
    }

    /// For each job on these drained nodes, whether it moves, or why it stays.
    #[must_use]
    pub(crate) fn drain_outcomes(&self, tables: &Tables, nodes: &[NodeId]) -> Vec<String> {
        let mut lines = Vec::new();
        for id in tables.jobs_on(nodes.iter()) {
            lines.extend(self.drain_outcome_lines(tables, id));
        }
        lines
    }

    pub(crate) fn drain_outcome_lines(&self, tables: &Tables, id: JobId) -> Vec<String> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut counts = BTreeMap::new();
        for DrainedWork { key, stays, .. } in self.drained_work(tables, id) {
            *counts.entry((key.subtask.is_some(), stays)).or_insert(0_usize) += 1;
        }
        if !counts.is_empty() && tables.job(id).is_some() && tables.is_being_stopped(id) {
            return vec![format!("job {id} is being stopped")];
        }
        let part = if tables.decoded_kind(id) == Some(JobKind::Array) { "task" } else { "subtask" };
        let mut lines = Vec::new();
        for ((is_part, stays), count) in counts {
            let is_plural = is_part && count > 1;
            let who = if is_plural {
                format!("{count} {part}s of job {id}")
            } else if is_part {
                format!("1 {part} of job {id}")
            } else {
                format!("job {id}")
            };
            let ending = if is_plural { "" } else { "s" };
            lines.push(match stays {
                Some(why) => format!("{who} stay{ending}: {}", why.text()),
                None => format!("{who} save{ending} and move{ending}"),
            });
        }
        lines
    }

    pub(crate) fn explain_moves_off_node(&self, tables: &Tables, node: NodeId) -> String {
        if !are_jobs_leaving(tables, node) {
            return String::new();
        }
        let mut text = "jobs that can save move to other nodes\n".to_owned();
        for line in self.drain_outcomes(tables, &[node]) {
            text += &line;
            text += "\n";
        }
        text
    }
}

pub(crate) fn are_jobs_leaving(tables: &Tables, node: NodeId) -> bool {
    match tables.durable.nodes.get(&node) {
        Some(node_record) if node_record.moves_jobs => true,
        _ => tables.is_emptied_for_reboot(node),
    }
}

/// Whether a job could start on the nodes that are in service or will return to it, if they were idle.
pub(crate) fn fits_on_other_nodes(tables: &Tables, id: JobId) -> bool {
    let Some(request) = tables.node_request_of(id) else { return false };
    let Some(job) = tables.decoded_job(id) else { return false };
    let is_open = |&node: &NodeId| {
        (tables.is_node_usable(node) || tables.will_node_return(node))
            && request.allows_node(tables.node_name(node))
            && !tables.has_node_refused(node, id)
            && !is_forbidden_by_policy(tables, id, node)
            && tables.does_node_outlast_job(node, id)
    };
    let open = tables.durable.nodes.keys().copied().filter(is_open);
    match tables.whole_shape_request(id) {
        Some(shape) => {
            let demand = ShapeDemand::new(shape, tables.shape_rules_of(id));
            fits_on_idle(tables, &demand, open)
        }
        None if job.spec().cpu_map().is_some() => does_cpu_map_fit_on_idle(tables, job, request, open),
        None => do_ranks_fit_on_idle(tables, job, request, open),
    }
}

/// Whether idle nodes have the CPUs that a job's `map_cpu` or `mask_cpu` names, and room for its ranks there.
fn does_cpu_map_fit_on_idle(
    tables: &Tables,
    job: &Job,
    request: &NodeRequest,
    nodes: impl Iterator<Item = NodeId>,
) -> bool {
    let spec = job.spec();
    let shape = job.min_shape().or_else(|| job.gang_shape());
    let memory = match &shape {
        Some(shape) => RankMemory::of_gang(spec, shape),
        None => RankMemory::of_subtasks(job.max_need().mem_bytes),
    };
    let mut rooms = Vec::new();
    for node in nodes {
        if let Some(live) = tables.nodes.live(node) {
            rooms.push(RankRoom::of_idle_pool(node, &live.cores, spec, memory));
        }
    }
    if let Some(shape) = shape {
        return GangLayout { spec, request }.on_rooms(&shape, &rooms).is_ok();
    }
    rooms.retain(|room| room.ranks_max > 0 && room.cores >= job.max_need().cores);
    let entries = spec.cpu_map().unwrap_or_default();
    entries.iter().all(|cpus| rooms.iter().any(|room| room.cores_of(cpus).is_some()))
}

/// Whether idle nodes have room for the fewest ranks of an MPI job, or for the largest subtask of another job.
fn do_ranks_fit_on_idle(
    tables: &Tables,
    job: &Job,
    request: &NodeRequest,
    nodes: impl Iterator<Item = NodeId>,
) -> bool {
    let spec = job.spec();
    let need = job.max_need();
    let ranks_on_a_node = if spec.is_gang() && !spec.may_span_nodes() { spec.ranks_min() } else { 1 };
    let mut sizes = Vec::new();
    for node in nodes {
        let Some(size) = tables.node_size(node) else { continue };
        let by_devices = spec.options.resources.times_fitting_in(&size.devices);
        let cores = size.cores.min(by_devices.saturating_mul(need.cores.max(1)));
        let has_room = (spec.options.oversubscribe || cores >= need.cores.saturating_mul(ranks_on_a_node))
            && by_devices >= ranks_on_a_node
            && size.mem_bytes >= need.mem_bytes.saturating_mul(ranks_on_a_node.into());
        if has_room {
            sizes.push((cores, size.mem_bytes));
        }
    }
    if !spec.is_gang() {
        return !sizes.is_empty();
    }
    sizes.len() >= request.nodes_min.max(1) as usize && check_gang_layout(spec, request, sizes, "").is_ok()
}
