//! Steps: jobs in a running script whose tasks start together, on nodes that the step names in order. A step takes cores
//! from the script's allocation. One that overlaps has a copy of that pool, and the steps of an array's task without an
//! allocation share a copy of the task's cores. docs/design/cluster-states.md has the rules.

use super::step_demand::StepDemand;
use crate::cluster::Admission;
use crate::cluster::Allocations;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::allocations::PoolCopy;
use crate::cluster::allocations::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::jobs::step_failure;
use crate::cluster::request::Request;
use crate::cluster::scheduling::placement;
use crate::cluster::scheduling::placement::PlacementResult;
use crate::cluster::{ClusterAction, JobId, JobSubmission, NodeId, RunId};
use dc_job::core_pool::RankPlacement;
use dc_job::job::{Job, JobEvent};
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{ResourceRequest, StepRequest};
use dc_model::{CpuBind, GresDevice, Record, StopReason, SubtaskId, Tick, task_layout};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Stop reason for the steps of an ended array task: as by SIGKILL. The task's cores go to other jobs at its end, so
/// its steps get no grace period.
const STOPPED_BY_SIGKILL: StopReason = StopReason::Signal(9);
const NODE_CONFIG_UNAVAILABLE: &str = "Requested node configuration is not available";

#[derive(Default, Debug)]
pub(crate) struct StepTracker {
    /// The steps that have not ended.
    unfinished: BTreeSet<(RunId, JobId)>,
    /// How many steps each script has had.
    counts: BTreeMap<RunId, u32>,
}

impl StepTracker {
    /// The srun steps of a script or task that have not ended.
    pub fn steps_of_run(&self, script: RunId) -> impl Iterator<Item = JobId> + '_ {
        self.unfinished.range((script, 0)..=(script, JobId::MAX)).map(|(_, step)| *step)
    }

    /// The srun steps of a script, or of all tasks of an array, that have not ended.
    fn steps_of_job(&self, script: JobId) -> impl Iterator<Item = JobId> + '_ {
        let (first, last) = RunId::all_of(script).into_inner();
        self.unfinished.range((first, 0)..=(last, JobId::MAX)).map(|(_, step)| *step)
    }

    pub fn has_steps_of(&self, script: JobId) -> bool {
        !self.unfinished.is_empty() && self.steps_of_job(script).next().is_some()
    }
}

/// The subtask that runs a script, or the task of an array with this index.
pub(crate) fn script_subtask(script: &Job, task: Option<u32>) -> Option<SubtaskId> {
    match (&script.spec().options.array, task) {
        (Some(array), Some(index)) => array.subtask(index),
        (None, None) => Some(SubtaskId(0)),
        _ => None,
    }
}

impl<'a> Jobs<'a> {
    pub(crate) fn step_request_of(self, id: JobId) -> Option<(RunId, &'a ResourceRequest, &'a StepRequest)> {
        let request = &self.durable.jobs.get(&id)?.resource_request;
        let step = request.step.as_deref()?;
        Some((RunId::new(request.allocation?, step.task), request, step))
    }

    /// The node and cores on which a running script, or the array task with this index, is placed.
    #[must_use]
    pub fn placement_of(self, script: JobId, task: Option<u32>) -> Option<&'a RankPlacement> {
        let job = self.get(script).filter(|view| view.kind().runs_script())?.job()?;
        Some(&job.running(script_subtask(job, task)?)?.placement)
    }

    pub(crate) fn cores_on(self, id: JobId, node: NodeId) -> u32 {
        self.jobs.live.get(&id).map_or(0, |live| live.node_shares.cores_on(node))
    }

    /// Whether a step has devices that all its tasks on a node share.
    pub(crate) fn step_shares_devices(self, id: JobId) -> bool {
        self.step_request_of(id).is_some_and(|(.., step)| step.resources.is_some())
    }
}

