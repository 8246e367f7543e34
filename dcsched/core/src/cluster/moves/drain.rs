//! `dcctl drain --move`: which work leaves a drained node, and why the rest stays. The order holds until the node is
//! resumed, so work that stays moves later if its reason goes away.

use super::saving::SaveEvidence;
use crate::cluster::preemption::claims::{PreemptionVictim, VictimCause, VictimKey};
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::scheduling::gang::check_gang_layout;
use crate::cluster::shape::ShapeDemand;
use crate::cluster::{Cluster, ClusterAction, JobId, JobView, NodeId};
use dc_job::job::Job;
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, MoveCause, NodeRequest};
use std::collections::{BTreeMap, BTreeSet};

/// The work on drained nodes is examined at most once in this many ns, since that asks of each job where it would fit.
const CHECK_INTERVAL_NS: u64 = SECOND_NS;

#[derive(Default, Debug)]
pub(super) struct MovingDrains {
    nodes: BTreeSet<NodeId>,
    /// Work that was asked to save and has no checkpoint. It is not asked again before it has written one.
    unsaved: BTreeSet<VictimKey>,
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
    key: VictimKey,
    nodes: BTreeSet<NodeId>,
    stays: Option<StayReason>,
}

/// Whether a job is a script whose owner has typed none of `--requeue`, `--time-min` and `--checkpoint-files`. The
/// last two also show in the request of a client that is too old to say so.
fn would_rerun_unasked(view: &JobView<'_>) -> bool {
    let request = view.resource_request();
    let has_restart_files = view.job().is_some_and(|job| job.spec().options.failure.has_restart_files);
    view.is_script() && !request.allows_moves && request.time_min_ns.is_none() && !has_restart_files
}

impl Cluster {
    /// Orders jobs off those of the nodes that are drained.
    pub(crate) fn on_move_jobs(&mut self, nodes: &[NodeId], out: &mut Vec<ClusterAction>) {
        for &node in nodes {
            let Some(node_record) = self.durable.nodes.get(&node).filter(|it| it.drain_reason.is_some())
            else {
                continue;
            };
            if !node_record.moves_jobs {
                self.commit_record(ClusterRecord::MoveOrdered { node }, out);
            }
            self.start_moving_jobs_off(node);
        }
    }

    pub(crate) fn start_moving_jobs_off(&mut self, node: NodeId) {
        self.moves.drains.add(node);
        self.needs_pass = true;
    }

    /// How many jobs or subtasks on a node would stay there if the others moved.
    pub(crate) fn work_that_cannot_move(&self, node: NodeId) -> usize {
        let all = self.jobs_on([node].iter()).into_iter().flat_map(|id| self.possible_victims_of_job(id));
        all.filter(|(key, nodes)| nodes.contains(&node) && self.reason_not_to_stop(*key).is_some()).count()
    }

    pub(super) fn are_jobs_leaving(&self, node: NodeId) -> bool {
        self.durable.nodes.get(&node).is_some_and(|node_record| node_record.moves_jobs)
            || self.is_emptied_for_reboot(node)
    }

