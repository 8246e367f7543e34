//! The steps of scripts: of dcrun, srun and mpirun. A script continues whatever its steps' statuses are, as most
//! scripts do, so only the scheduler can keep it from completing without its work.

use crate::checker::{AttemptTrace, InvariantChecker};
use crate::features::hook_checks;
use crate::features::moves::SimSaving;
use crate::random_jobs::{SimJob, random_work};
use crate::run::{ClusterSimulation, LEASE, SECOND};
use crate::violation::{ClusterViolation, SimAttemptKey};
use crate::work::{SimJobKind, SimSubmitCommand, SimWorkload};
use dc_job::job::SubtaskNeed;
use dc_model::cluster::{ClusterRecord, NodeRequest, StepRequest};
use dc_model::{JobId, NodeId, Record, StopReason, SubtaskId};
use dcsched::sim::SimRng;

/// The limit on reruns of a script, as in docs/design/cluster-states.md.
const RERUNS_MAX: u32 = 8;

/// Creates a random step for this run of a script, whose variables name `nodes`.
pub fn random_step(random: &mut SimRng, script: &SimJob, run: SimAttemptKey, mut nodes: &[String]) -> SimJob {
    let (_, cores) = script.nodes_and_cores().unwrap_or((1, 1));
    let task = if script.work.kind == SimJobKind::Array { Some(run.1.0) } else { None };
    let all = nodes.len() as u32;
    let (launcher, count, tasks, cores_each) = match random.below(10) {
        0..3 => {
            let (kind, most) = if random.chance(300) {
                (SimJobKind::Gang, (cores * all).into())
            } else {
                (SimJobKind::Plain, 4)
            };
            let mut step = SimJob::new(script.uid, random_work(random, kind, most));
            step.parent_run = Some(run);
            step.request.array_task = task;
            if script.saving == SimSaving::InSteps {
                step.saving = SimSaving::AtOnce;
                step.request.continues_in_rerun = true;
            }
            return step;
        }
        3..5 => {
            // Open MPI starts no daemon on the script's own node.
            if all > 1 && random.chance(500) {
                nodes = &nodes[1..];
            }
            (SimSubmitCommand::Mpirun, nodes.len() as u32, nodes.len() as u32, cores)
        }
        drawn => {
            let count = if random.chance(700) { all } else { random.between(1, all.into()) as u32 };
            let tasks = random.between(count.into(), (count * cores).into()) as u32;
            (if drawn < 7 { SimSubmitCommand::SrunMpi } else { SimSubmitCommand::Srun }, count, tasks, 1)
        }
    };
    let need = |_| SubtaskNeed { cells: random.between(1, 10_000), cores: cores_each, mem_bytes: 0 };
    let needs = (0..tasks).map(need).collect();
    let work = SimWorkload::gang(launcher, needs);
    let mut step = SimJob { parent_run: Some(run), ..SimJob::new(script.uid, work) };
    step.exit_status = if random.chance(100) { 3 } else { 0 };
    step.needed_bytes = script.needed_bytes;
    step.request.no_kill = random.chance(300);
    step.request.nodes = NodeRequest { nodes_min: count, only: nodes.to_vec(), ..NodeRequest::default() };
    let plane = u32::from(random.chance(200));
    step.request.step = Some(
        StepRequest { task, overlaps: launcher == SimSubmitCommand::Mpirun, plane, ..StepRequest::default() }
            .into(),
    );
    step
}

/// Whether mpirun has seen one of its daemons die. mpirun then exits without waiting for its step.
pub fn has_mpirun_aborted(checker: &InvariantChecker, jobs: &[SimJob], step: usize) -> bool {
    jobs[step].work.launcher == SimSubmitCommand::Mpirun
        && checker
            .attempts_of_job(step)
            .any(|(_, run)| run.has_started && run.is_excused && run.exit_status.is_none())
}

impl ClusterSimulation {
    /// The srun and mpirun steps of a script's run.
    fn slurm_steps(&self, run: SimAttemptKey) -> impl Iterator<Item = (usize, &SimJob)> {
        let is_its = move |job: &SimJob| job.parent_run == Some(run) && job.request.step.is_some();
        self.jobs.iter().enumerate().filter(move |(_, job)| is_its(job))
    }

    pub fn has_unfinished_steps(&self, run: SimAttemptKey) -> bool {
        self.slurm_steps(run).any(|(_, step)| !step.is_finished())
    }

    /// Records the nodes that a script's variables name, and checks that they are as many as it requested.
    pub fn check_script_nodes(&mut self, node: NodeId, id: JobId, key: SimAttemptKey) {
        let Some((world, checker)) = self.observe() else { return };
        let job = &world.jobs[key.0];
        let Some((node_count, _)) = job.nodes_and_cores() else { return };
        let task = if job.work.kind == SimJobKind::Array { Some(key.1.0) } else { None };
        let mut numbers = Vec::new();
        let mut names = Vec::new();
        for held in world.cluster.tables().nodes_of_script(id, task, node) {
            let Some(view) = world.cluster.tables().node(held.node) else { continue };
            numbers.push(held.node);
            names.push(view.name().to_owned());
        }
        // An salloc has got its list of nodes before the prologs, and before its placeholder moves.
        let may_be_short = job.request.is_interactive() && (world.faults.features.hooks || key.2.0 > 1);
        let is_whole = names.len() == node_count as usize || may_be_short;
        checker.require(is_whole, ClusterViolation::NodesMissing(key));
        checker.attempt_mut(key).script_nodes = names;
        hook_checks::check_launch(&world, checker, key, &numbers);
    }

