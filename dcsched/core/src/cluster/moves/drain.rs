//! `dcctl drain --move`: which work leaves a drained node, and why the rest stays. The order holds until the node is
//! resumed, so work that stays moves later if its reason goes away.

use super::saving::SaveEvidence;
use crate::cluster::Effects;
use crate::cluster::Nodes;
use crate::cluster::Tables;
use crate::cluster::moves::saving;
use crate::cluster::preemption::claims::Victims;
use crate::cluster::preemption::claims::{PreemptionVictim, VictimCause};
use crate::cluster::preemption::victims;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::request::Request;
use crate::cluster::scheduling::gang::check_gang_layout;
use crate::cluster::shape::ShapeDemand;
use crate::cluster::{JobId, JobKind, JobView, NodeId, Target};
use dc_job::job::Job;
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, MoveCause, NodeRequest};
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
    let has_restart_files = view.job().is_some_and(|job| job.spec().options.failure.has_restart_files);
    view.is_script() && !request.allows_moves && request.time_min_ns.is_none() && !has_restart_files
}

impl MovingDrains {
    /// Orders jobs off those of the nodes that are drained.
    pub(crate) fn on_move_jobs(&mut self, effects: &mut Effects<'_>, nodes: &[NodeId]) {
        for &node in nodes {
            let Some(node_record) = effects.durable.nodes.get(&node).filter(|it| it.drain_reason.is_some())
            else {
                continue;
            };
            if !node_record.moves_jobs {
                effects.commit(ClusterRecord::MoveOrdered { node });
            }
            self.add(node);
            effects.request_pass();
        }
    }

    /// How many jobs or subtasks on a node would stay there if the others moved.
    pub(crate) fn work_that_cannot_move(&self, tables: &Tables, node: NodeId) -> usize {
        let all = tables
            .nodes()
            .jobs_on([node].iter())
            .into_iter()
            .flat_map(|id| victims::possible_victims_of_job(tables, id));
        all.filter(|(key, nodes)| nodes.contains(&node) && self.reason_not_to_stop(tables, *key).is_some())
            .count()
    }

    pub(crate) fn move_jobs_off_drained_nodes(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        victims: &Victims,
    ) -> Vec<Request> {
        let mut requests = Vec::new();
        let nodes = std::mem::take(&mut self.nodes);
        self.nodes = nodes.into_iter().filter(|node| effects.nodes().are_jobs_leaving(*node)).collect();
        let jobs = effects.nodes().jobs_on(self.nodes.iter());
        if jobs.is_empty() {
            return requests;
        }
        if now < self.next_check {
            effects.request_pass_at(self.next_check);
            return requests;
        }
        self.next_check = now.saturating_add(CHECK_INTERVAL_NS);
        for id in jobs {
            // After a restart, some of a job's attempts may not be known yet.
            if effects.jobs().is_being_stopped(id) || effects.jobs.unreconciled.contains(&id) {
                continue;
            }
            for DrainedWork { key, nodes, stays } in self.drained_work(effects, id) {
                if stays.is_none() && ![key, Target::whole(id)].iter().any(|it| victims.contains_key(it)) {
                    let grace_end = now.saturating_add(effects.queues().move_grace_ns(id));
                    requests.push(Request::AddVictim {
                        key,
                        nodes,
                        cause: VictimCause::Move(MoveCause::Drain),
                        grace_end,
                    });
                }
            }
        }
        requests
    }

