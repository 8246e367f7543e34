//! Steps: jobs in a running script whose tasks start together, on nodes that the step names in order. A step takes cores
//! from the script's allocation. One that overlaps has a copy of that pool, and the steps of an array's task without an
//! allocation share a copy of the task's cores. docs/design/cluster-states.md has the rules.

use super::allocate::Served;
use super::cores::Cores;
use super::{Action, Cluster, JobId, NodeId, Submission};
use crate::job::{Event as JobEvent, Job, JobSpec, Most};
use crate::place::Placement;
use dc_model::cluster::{StepWants, Wants};
use dc_model::{Bind, Counts, Device, Record, StopReason, SubtaskId, Tick, hostlist, slurm};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The cores of a task go to other jobs at its end, so its steps get no grace period.
const KILLED: StopReason = StopReason::Signal(9);
const NO_ROOM: &str = "Requested node configuration is not available";

/// A script's job, and the index of its task if it is an array.
pub(super) type Script = (JobId, Option<u32>);
/// Key of a step's core pools: the script, and the step if the pools are its own.
type PoolsKey = (Script, Option<JobId>);

#[derive(Default, Debug)]
pub(super) struct Steps {
    /// The steps that have not ended.
    open: BTreeSet<(Script, JobId)>,
    /// How many steps each script has had.
    counts: BTreeMap<Script, u32>,
    pub pools: BTreeMap<PoolsKey, BTreeMap<NodeId, Cores>>,
}

impl Steps {
    /// The srun steps of a script or task that have not ended.
    pub fn of_run(&self, script: Script) -> impl Iterator<Item = JobId> + '_ {
        self.open.range((script, 0)..=(script, JobId::MAX)).map(|(_, step)| *step)
    }

    pub fn has_any_of(&self, script: JobId) -> bool {
        !self.open.is_empty()
            && self.open.range(((script, None), 0)..=((script, Some(u32::MAX)), JobId::MAX)).next().is_some()
    }
}

/// The subtask that runs a script, or the task of an array with this index.
pub(super) fn subtask_of(script: &Job, task: Option<u32>) -> Option<SubtaskId> {
    match (&script.spec().options.array, task) {
        (Some(array), Some(index)) => array.subtask(index),
        (None, None) => Some(SubtaskId(0)),
        _ => None,
    }
}

/// The cores and devices that a step needs on one node.
struct Share {
    tasks: u32,
    cores: u32,
    /// The devices of each task, or of all.
    devices: (Counts, u32),
}

impl Share {
    fn all(spec: &JobSpec, wants: &Wants, step: &StepWants) -> Vec<Self> {
        let (each, options) = (Most::of(&spec.needs).cores, &spec.options);
        let share = |tasks: u32| Self {
            tasks,
            // CPUs by number may be any of the script's.
            cores: if matches!(spec.bind(), Bind::Fixed(_)) { u32::MAX } else { tasks.saturating_mul(each) },
            devices: step
                .resources
                .clone()
                .map_or_else(|| (options.resources.clone(), tasks), |all| (all, 1)),
        };
        let runs = slurm::runs(options.ranks, wants.nodes.nodes_min, step.plane);
        slurm::tasks_of_nodes(&runs).into_iter().map(share).collect()
    }

    /// The number of cores that the share takes from a pool, if they and its devices are free.
    fn cores_in(&self, pool: &Cores, may_overcommit: bool) -> Option<u32> {
        let cores = if may_overcommit { self.cores.min(pool.all_carved()) } else { self.cores };
        let (devices, times) = &self.devices;
        (pool.free() >= cores && (devices.is_empty() || devices.times_in(&pool.stock.free) >= *times))
            .then_some(cores)
    }
}

/// The first of these pools that fit the shares, one after another, with the cores to take from each.
fn choose<'a>(
    shares: &[Share],
    may_overcommit: bool,
    mut pools: impl Iterator<Item = (NodeId, &'a Cores)>,
) -> Option<Vec<(NodeId, u32)>> {
    let first =
        |share: &Share| pools.find_map(|(node, pool)| Some((node, share.cores_in(pool, may_overcommit)?)));
    shares.iter().map(first).collect()
}

fn fits(shares: &[Share], may_overcommit: bool, pools: &[(NodeId, Cores)]) -> bool {
    choose(shares, may_overcommit, pools.iter().map(|(node, pool)| (*node, pool))).is_some()
}

impl Cluster {
    pub(super) fn step_wants(&self, id: JobId) -> Option<(Script, &Wants, &StepWants)> {
        let wants = &self.durable.jobs.get(&id)?.wants;
        let step = wants.step.as_deref()?;
        Some(((wants.allocation?, step.task), wants, step))
    }