    /// srun fails when its step is refused, and dcrun does without its gather. Other commands are repeated.
    pub fn on_refused(&mut self, request: u64) {
        let Some(job) = self.jobs.get_mut(request as usize) else { return };
        if job.gather.is_some() {
            self.checker.count("gathers refused");
        }
        job.is_abandoned |= job.request.step.is_some() || job.gather.is_some();
    }

    pub fn check_steps(&mut self, record: &ClusterRecord) {
        match *record {
            ClusterRecord::StepLost { job, subtask, attempt, .. } => {
                let Some(key) = self.job_index_of(job).map(|at| (at, subtask, attempt)) else { return };
                let has_cause = self.has_fault_hit_steps(key) && !self.jobs[key.0].request.no_kill;
                self.checker.count("scripts stopped for a lost step");
                self.checker.require(has_cause, ClusterViolation::StoppedWithoutFault(key));
                let run = self.checker.attempt_mut(key);
                (run.is_excused, run.is_stopped_for_step) = (true, true);
            }
            ClusterRecord::AllocationDrops { allocation, .. } => {
                let script = self.job_index_of(allocation);
                let runs = self.checker.attempts.iter_mut().filter(|(key, _)| Some(key.0) == script);
                runs.for_each(|(_, run)| run.has_lost_node = true);
            }
            ClusterRecord::NodeLost { node } => {
                let name = self
                    .scheduler
                    .as_ref()
                    .and_then(|it| Some(it.cluster.tables().node(node)?.name().to_owned()));
                let has_it = |names: &[String]| name.as_ref().is_some_and(|name| names.contains(name));
                self.checker
                    .attempts
                    .values_mut()
                    .for_each(|run| run.has_lost_node |= has_it(&run.script_nodes));
            }
            ClusterRecord::Job { job, record: Record::Done { subtask, attempt, .. } } => {
                if let Some(at) = self.job_index_of(job).filter(|at| self.jobs[*at].work.kind.is_script()) {
                    self.check_work_done((at, subtask, attempt));
                }
            }
            // The steps of a job that is stopped for good end with it.
            ClusterRecord::Job { job, record: Record::Stopping { reason } } => {
                let Some(at) = self.job_index_of(job) else { return };
                // A crash may lose this record after the ranks were stopped, and they then run again.
                let has_failed =
                    reason == StopReason::SubtaskFailed && self.jobs[at].work.kind == SimJobKind::Plain;
                if has_failed || reason == StopReason::TimeLimit || self.jobs[at].request.is_interactive() {
                    self.checker.excuse_attempts(|key, _| key.0 == at);
                }
                if let Some(script) = self.jobs[at].parent_run {
                    self.checker.scripts_of_stopped_steps.insert(at, script);
                }
            }
            _ => {}
        }
    }

    /// Whether a node of the script was lost, or a fault has hit a task of its steps.
    pub fn has_fault_hit_steps(&self, script: SimAttemptKey) -> bool {
        let mut tasks = self.slurm_steps(script).flat_map(|(step, _)| self.checker.attempts_of_job(step));
        // Nobody knows whether a launch had arrived: after a reboot, after two leases and a restart, or while
        // a wrong clock hides the time of the node's boot.
        let is_time_guessed =
            self.scheduler.as_ref().is_some_and(|it| it.cluster.tables().is_outage_length_estimated());
        let began = self.checker.attempts.get(&script).map_or(0, |run| run.ordered_at);
        let is_in_doubt = |task: &AttemptTrace| {
            let starts = self.scheduler_starts.iter().filter(|at| **at > task.ordered_at).count();
            // The scheduler learns of a reboot up to a lease later.
            let booted = self.nodes[task.node].booted;
            // After a pause only a step's submission is known to precede its launch.
            let has_rebooted =
                booted > 0 && (booted + LEASE > task.ordered_at || starts > 0 && booted > began);
            // A single restart is enough if the scheduler before it has extended the lease of the task's silent node.
            let last_contact = if starts > 1 { self.queue.now } else { self.last_scheduler_stop };
            let is_old = starts > 0 && last_contact > task.ordered_at + 2 * LEASE;
            // A slow registration makes the first boot look up to a second later.
            let is_early = booted == 0 && began < SECOND;
            !task.has_started && (has_rebooted || is_early || is_old || is_time_guessed)
        };
        self.checker.attempts.get(&script).is_some_and(|run| run.has_lost_node || run.is_excused)
            || tasks.any(|(_, task)| task.is_excused || task.has_failed_to_start || is_in_doubt(task))
    }

    /// Checks that every task of a completed script's steps ran to its end, unless a task failed by itself.
    fn check_work_done(&mut self, script: SimAttemptKey) {
        if self.jobs[script.0].request.no_kill && self.has_fault_hit_steps(script) {
            return self.checker.count("faults under --no-kill");
        }
        // A step that loses its starter fails, once its script has been rerun often.
        if script.2.0 > RERUNS_MAX && self.has_fault_hit_steps(script) {
            return self.checker.count("faults after the last rerun");
        }
        for (at, step) in self.slurm_steps(script).map(|(at, _)| (at, &self.jobs[at])).collect::<Vec<_>>() {
            let tasks = || self.checker.attempts_of_job(at);
            let has_failed = tasks()
                .any(|(_, task)| task.has_failed_to_start || task.exit_status.is_some_and(|it| it != 0));
            let is_done =
                |task| tasks().any(|(key, run)| key.1 == SubtaskId(task) && run.exit_status == Some(0));
            let is_whole = has_failed || (0..step.work.ranks).all(is_done);
            self.checker.require(is_whole, ClusterViolation::WorkMissing(script, at));
        }
    }
}