impl<'a> Allocations<'a> {
    /// Returns the unfinished steps and other jobs that run in a script. With `task`, those of the array's other tasks
    /// are left out.
    #[must_use]
    pub fn steps_of(self, script: JobId, task: Option<u32>) -> Vec<JobId> {
        let mut ids: BTreeSet<JobId> = match task {
            Some(_) => self.tables.steps.steps_of_run(RunId::new(script, task)).collect(),
            None => self.tables.steps.steps_of_job(script).collect(),
        };
        let held = self.of_job(script).flat_map(|allocation| allocation.jobs());
        let is_of_other =
            |id: JobId| task.zip(self.tables.jobs().array_task_of(id)).is_some_and(|(task, its)| its != task);
        ids.extend(held.filter(|id| {
            **id != script && self.tables.jobs().step_request_of(**id).is_none() && !is_of_other(**id)
        }));
        ids.into_iter().collect()
    }

    /// Whether a script or task, or one of its nodes, has not been reported since the scheduler's restart, or its
    /// placeholder is moving. Its steps cannot be judged until then.
    #[must_use]
    pub fn is_script_unreported(self, script: JobId, task: Option<u32>) -> bool {
        let is_unknown = || {
            let job = self.tables.jobs().get(script)?.job()?;
            let subtask = script_subtask(job, task)?;
            Some(job.is_unreported(subtask, job.durable().subtasks.get(subtask.index())?.attempt))
        };
        if let Some(allocation) = self.of_run(RunId::new(script, task))
            && allocation.holdings().any(|held| self.tables.nodes.unreported.contains(&held.node))
        {
            return true;
        }
        is_unknown() == Some(true) || self.is_moving_placeholder(script)
    }

    /// The CPUs of a step on one of its nodes, in whole cores as Slurm counts them.
    #[must_use]
    pub fn step_cpus_on(self, id: JobId, node: NodeId) -> u32 {
        let Some((RunId { job: script, .. }, request, _)) = self.tables.jobs().step_request_of(id) else {
            return 0;
        };
        let units = match request.step_layout.as_ref().is_some_and(|it| it.takes_all_cores) {
            true => self.core_pool_for_job(id, node).map_or(0, NodeCorePool::carved_core_count),
            false => self.tables.jobs().cores_on(id, node),
        };
        match self.tables.jobs().shape_of(script).is_some_and(|shape| shape.counts_threads) {
            true => units.next_multiple_of(self.tables.nodes().cpus_per_core(node)),
            false => units * self.tables.nodes().cpus_per_core(node),
        }
    }

    /// The nodes that a step may use, in its order.
    fn step_nodes(self, request: &'a ResourceRequest) -> impl Iterator<Item = NodeId> + 'a {
        let mut visited = BTreeSet::new();
        request
            .nodes
            .only
            .iter()
            .filter_map(|name| self.tables.nodes().node_by_name(name))
            .filter(move |node| visited.insert(*node))
    }

    /// Returns copies of the script's core pools on the nodes that a step requests, with all cores free.
    fn idle_script_pools(
        self,
        script: JobId,
        request: &'a ResourceRequest,
        step: &'a StepRequest,
    ) -> impl Iterator<Item = (NodeId, NodeCorePool)> + 'a {
        let allocation = self.of_run(RunId::new(script, step.task));
        self.step_nodes(request).filter_map(move |node| {
            let (cpus, devices) = match allocation {
                Some(allocation) => {
                    let held = allocation.holding(node)?;
                    (held.cpus, held.devices)
                }
                None => (&step.cpus, &step.devices[..]),
            };
            let all = &self.tables.nodes.live.get(&node).filter(|it| it.cores.core_count() > 0)?.cores;
            Some(match self.tables.jobs().shape_of(script).is_some_and(|shape| shape.counts_threads) {
                true => (node, all.by_thread().shared_pool(cpus, devices)),
                false => (node, all.shared_pool(cpus, devices)),
            })
        })
    }