    pub(super) fn move_jobs_off_drained_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let nodes = std::mem::take(&mut self.moves.drains.nodes);
        self.moves.drains.nodes = nodes.into_iter().filter(|node| self.are_jobs_leaving(*node)).collect();
        let jobs = self.jobs_on(self.moves.drains.nodes.iter());
        if jobs.is_empty() {
            return;
        }
        if now < self.moves.drains.next_check {
            return self.preemption.schedule_pass_at(self.moves.drains.next_check);
        }
        self.moves.drains.next_check = now.saturating_add(CHECK_INTERVAL_NS);
        for id in jobs {
            // After a restart, some of a job's attempts may not be known yet.
            if self.is_being_stopped(id) || self.unreconciled_jobs.contains(&id) {
                continue;
            }
            for DrainedWork { key, nodes, stays } in self.drained_work(id) {
                if stays.is_none()
                    && ![key, (id, None)].iter().any(|it| self.preemption.victims.contains_key(it))
                {
                    self.add_victim(key, nodes, VictimCause::Move(MoveCause::Drain), out);
                }
            }
        }
    }

    /// A move is not urgent: work that has no checkpoint when its grace is over keeps running.
    pub(super) fn confirm_move_off_node(&mut self, key: VictimKey, victim: &PreemptionVictim) -> bool {
        if !victim.nodes.iter().any(|node| self.are_jobs_leaving(*node)) {
            return false;
        }
        if !victim.is_ready() {
            return true;
        }
        if self.save_evidence(key) < SaveEvidence::HasSaved {
            self.moves.drains.unsaved.insert(key);
        }
        self.reason_not_to_stop(key).is_none() && self.fits_on_other_nodes(key.0)
    }

    /// The jobs and allocations with cores on these nodes, without the jobs inside them.
    pub(crate) fn jobs_on<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> BTreeSet<JobId> {
        let jobs = nodes.filter_map(|node| self.nodes.get(node)).flat_map(|live| live.jobs.iter().copied());
        jobs.filter(|id| self.allocation_of(*id).is_none_or(|outer| outer == *id)).collect()
    }

    fn drained_work(&self, id: JobId) -> Vec<DrainedWork> {
        let (mut all, mut fits) = (Vec::new(), None);
        for (key, nodes) in self.possible_victims_of_job(id) {
            if nodes.iter().any(|node| self.are_jobs_leaving(*node)) {
                let stays = self.reason_not_to_stop(key).or_else(|| {
                    (!*fits.get_or_insert_with(|| self.fits_on_other_nodes(id)))
                        .then_some(StayReason::FitsNowhere)
                });
                all.push(DrainedWork { key, nodes, stays });
            }
        }
        all
    }

    fn reason_not_to_stop(&self, key @ (id, _): VictimKey) -> Option<StayReason> {
        let begins_anew = |step: &JobId| !self.continues_from_checkpoints(*step);
        Some(match self.save_evidence(key) {
            _ if self.job(id).is_none_or(|view| view.resource_request().is_interactive()) => {
                StayReason::Interactive
            }
            _ if self.is_rerun_forbidden(id) => StayReason::NoRequeue,
            _ if self.jobs.get(&id).is_some_and(|live| live.is_held_back) => StayReason::Held,
            _ if self.is_suspended(id) => StayReason::Suspended,
            SaveEvidence::None if self.running_steps(id).iter().any(begins_anew) => {
                StayReason::StepsBeginAnew
            }
            SaveEvidence::None => StayReason::CannotSave,
            _ if self.job(id).is_some_and(|view| would_rerun_unasked(&view)) => StayReason::RerunNotAllowed,
            SaveEvidence::Expected if self.moves.drains.unsaved.contains(&key) => StayReason::HasNotSaved,
            SaveEvidence::Expected | SaveEvidence::HasSaved => return None,
        })
    }

    /// Whether a job could start on the nodes that are in service or will return to it, if they were idle.
    fn fits_on_other_nodes(&self, id: JobId) -> bool {
        let (Some(request), Some(job)) = (self.node_request_of(id), self.job(id).and_then(|view| view.job()))
        else {
            return false;
        };
        let is_open = |node: &NodeId| {
            (self.is_node_usable(*node) || self.will_node_return(*node))
                && request.allows_node(self.node_name(*node))
                && !self.has_node_refused(*node, id)
                && !self.is_forbidden_by_policy(id, *node)
                && self.does_node_outlast_job(*node, id)
        };
        let nodes = self.durable.nodes.keys().copied().filter(is_open);
        match self.whole_shape_request(id) {
            Some(shape) => self.fits_on_idle(&ShapeDemand::new(shape, self.shape_rules_of(id)), nodes),
            None => self.do_ranks_fit_on_idle(job, request, nodes),
        }
    }

    /// Whether idle nodes have room for the fewest ranks of an MPI job, or for the largest subtask of another job.
    fn do_ranks_fit_on_idle(
        &self,
        job: &Job,
        request: &NodeRequest,
        nodes: impl Iterator<Item = NodeId>,
    ) -> bool {
        let (spec, need) = (job.spec(), job.max_need());
        let ranks_on_a_node = if spec.is_gang() && !spec.may_span_nodes() { spec.ranks_min() } else { 1 };
        let size = |node: NodeId| {
            let size = self.node_size(node)?;
            let by_devices = spec.options.resources.times_fitting_in(&size.devices);
            let cores = size.cores.min(by_devices.saturating_mul(need.cores.max(1)));
            let has_room = (spec.options.oversubscribe
                || cores >= need.cores.saturating_mul(ranks_on_a_node))
                && by_devices >= ranks_on_a_node
                && size.mem_bytes >= need.mem_bytes.saturating_mul(ranks_on_a_node.into());
            has_room.then_some((cores, size.mem_bytes))
        };
        let sizes: Vec<_> = nodes.filter_map(size).collect();
        match spec.is_gang() {
            true => {
                sizes.len() >= request.nodes_min.max(1) as usize
                    && check_gang_layout(spec, request, sizes, "").is_ok()
            }
            false => !sizes.is_empty(),
        }
    }

    /// For each job on these drained nodes, whether it moves, or why it stays.
    #[must_use]
    pub fn drain_outcomes(&self, nodes: &[NodeId]) -> Vec<String> {
        self.jobs_on(nodes.iter()).into_iter().flat_map(|id| self.drain_outcome_lines(id)).collect()
    }

    pub(super) fn drain_outcome_lines(&self, id: JobId) -> Vec<String> {
        if self.moves.drains.is_empty() {
            return Vec::new();
        }
        let mut counts = BTreeMap::new();
        for DrainedWork { key, stays, .. } in self.drained_work(id) {
            *counts.entry((key.1.is_some(), stays)).or_insert(0) += 1;
        }
        if !counts.is_empty() && self.job(id).is_some() && self.is_being_stopped(id) {
            return vec![format!("job {id} is being stopped")];
        }
        let part = if self.is_array(id) { "task" } else { "subtask" };
        let line = |((is_part, stays), count): ((bool, Option<StayReason>), usize)| {
            let (who, s) = match (is_part, count) {
                (false, _) => (format!("job {id}"), "s"),
                (true, 1) => (format!("1 {part} of job {id}"), "s"),
                (true, _) => (format!("{count} {part}s of job {id}"), ""),
            };
            match stays {
                Some(why) => format!("{who} stay{s}: {}", why.text()),
                None => format!("{who} save{s} and move{s}"),
            }
        };
        counts.into_iter().map(line).collect()
    }

    pub(crate) fn explain_moves_off_node(&self, node: NodeId) -> String {
        if !self.are_jobs_leaving(node) {
            return String::new();
        }
        let lines = ["jobs that can save move to other nodes".to_owned()].into_iter();
        lines.chain(self.drain_outcomes(&[node])).map(|line| line + "\n").collect()
    }
}