    /// The steps and other jobs that have not ended in a script. With `task`, those of other tasks are left out.
    #[must_use]
    pub fn steps_of(&self, script: JobId, task: Option<u32>) -> Vec<JobId> {
        let range = ((script, task), 0)..=((script, task.or(Some(u32::MAX))), JobId::MAX);
        let mut ids: BTreeSet<JobId> = self.steps.open.range(range).map(|(_, id)| *id).collect();
        let held = self.allocations.get(&script).into_iter().flat_map(|live| &live.jobs);
        let is_of_other = |id: JobId| task.zip(self.array_task_of(id)).is_some_and(|(task, its)| its != task);
        ids.extend(held.filter(|id| **id != script && self.step_wants(**id).is_none() && !is_of_other(**id)));
        ids.into_iter().collect()
    }

    /// Where a script or one of its tasks runs.
    #[must_use]
    pub fn placement_of(&self, script: JobId, task: Option<u32>) -> Option<&Placement> {
        let job = self.job(script).filter(|view| view.is_script())?.job()?;
        Some(&job.running(subtask_of(job, task)?)?.placement)
    }

    /// Whether the submission of an srun step or of a task's job has to wait, as it would be refused for a transient
    /// reason.
    #[must_use]
    pub fn must_step_wait(&self, wants: &Wants) -> bool {
        let step = wants.allocation.zip(wants.step.as_ref());
        step.is_some_and(|(script, step)| !self.has_space || self.is_script_unreported(script, step.task))
            || wants
                .allocation
                .zip(wants.array_task)
                .is_some_and(|(array, task)| self.is_script_unreported(array, Some(task)))
    }

    /// Whether a script or task, or one of its nodes, has not been reported since the scheduler's restart, or its
    /// placeholder is moving. Its steps cannot be judged until then.
    #[must_use]
    pub fn is_script_unreported(&self, script: JobId, task: Option<u32>) -> bool {
        let is_unknown = || {
            let job = self.job(script)?.job()?;
            let subtask = subtask_of(job, task)?;
            Some(job.is_unknown(subtask, job.durable().entries.get(subtask.index())?.attempt))
        };
        self.holds(script).is_some_and(|holds| holds.keys().any(|node| self.expected.contains(node)))
            || is_unknown() == Some(true)
            || self.is_moving_placeholder(script)
    }

    /// The nodes of a script or task that runs on `node`, with its cores on each. That node is the first.
    #[must_use]
    pub fn nodes_of_script(&self, script: JobId, node: NodeId) -> Vec<(NodeId, u32)> {
        let Some(view) = self.job(script) else { return Vec::new() };
        let Some(options) = view.job().map(|job| &job.spec().options) else { return Vec::new() };
        if view.wants().holds.is_none() {
            let whole = self.nodes.get(&node).filter(|_| view.wants().nodes.exclusive);
            return vec![(node, whole.map_or(options.cores, |it| it.cores.all()))];
        }
        let mut own: Vec<_> =
            self.held(script).filter(|(id, _)| self.share_lane(script, node, *id)).collect();
        own.sort_by_key(|(id, _)| (*id != node, hostlist::order(self.name_of(*id))));
        own
    }

    #[must_use]
    pub fn cores_on(&self, id: JobId, node: NodeId) -> u32 {
        self.jobs.get(&id).map_or(0, |live| live.parts.cores_on(node))
    }