    /// A move is not urgent: work that has no checkpoint when its grace is over keeps running.
    pub(super) fn confirm_move_off_node(
        &mut self,
        tables: &Tables,
        key: Target,
        victim: &PreemptionVictim,
    ) -> bool {
        if !victim.nodes.iter().any(|node| tables.nodes().are_jobs_leaving(*node)) {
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
        let (mut all, mut fits) = (Vec::new(), None);
        for (key, nodes) in victims::possible_victims_of_job(tables, id) {
            if nodes.iter().any(|node| tables.nodes().are_jobs_leaving(*node)) {
                let stays = self.reason_not_to_stop(tables, key).or_else(|| {
                    (!*fits.get_or_insert_with(|| fits_on_other_nodes(tables, id)))
                        .then_some(StayReason::FitsNowhere)
                });
                all.push(DrainedWork { key, nodes, stays });
            }
        }
        all
    }

    fn reason_not_to_stop(
        &self,
        tables: &Tables,
        key @ Target { job: id, .. }: Target,
    ) -> Option<StayReason> {
        let begins_anew = |step: &JobId| !tables.jobs().continues_from_checkpoints(*step);
        Some(match saving::save_evidence(tables, key) {
            _ if tables.jobs().get(id).is_none_or(|view| view.kind() == JobKind::Interactive) => {
                StayReason::Interactive
            }
            _ if tables.jobs().is_rerun_forbidden(id) => StayReason::NoRequeue,
            _ if tables.jobs.live.get(&id).is_some_and(|live| live.is_held_back) => StayReason::Held,
            _ if tables.jobs().is_suspended(id) => StayReason::Suspended,
            SaveEvidence::None if tables.allocations().running_steps(id).iter().any(begins_anew) => {
                StayReason::StepsBeginAnew
            }
            SaveEvidence::None => StayReason::CannotSave,
            _ if tables.jobs().get(id).is_some_and(|view| would_rerun_unasked(&view)) => {
                StayReason::RerunNotAllowed
            }
            SaveEvidence::Expected if self.unsaved.contains(&key) => StayReason::HasNotSaved,
            SaveEvidence::Expected | SaveEvidence::HasSaved => return None,
        })
    }

    /// For each job on these drained nodes, whether it moves, or why it stays.
    #[must_use]
    pub(crate) fn drain_outcomes(&self, tables: &Tables, nodes: &[NodeId]) -> Vec<String> {
        tables
            .nodes()
            .jobs_on(nodes.iter())
            .into_iter()
            .flat_map(|id| self.drain_outcome_lines(tables, id))
            .collect()
    }

    pub(super) fn drain_outcome_lines(&self, tables: &Tables, id: JobId) -> Vec<String> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut counts = BTreeMap::new();
        for DrainedWork { key, stays, .. } in self.drained_work(tables, id) {
            *counts.entry((key.subtask.is_some(), stays)).or_insert(0) += 1;
        }
        if !counts.is_empty() && tables.jobs().get(id).is_some() && tables.jobs().is_being_stopped(id) {
            return vec![format!("job {id} is being stopped")];
        }
        let part = if tables.jobs().decoded_kind(id) == Some(JobKind::Array) { "task" } else { "subtask" };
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

    pub(crate) fn explain_moves_off_node(&self, tables: &Tables, node: NodeId) -> String {
        if !tables.nodes().are_jobs_leaving(node) {
            return String::new();
        }
        let lines = ["jobs that can save move to other nodes".to_owned()].into_iter();
        lines.chain(self.drain_outcomes(tables, &[node])).map(|line| line + "\n").collect()
    }
}

impl<'a> Nodes<'a> {
    pub(super) fn are_jobs_leaving(self, node: NodeId) -> bool {
        self.tables.durable.nodes.get(&node).is_some_and(|node_record| node_record.moves_jobs)
            || self.is_emptied_for_reboot(node)
    }

    /// The jobs and allocations with cores on these nodes, without the jobs inside them.
    pub(crate) fn jobs_on(self, nodes: impl Iterator<Item = &'a NodeId>) -> BTreeSet<JobId> {
        let jobs = nodes
            .filter_map(|node| self.tables.nodes.live.get(node))
            .flat_map(|live| live.jobs.iter().copied());
        jobs.filter(|id| self.tables.jobs().allocation_of(*id).is_none_or(|outer| outer == *id)).collect()
    }
}

/// Whether a job could start on the nodes that are in service or will return to it, if they were idle.
fn fits_on_other_nodes(tables: &Tables, id: JobId) -> bool {
    let (Some(request), Some(job)) =
        (tables.jobs().node_request_of(id), tables.jobs().get(id).and_then(|view| view.job()))
    else {
        return false;
    };
    let is_open = |node: &NodeId| {
        (tables.nodes().is_node_usable(*node) || tables.nodes().will_node_return(*node))
            && request.allows_node(tables.nodes().node_name(*node))
            && !tables.nodes().has_node_refused(*node, id)
            && !tables.rules().is_forbidden_by_policy(id, *node)
            && tables.nodes().does_node_outlast_job(*node, id)
    };
    let nodes = tables.durable.nodes.keys().copied().filter(is_open);
    match tables.placement().whole_shape_request(id) {
        Some(shape) => tables
            .placement()
            .fits_on_idle(&ShapeDemand::new(shape, tables.queues().shape_rules_of(id)), nodes),
        None => do_ranks_fit_on_idle(tables, job, request, nodes),
    }
}

/// Whether idle nodes have room for the fewest ranks of an MPI job, or for the largest subtask of another job.
fn do_ranks_fit_on_idle(
    tables: &Tables,
    job: &Job,
    request: &NodeRequest,
    nodes: impl Iterator<Item = NodeId>,
) -> bool {
    let (spec, need) = (job.spec(), job.max_need());
    let ranks_on_a_node = if spec.is_gang() && !spec.may_span_nodes() { spec.ranks_min() } else { 1 };
    let size = |node: NodeId| {
        let size = tables.nodes().node_size(node)?;
        let by_devices = spec.options.resources.times_fitting_in(&size.devices);
        let cores = size.cores.min(by_devices.saturating_mul(need.cores.max(1)));
        let has_room = (spec.options.oversubscribe || cores >= need.cores.saturating_mul(ranks_on_a_node))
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