    /// The copy of its script's cores that a step uses; `None` if the job uses the pools of its allocation.
    pub(crate) fn pool_copy_of_step(self, id: JobId) -> Option<PoolCopy> {
        if self.tables.steps.unfinished.is_empty() {
            return None;
        }
        let (run, _, step) = self.tables.jobs().step_request_of(id)?;
        if step.overlaps {
            return Some(PoolCopy::OverlappingStep(id));
        }
        if let Some(script) = self.tables.durable.jobs.get(&run.job) {
            let request = &script.resource_request;
            // The steps of a script that counts threads have pools of threads.
            let counts_threads = matches!(&request.shape, Some(shape) if shape.counts_threads);
            if (request.own_allocation.is_some() || request.has_task_allocations()) && !counts_threads {
                return None;
            }
        }
        Some(PoolCopy::Steps(run))
    }

    /// Whether the jobs in a script have different pools.
    pub(crate) fn has_steps_with_pools(self, script: JobId) -> bool {
        if self.tables.allocations.has_any_of_tasks(script) {
            return true;
        }
        self.tables.steps.steps_of_job(script).any(|id| self.pool_copy_of_step(id).is_some())
    }

    pub(crate) fn devices_of_step(self, id: JobId, node: NodeId) -> Vec<GresDevice> {
        let (Some(live), Some(pool)) = (self.tables.jobs.live.get(&id), self.core_pool_for_job(id, node))
        else {
            return Vec::new();
        };
        let node_shares = live.node_shares.iter().filter(|(_, node_share)| node_share.node == node);
        node_shares
            .flat_map(|(_, node_share)| pool.device_pool.devices_of_cores(&node_share.held_cores()))
            .collect()
    }
}

impl Admission<'_> {
    /// Whether the submission of an srun step or of a task's job has to wait, as it would be refused for a transient
    /// reason.
    #[must_use]
    pub fn must_step_wait(self, request: &ResourceRequest) -> bool {
        let step = request.allocation.zip(request.step.as_ref());
        step.is_some_and(|(script, step)| {
            !self.tables.journal.has_disk_space()
                || self.tables.allocations().is_script_unreported(script, step.task)
        }) || request
            .allocation
            .zip(request.array_task)
            .is_some_and(|(array, task)| self.tables.allocations().is_script_unreported(array, Some(task)))
    }

    /// Admits a submitted step and gives it its number. Refuses a step that would not fit into its script's cores even
    /// if all were free.
    pub(crate) fn admit_step(self, job: &mut JobSubmission) -> Result<(), String> {
        let (spec, request) = (job.decoded.spec(), &mut *job.resource_request);
        let is_step = spec.options.is_step
            && spec.may_span_nodes()
            && spec.needs.len() == spec.options.ranks as usize
            && (1..=spec.options.ranks).contains(&request.nodes.nodes_min)
            && request
                .step_layout
                .as_ref()
                .is_none_or(|it| it.is_valid_for(spec.options.ranks, request.nodes.nodes_min))
            && request.shape.is_none()
            && request.own_allocation.is_none();
        let (Some(id), Some(mut step), true) =
            (request.allocation, request.step.as_deref().cloned(), is_step)
        else {
            return Err("it is not a valid step of a script".to_owned());
        };
        let is_own = self
            .tables
            .jobs()
            .get(id)
            .is_some_and(|view| view.uid() == job.uid && view.phase() == dc_job::job::JobPhase::Running);
        let at = self
            .tables
            .jobs()
            .placement_of(id, step.task)
            .filter(|_| is_own && !self.tables.jobs().is_being_requeued(id));
        let at = at.ok_or("Job/step already completing or completed")?;
        let run = RunId::new(id, step.task);
        step.number = self.tables.steps.counts.get(&run).copied().unwrap_or(0);
        if self.tables.allocations().uses_allocations(id) {
            step.cpus = Default::default();
            step.devices = Vec::new();
        } else {
            step.cpus = at.cpus.clone();
            step.devices = at.devices.clone();
        }
        request.no_kill &= self.tables.jobs().get(id).is_some_and(|script| script.resource_request().no_kill);
        let own = self.tables.allocations().nodes_of_script(id, step.task, at.node);
        let is_own = |name: &String| own.iter().any(|it| self.tables.nodes().node_name(it.node) == name);
        let has_lost_node =
            matches!(self.tables.allocations().of_run(run), Some(held) if held.has_lost_node());
        // The script's variables still name a lost node. `place_step` decides if the step can do without it.
        let names_lost_node = has_lost_node && !request.nodes.only.iter().all(is_own);
        request.nodes.only.retain(|name| names_lost_node || is_own(name));
        let idle: Vec<_> = self.tables.allocations().idle_script_pools(id, request, &step).collect();
        if let CpuBind::Fixed(masks) = spec.bind() {
            let has_all = |pool: &NodeCorePool| {
                let cpus = pool.cpus_of(&pool.pick_free_cores(pool.free_count()));
                masks.iter().all(|mask| mask.intersection(&cpus) == *mask)
            };
            if !idle.iter().all(|(_, pool)| has_all(pool)) {
                return Err("CPU binding outside of job step allocation".to_owned());
            }
        }
        if !names_lost_node && !StepDemand::as_requested(spec, request, &step).fits(&idle) {
            return Err(NODE_CONFIG_UNAVAILABLE.to_owned());
        }
        request.step = Some(Arc::new(step));
        Ok(())
    }
}