    /// Numbers a new step, or refuses one that its script has no room for even when it is idle.
    pub(super) fn admit_step(&self, job: &mut Submission) -> Result<(), String> {
        let (spec, wants) = (job.told.spec(), &mut *job.wants);
        let is_step = spec.options.is_step
            && spec.may_spread()
            && spec.needs.len() == spec.options.ranks as usize
            && (1..=spec.options.ranks).contains(&wants.nodes.nodes_min)
            && wants.holds.is_none();
        let (Some(id), Some(mut step), true) = (wants.allocation, wants.step.as_deref().cloned(), is_step)
        else {
            return Err("it is not a valid step of a script".to_owned());
        };
        let is_own = self
            .job(id)
            .is_some_and(|view| view.uid() == job.uid && view.phase() == crate::job::JobPhase::Running);
        let at = self.placement_of(id, step.task).filter(|_| is_own && !self.is_requeued(id));
        let at = at.ok_or("Job/step already completing or completed")?;
        step.number = self.steps.counts.get(&(id, step.task)).copied().unwrap_or(0);
        (step.cpus, step.devices) = match self.durable.allocations.contains_key(&id) {
            true => Default::default(),
            false => (at.cpus.clone(), at.devices.clone()),
        };
        wants.no_kill &= self.job(id).is_some_and(|script| script.wants().no_kill);
        let own = self.nodes_of_script(id, at.node);
        let is_own = |name: &String| own.iter().any(|(node, _)| self.name_of(*node) == name);
        let has_lost_node = self.durable.allocations.get(&id).is_some_and(|held| held.has_lost_node);
        // The script's variables still name a lost node. `place_step` decides if the step can do without it.
        let names_lost_node = has_lost_node && !wants.nodes.only.iter().all(is_own);
        wants.nodes.only.retain(|name| names_lost_node || is_own(name));
        let idle: Vec<_> = self.idle_pools(id, wants, &step).collect();
        if let Bind::Fixed(masks) = spec.bind() {
            let has_all = |pool: &Cores| {
                let cpus = pool.cpus(&pool.pick(pool.free()));
                masks.iter().all(|mask| mask.and(&cpus) == *mask)
            };
            if !idle.iter().all(|(_, pool)| has_all(pool)) {
                return Err("CPU binding outside of job step allocation".to_owned());
            }
        }
        let shares = Share::all(spec, wants, &step);
        if !names_lost_node && !fits(&shares, spec.options.oversubscribe, &idle) {
            return Err(NO_ROOM.to_owned());
        }
        wants.step = Some(Arc::new(step));
        Ok(())
    }

    /// The nodes that a step may use, in its order.
    fn named_nodes<'a>(&'a self, wants: &'a Wants) -> impl Iterator<Item = NodeId> + 'a {
        let mut seen = BTreeSet::new();
        wants
            .nodes
            .only
            .iter()
            .filter_map(|name| self.node_by_name(name))
            .filter(move |node| seen.insert(*node))
    }