/// Creates a step's own core pools on the nodes that have registered.
pub(crate) fn create_step_pools(tables: &mut Tables, id: JobId) {
    let Some(copy) = tables.allocations().pool_copy_of_step(id) else { return };
    let Some((run, request, step)) = tables.jobs().step_request_of(id) else { return };
    if let Some(pools) = tables.allocations.copy(copy)
        && pools.len() >= request.nodes.only.len()
    {
        return;
    }
    let idle: Vec<_> = tables.allocations().idle_script_pools(run.job, request, step).collect();
    tables.allocations.extend_copy(copy, idle);
}

/// Gives a step all its cores, or none.
pub(crate) fn place_step(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    out: &mut Vec<ClusterAction>,
) -> (PlacementResult, Vec<Request>) {
    let spec = tables.jobs.live.get(&id).and_then(|live| live.job.as_deref()).map(|job| job.spec());
    let (Some((RunId { job: script, task }, request, step)), Some(spec)) =
        (tables.jobs().step_request_of(id), spec)
    else {
        return (PlacementResult::NoFit, Vec::new());
    };
    let demand = StepDemand::as_requested(spec, request, step);
    let is_left = |node: &NodeId| {
        tables.durable.nodes.get(node).is_some_and(|visited| visited.is_up)
            && tables.allocations().script_holds_node(script, *node)
            && tables.allocations().task_has_node(script, task, *node)
            && !tables.nodes().has_node_refused(*node, id)
    };
    let left: BTreeSet<NodeId> = tables.allocations().step_nodes(request).filter(is_left).collect();
    let ready = || {
        tables
            .allocations()
            .step_nodes(request)
            .filter(|node| left.contains(node) && tables.nodes().is_node_usable_for(id, *node))
    };
    let pools = || ready().filter_map(|node| Some((node, tables.allocations().core_pool_for_job(id, node)?)));
    let mut shifted = None;
    let chosen = demand.choose_nodes(pools()).or_else(|| {
        shifted
            .insert(StepDemand::shifted(spec, request, step, pools().map(|it| it.1))?)
            .choose_nodes(pools())
    });
    let Some(chosen) = chosen else {
        let is_whole =
            |name: &String| tables.nodes().node_by_name(name).is_some_and(|node| left.contains(&node));
        let is_whole = request.nodes.only.iter().all(is_whole);
        // Admission has checked the fit, unless the script had lost a node.
        let is_checked =
            is_whole && tables.durable.allocations.get(&script).is_none_or(|held| !held.has_lost_node);
        let may_fit = || {
            let idle = tables
                .allocations()
                .idle_script_pools(script, request, step)
                .filter(|(node, _)| left.contains(node));
            let idle: Vec<_> = idle.collect();
            // After a restart a node's size is unknown until it has registered.
            idle.len() < left.len() || demand.fits(&idle)
        };
        if left.len() >= demand.nodes.len() && (is_checked || may_fit()) {
            return (PlacementResult::NeedsReservation, Vec::new());
        }
        // A forgotten node has no number, so 0 stands for it.
        let lost = tables.allocations().step_nodes(request).find(|node| !left.contains(node)).unwrap_or(0);
        return (PlacementResult::Placed, fail_waiting_step(tables, id, (!is_whole).then_some(lost), out));
    };
    let events = take_step_cores(tables, now, id, &shifted.unwrap_or(demand), |at| chosen.get(at).copied());
    (PlacementResult::Placed, vec![Request::step(id, events)])
}

/// Fails a waiting step that can never start: because its script has lost node `lost`, or, without one, because the
/// step is too large.
fn fail_waiting_step(
    tables: &mut Tables,
    id: JobId,
    lost: Option<NodeId>,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if let (Some(lost), Some(script)) = (lost, tables.jobs().allocation_of(id))
        && step_failure::interrupt_script(tables, id, lost, out)
    {
        // The signal has to reach the script before its srun fails.
        requests.extend(step_failure::stop_interrupted_runs(tables, script));
    }
    let why = if lost.is_some() { "a node of its script has failed" } else { NODE_CONFIG_UNAVAILABLE };
    requests.push(Request::StopJob { job: id, reason: StopReason::Error, why: why.to_owned() });
    requests
}

/// Takes the node shares for a step's tasks on one node again, after a restart of the scheduler. `nodes`: the node
/// of each task.
pub(crate) fn recover_step_cores(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    node: NodeId,
    nodes: &[NodeId],
) -> Vec<JobEvent> {
    create_step_pools(tables, id);
    let spec = tables.jobs().get(id).and_then(|view| view.job()).map(Job::spec);
    let (Some((_, request, step)), Some(spec)) = (tables.jobs().step_request_of(id), spec) else {
        return Vec::new();
    };
    let demand = StepDemand::with_runs(spec, request, step, task_layout::runs_on_nodes(nodes));
    let own = dc_job::job::launch_order::distinct_nodes(nodes).iter().position(|it| *it == node);
    let cores =
        own.and_then(|at| demand.cores_taken_from(at, tables.allocations().core_pool_for_job(id, node)?));
    take_step_cores(tables, now, id, &demand, |at| {
        cores.filter(|_| own == Some(at)).map(|cores| (node, cores))
    })
}

/// Takes a step's cores on each of its nodes, and returns the events that tell the job. `chosen` returns the node
/// and the number of cores for an index among the nodes of `demand`.
fn take_step_cores(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    demand: &StepDemand,
    chosen: impl Fn(usize) -> Option<(NodeId, u32)>,
) -> Vec<JobEvent> {
    let Some((.., step)) = tables.jobs().step_request_of(id) else { return Vec::new() };
    let (turn, is_shared) = (if step.overlaps { step.number } else { 0 }, step.resources.is_some());
    let (mut events, mut served) = (Vec::new(), BTreeSet::new());
    // Ranks get their slots in the order of the node shares, so each run of tasks is one node share.
    for &(at, tasks) in &demand.runs {
        let Some(((node, all), share)) = chosen(at as usize).zip(demand.nodes.get(at as usize)) else {
            continue;
        };
        let count = (u64::from(all) * u64::from(tasks) / u64::from(share.tasks)).max(1) as u32;
        let Some(pool) = tables.core_pool_for_job_mut(id, node).filter(|pool| pool.free_count() >= count)
        else {
            continue;
        };
        let (cores, devices) = match (&share.devices.0, is_shared && !served.insert(at)) {
            (each, false) if !each.is_empty() => {
                pool.pick_with_devices(count, each, if is_shared { 1 } else { tasks })
            }
            _ if turn > 0 => (pick_cores_round_robin(pool, count, turn), Vec::new()),
            _ => (pool.pick_free_cores(count), Vec::new()),
        };
        pool.device_pool.assign_with_cores(&cores, devices);
        for mut event in placement::take_node_share(tables, now, id, node, &cores, 0)
            .into_iter()
            .flat_map(|node_share| node_share.1)
        {
            if let JobEvent::NodeShareJoined(node_share) = &mut event {
                node_share.ranks_max = Some(tasks);
            }
            events.push(event);
        }
    }
    events
}