    /// Copies of the script's pools on these nodes, with all cores free.
    fn idle_pools<'a>(
        &'a self,
        script: JobId,
        wants: &'a Wants,
        step: &'a StepWants,
    ) -> impl Iterator<Item = (NodeId, Cores)> + 'a {
        self.named_nodes(wants).filter_map(move |node| {
            let (cpus, devices) = match self.durable.allocations.get(&script) {
                Some(held) => (held.holds.get(&node)?, held.devices.get(&node).map_or(&[][..], |all| all)),
                None => (&step.cpus, &step.devices[..]),
            };
            let all = &self.nodes.get(&node).filter(|it| it.cores.all() > 0)?.cores;
            Some((node, all.shared(cpus, devices)))
        })
    }

    /// The key of a step's own core pools; `None` if the job uses the pools of its allocation.
    pub(super) fn pools_key(&self, id: JobId) -> Option<PoolsKey> {
        if self.steps.open.is_empty() {
            return None;
        }
        let (script, _, step) = self.step_wants(id)?;
        let holds = self.durable.jobs.get(&script.0).is_some_and(|kept| kept.wants.holds.is_some());
        (step.overlaps || !holds).then_some((script, step.overlaps.then_some(id)))
    }

    pub(super) fn has_steps_with_pools(&self, script: JobId) -> bool {
        let mut steps = self.steps.open.range(((script, None), 0)..=((script, Some(u32::MAX)), JobId::MAX));
        steps.any(|(_, id)| self.pools_key(*id).is_some())
    }

    /// Creates a step's own core pools on the nodes that have registered.
    pub(super) fn open_pools(&mut self, id: JobId) {
        let (Some(key), Some(((script, _), wants, step))) = (self.pools_key(id), self.step_wants(id)) else {
            return;
        };
        if self.steps.pools.get(&key).is_none_or(|pools| pools.len() < wants.nodes.only.len()) {
            let idle: Vec<_> = self.idle_pools(script, wants, step).collect();
            let pools = self.steps.pools.entry(key).or_default();
            idle.into_iter().for_each(|(node, pool)| _ = pools.entry(node).or_insert(pool));
        }
    }

    /// Gives a step all its cores, or none.
    pub(super) fn serve_step(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) -> Served {
        let spec = self.jobs.get(&id).and_then(|live| live.job.as_deref()).map(|job| job.spec());
        let (Some(((script, task), wants, step)), Some(spec)) = (self.step_wants(id), spec) else {
            return Served::Nothing;
        };
        let shares = Share::all(spec, wants, step);
        let is_left = |node: &NodeId| {
            self.durable.nodes.get(node).is_some_and(|seen| seen.up)
                && self.holds_node(script, *node)
                && self.task_has_node(script, task, *node)
                && !self.cannot_run(*node, id)
        };
        let left: BTreeSet<NodeId> = self.named_nodes(wants).filter(is_left).collect();
        let ready =
            self.named_nodes(wants).filter(|node| left.contains(node) && self.is_usable_for(id, *node));
        let pools = ready.filter_map(|node| Some((node, self.pool(id, node)?)));
        let Some(chosen) = choose(&shares, spec.options.oversubscribe, pools) else {
            let is_whole = |name: &String| self.node_by_name(name).is_some_and(|node| left.contains(&node));
            let is_whole = wants.nodes.only.iter().all(is_whole);
            // Admission has checked the fit, unless the script had lost a node.
            let is_checked =
                is_whole && self.durable.allocations.get(&script).is_none_or(|held| !held.has_lost_node);
            let may_fit = || {
                let idle = self.idle_pools(script, wants, step).filter(|(node, _)| left.contains(node));
                let idle: Vec<_> = idle.collect();
                // After a restart a node's size is unknown until it has registered.
                idle.len() < left.len() || fits(&shares, spec.options.oversubscribe, &idle)
            };
            if left.len() >= shares.len() && (is_checked || may_fit()) {
                return Served::Waits;
            }
            // A forgotten node has no number, so 0 stands for it.
            let lost = self.named_nodes(wants).find(|node| !left.contains(node)).unwrap_or(0);
            self.fail_waiting_step(now, id, (!is_whole).then_some(lost), out);
            return Served::Some;
        };
        let events = self.take_step_cores(now, id, &shares, |at| chosen.get(at).copied());
        self.step_job_all(now, id, events, out);
        Served::Some
    }

    /// Ends a step that can never start: for lack of this node, or else for its size.
    fn fail_waiting_step(&mut self, now: Tick, id: JobId, lost: Option<NodeId>, out: &mut Vec<Action>) {
        if let (Some(lost), Some(script)) = (lost, self.allocation_of(id))
            && self.interrupt_script(id, lost, out)
        {
            // The signal has to reach the script before its srun fails.
            self.stop_interrupted_runs(now, script, out);
        }
        let why = if lost.is_some() { "a node of its script has failed" } else { NO_ROOM };
        self.stop_job(now, id, StopReason::Error, why.to_owned(), out);
    }

    /// Takes the node shares for a step's tasks on one node again, after a restart of the scheduler. `nodes`: the node
    /// of each task.
    pub(super) fn take_step_cores_again(
        &mut self,
        now: Tick,
        id: JobId,
        node: NodeId,
        nodes: &[NodeId],
    ) -> Vec<JobEvent> {
        self.open_pools(id);
        let spec = self.job(id).and_then(|view| view.job()).map(Job::spec);
        let (Some((_, wants, step)), Some(spec)) = (self.step_wants(id), spec) else { return Vec::new() };
        let shares = Share::all(spec, wants, step);
        let own = crate::job::order::in_order(nodes).iter().position(|it| *it == node);
        let cores =
            own.and_then(|at| shares.get(at)?.cores_in(self.pool(id, node)?, spec.options.oversubscribe));
        self.take_step_cores(now, id, &shares, |at| {
            cores.filter(|_| own == Some(at)).map(|cores| (node, cores))
        })
    }

    /// Takes the cores of a step's shares. `chosen` returns the node and the number of cores of the share at an index.
    fn take_step_cores(
        &mut self,
        now: Tick,
        id: JobId,
        shares: &[Share],
        chosen: impl Fn(usize) -> Option<(NodeId, u32)>,
    ) -> Vec<JobEvent> {
        let Some((_, wants, step)) = self.step_wants(id) else { return Vec::new() };
        let runs =
            slurm::runs(shares.iter().map(|share| share.tasks).sum(), wants.nodes.nodes_min, step.plane);
        let (turn, is_shared) = (if step.overlaps { step.number } else { 0 }, step.resources.is_some());
        let (mut events, mut served) = (Vec::new(), BTreeSet::new());
        // Ranks get their slots in the order of the node shares, so each run of tasks is one node share.
        for (at, tasks) in runs {
            let Some(((node, all), share)) = chosen(at as usize).zip(shares.get(at as usize)) else {
                continue;
            };
            let count = (u64::from(all) * u64::from(tasks) / u64::from(share.tasks)).max(1) as u32;
            let Some(pool) = self.pool_mut(id, node).filter(|pool| pool.free() >= count) else { continue };
            let (cores, devices) = match (&share.devices.0, is_shared && !served.insert(at)) {
                (each, false) if !each.is_empty() => {
                    pool.pick_with(count, each, if is_shared { 1 } else { tasks })
                }
                _ if turn > 0 => (in_turn(pool, count, turn), Vec::new()),
                _ => (pool.pick(count), Vec::new()),
            };
            pool.stock.tie(&cores, devices);
            for mut event in self.take_part(now, id, node, &cores, 0).into_iter().flat_map(|part| part.1) {
                if let JobEvent::PartJoined(part) = &mut event {
                    part.ranks_max = Some(tasks);
                }
                events.push(event);
            }
        }
        events
    }

    /// Whether a step has devices that all its tasks on a node share.
    pub(super) fn shares_devices(&self, id: JobId) -> bool {
        self.step_wants(id).is_some_and(|(.., step)| step.resources.is_some())
    }

    pub(super) fn devices_of_step(&self, id: JobId, node: NodeId) -> Vec<Device> {
        let (Some(live), Some(pool)) = (self.jobs.get(&id), self.pool(id, node)) else { return Vec::new() };
        let parts = live.parts.iter().filter(|(_, part)| part.node == node);
        parts.flat_map(|(_, part)| pool.stock.tied_to(&part.has())).collect()
    }

    pub(super) fn enter_script(&mut self, id: JobId) {
        if let Some((script, ..)) = self.step_wants(id) {
            self.steps.open.insert((script, id));
            self.count_step(id);
        }
    }

    /// Keeps a step's number from being used again while its script runs.
    pub(super) fn count_step(&mut self, id: JobId) {
        let Some((script, _, step)) = self.step_wants(id) else { return };
        let next = step.number.saturating_add(1);
        if self.durable.jobs.get(&script.0).is_some_and(|kept| kept.over.is_none()) {
            let count = self.steps.counts.entry(script).or_default();
            *count = next.max(*count);
        }
    }

    /// Cleans up after an ended job: a step, or a script whose steps end with it.
    pub(super) fn leave_script(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        if let Some((script, ..)) = self.step_wants(id) {
            self.steps.open.remove(&(script, id));
            self.steps.pools.remove(&(script, Some(id)));
            if self.steps.of_run(script).next().is_none() {
                self.steps.pools.remove(&(script, None));
                self.allow_rerun(now, script.0, out);
            }
        }
        let counted = self.steps.counts.range((id, None)..=(id, Some(u32::MAX))).map(|(script, _)| *script);
        for script in counted.collect::<Vec<_>>() {
            self.end_steps(now, script, KILLED, out);
        }
    }

    /// Kills the steps and other jobs of an array's task whose attempt this decision ends.
    pub(super) fn stop_steps_of_task(
        &mut self,
        now: Tick,
        id: JobId,
        record: &Record,
        out: &mut Vec<Action>,
    ) {
        if let Record::Done { subtask, .. }
        | Record::AttemptFailed { subtask, .. }
        | Record::GivenUp { subtask, .. } = record
            && (!self.steps.counts.is_empty() || self.allocations.contains_key(&id))
            && let Some(array) = self.job(id).and_then(|view| view.job()?.spec().options.array.as_ref())
        {
            // No task is launched beside the steps of a lost run, and an allocation keeps their cores.
            let has_time = matches!(record, Record::GivenUp { .. }) && self.holds(id).is_some();
            let reason = if has_time { super::allocation::STOPPED } else { KILLED };
            self.end_steps(now, (id, array.index(*subtask)), reason, out);
        }
    }

    fn end_steps(&mut self, now: Tick, (id, task): Script, reason: StopReason, out: &mut Vec<Action>) {
        self.steps.counts.remove(&(id, task));
        // An allocation stops its jobs itself.
        let Some(index) = task else { return };
        // A rerun waits only for the steps of srun.
        let others = self.jobs_of_task(id, index).map(|job| (job, KILLED));
        let steps = self.steps.of_run((id, task)).map(|step| (step, reason));
        for (step, reason) in steps.chain(others).collect::<Vec<_>>() {
            self.stop_job(now, step, reason, format!("its task of array {id} has ended"), out);
        }
    }
}

/// Picks cores for an overlapping step. Successive steps start at different cores.
fn in_turn(pool: &Cores, count: u32, turn: u32) -> Vec<u32> {
    let mut free = pool.pick(pool.free());
    let first = turn as usize * count as usize % free.len();
    free.rotate_left(first);
    free.truncate(count as usize);
    free.sort_unstable();
    free
}