pub(crate) fn register_step(tables: &mut Tables, id: JobId) {
    if let Some((script, ..)) = tables.jobs().step_request_of(id) {
        tables.steps.unfinished.insert((script, id));
        reserve_step_number(tables, id);
    }
}

/// Keeps a step's number from being used again while its script runs.
pub(crate) fn reserve_step_number(tables: &mut Tables, id: JobId) {
    let Some((script, _, step)) = tables.jobs().step_request_of(id) else { return };
    let next = step.number.saturating_add(1);
    if tables.durable.jobs.get(&script.job).is_some_and(|entry| entry.end.is_none()) {
        let count = tables.steps.counts.entry(script).or_default();
        *count = next.max(*count);
    }
}

/// Cleans up after an ended job: a step, or a script whose steps end with it.
pub(crate) fn clean_up_steps(tables: &mut Tables, id: JobId) -> Vec<Request> {
    let mut requests = Vec::new();
    if let Some((script, ..)) = tables.jobs().step_request_of(id) {
        tables.steps.unfinished.remove(&(script, id));
        tables.allocations.remove_copy(PoolCopy::OverlappingStep(id));
        if tables.steps.steps_of_run(script).next().is_none() {
            tables.allocations.remove_copy(PoolCopy::Steps(script));
            requests.extend(step_failure::allow_lost_task_rerun(tables, script.job));
        }
    }
    let counted = tables.steps.counts.range(RunId::all_of(id)).map(|(script, _)| *script);
    for script in counted.collect::<Vec<_>>() {
        requests.extend(end_steps(tables, script, STOPPED_BY_SIGKILL));
    }
    requests
}

/// Kills the steps and other jobs of an array task if this journal record ends the task's attempt.
pub(crate) fn stop_steps_of_task(tables: &mut Tables, id: JobId, record: &Record) -> Vec<Request> {
    let mut requests = Vec::new();
    if let Record::Done { subtask, .. }
    | Record::AttemptFailed { subtask, .. }
    | Record::GivenUp { subtask, .. } = record
        && (!tables.steps.counts.is_empty() || tables.allocations.has_any(id))
        && let Some(array) = tables.jobs().get(id).and_then(|view| view.job()?.spec().options.array.as_ref())
    {
        // No task is launched beside the steps of a lost run, and an allocation keeps their cores.
        let has_time = matches!(record, Record::GivenUp { .. }) && tables.allocations.has_any(id);
        let reason = if has_time { STOPPED_BY_SIGTERM } else { STOPPED_BY_SIGKILL };
        requests.extend(end_steps(tables, RunId::new(id, array.index(*subtask)), reason));
    }
    requests
}

fn end_steps(tables: &mut Tables, run: RunId, reason: StopReason) -> Vec<Request> {
    let mut requests = Vec::new();
    let id = run.job;
    tables.steps.counts.remove(&run);
    // An allocation stops its jobs itself.
    let Some(index) = run.task else { return requests };
    // A rerun waits only for the steps of srun.
    let others = tables.allocations().jobs_of_task(id, index).map(|job| (job, STOPPED_BY_SIGKILL));
    let steps = tables.steps.steps_of_run(run).map(|step| (step, reason));
    for (step, reason) in steps.chain(others).collect::<Vec<_>>() {
        requests.push(Request::StopJob {
            job: step,
            reason,
            why: format!("its task of array {id} has ended"),
        });
    }
    requests
}

/// Picks cores for an overlapping step. Successive steps start at different cores.
fn pick_cores_round_robin(pool: &NodeCorePool, count: u32, turn: u32) -> Vec<u32> {
    let mut free = pool.pick_free_cores(pool.free_count());
    let first = turn as usize * count as usize % free.len();
    free.rotate_left(first);
    free.truncate(count as usize);
    free.sort_unstable();
    free
}
