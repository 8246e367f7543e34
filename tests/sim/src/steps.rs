//! The steps of scripts: of dcrun, srun and mpirun. A script continues whatever its steps' statuses are, as most
//! scripts do, so only the scheduler can keep it from completing without its work.

use crate::any::{Wanted, any_work};
use crate::check::{Checker, Run};
use crate::run::{LEASE, World};
use crate::violation::{Key, Violation};
use crate::work::{Kind, SubmitCommand, Work};
use dc_model::cluster::{ClusterRecord, NodeWants, StepWants};
use dc_model::{Attempt, Record, SubtaskId};
use dcsched::sim::Random;
use dcsched_core::job::Need;

/// The limit on reruns of a script, as in docs/design/cluster-states.md.
const RERUNS_MAX: u32 = 8;

/// Creates a random step for this run of a script, whose variables name `nodes`.
pub fn any_step(random: &mut Random, script: &Wanted, run: (usize, Attempt), mut nodes: &[String]) -> Wanted {
    let cores = script.wants.holds.as_ref().map_or(1, |holds| holds.cores);
    let all = nodes.len() as u32;
    let (launcher, count, tasks, cores_each) = match random.below(10) {
        0..3 => {
            let (kind, most) =
                if random.chance(300) { (Kind::Gang, (cores * all).into()) } else { (Kind::Plain, 4) };
            return Wanted { step_of: Some(run), ..Wanted::new(script.uid, any_work(random, kind, most)) };
        }
        3..5 => {
            // Open MPI starts no daemon on the script's own node.
            if all > 1 && random.chance(500) {
                nodes = &nodes[1..];
            }
            (SubmitCommand::Mpirun, nodes.len() as u32, nodes.len() as u32, cores)
        }
        drawn => {
            let count = if random.chance(700) { all } else { random.between(1, all.into()) as u32 };
            let tasks = random.between(count.into(), (count * cores).into()) as u32;
            (if drawn < 7 { SubmitCommand::SrunMpi } else { SubmitCommand::Srun }, count, tasks, 1)
        }
    };
    let need = |_| Need { cells: random.between(1, 10_000), cores: cores_each, mem_bytes: 0 };
    let needs = (0..tasks).map(need).collect();
    let work = Work { kind: Kind::Gang, launcher, ranks: tasks, ranks_min: tasks, needs };
    let mut step = Wanted { step_of: Some(run), ..Wanted::new(script.uid, work) };
    step.exits = if random.chance(100) { 3 } else { 0 };
    step.wants.no_kill = random.chance(300);
    step.wants.nodes = NodeWants { nodes_min: count, only: nodes.to_vec(), ..NodeWants::default() };
    let plane = u32::from(random.chance(200));
    step.wants.step =
        Some(StepWants { overlaps: launcher == SubmitCommand::Mpirun, plane, ..StepWants::default() }.into());
    step
}

/// Whether mpirun has seen one of its daemons die. mpirun then exits without waiting for its step.
pub fn has_mpirun_aborted(checker: &Checker, jobs: &[Wanted], step: usize) -> bool {
    jobs[step].work.launcher == SubmitCommand::Mpirun
        && checker.of_job(step).any(|(_, run)| run.has_begun && run.is_excused && run.exit.is_none())
}

impl World {
    /// The srun and mpirun steps of a script's run.
    fn slurm_steps(&self, (script, _, attempt): Key) -> impl Iterator<Item = (usize, &Wanted)> {
        let is_its = move |job: &Wanted| job.step_of == Some((script, attempt)) && job.wants.step.is_some();
        self.jobs.iter().enumerate().filter(move |(_, job)| is_its(job))
    }

    pub fn has_open_steps(&self, run: Key) -> bool {
        self.slurm_steps(run).any(|(_, step)| !step.is_over())
    }

    /// Records the nodes that a script's variables name, and checks that they are as many as it requested.
    pub fn check_script_nodes(&mut self, node: u32, id: u64, key: Key) {
        let (Some(scheduler), Some(holds)) = (&self.scheduler, &self.jobs[key.0].wants.holds) else { return };
        let cluster = &scheduler.cluster;
        let nodes = cluster.nodes_of_script(id, node).into_iter().filter_map(|(node, _)| cluster.node(node));
        let names: Vec<_> = nodes.map(|node| node.name().to_owned()).collect();
        self.checker.require(names.len() == holds.nodes.nodes_min as usize, Violation::NodesMissing(key));
        self.checker.run(key).script_nodes = names;
    }

    /// srun fails when its step is refused. Other commands are repeated.
    pub fn on_refused(&mut self, request: u64) {
        if let Some(step) = self.jobs.get_mut(request as usize).filter(|job| job.wants.step.is_some()) {
            step.is_abandoned = true;
        }
    }

    pub fn check_steps(&mut self, record: &ClusterRecord) {
        match *record {
            ClusterRecord::StepLost { job, subtask, attempt, .. } => {
                let Some(key) = self.index_of(job).map(|at| (at, subtask, attempt)) else { return };
                let has_cause = self.has_fault_hit_steps(key) && !self.jobs[key.0].wants.no_kill;
                self.checker.count("scripts stopped for a lost step");
                self.checker.require(has_cause, Violation::StoppedInVain(key));
                let run = self.checker.run(key);
                (run.is_excused, run.is_stopped_for_step) = (true, true);
            }
            ClusterRecord::AllocationDrops { allocation, .. } => {
                let script = self.index_of(allocation);
                let runs = self.checker.runs.iter_mut().filter(|(key, _)| Some(key.0) == script);
                runs.for_each(|(_, run)| run.has_lost_node = true);
            }
            ClusterRecord::NodeLost { node } => {
                let name =
                    self.scheduler.as_ref().and_then(|it| Some(it.cluster.node(node)?.name().to_owned()));
                let has_it = |names: &[String]| name.as_ref().is_some_and(|name| names.contains(name));
                self.checker.runs.values_mut().for_each(|run| run.has_lost_node |= has_it(&run.script_nodes));
            }
            ClusterRecord::Job { job, record: Record::Done { subtask, attempt, .. } } => {
                if let Some(at) = self.index_of(job).filter(|at| self.jobs[*at].work.kind == Kind::Script) {
                    self.check_work_done((at, subtask, attempt));
                }
            }
            _ => {}
        }
    }

    /// Whether a node of the script was lost, or a fault has hit a task of its steps.
    pub fn has_fault_hit_steps(&self, script: Key) -> bool {
        let mut tasks = self.slurm_steps(script).flat_map(|(step, _)| self.checker.of_job(step));
        // Nobody knows whether a launch had arrived: after a reboot, after two leases and several schedulers, or while
        // a wrong clock hides the time of the node's boot.
        let is_time_guessed = self.scheduler.as_ref().is_some_and(|it| it.cluster.is_time_guessed());
        let is_in_doubt = |task: &Run| {
            let starts = self.scheduler_starts.iter().filter(|at| **at > task.ordered).count();
            // The scheduler learns of a reboot up to a lease later.
            let booted = self.nodes[task.node].booted;
            let has_rebooted = booted > 0 && booted + LEASE > task.ordered;
            let is_old = starts > 1 && self.queue.now > task.ordered + 2 * LEASE;
            !task.has_begun && (has_rebooted || is_old || is_time_guessed)
        };
        self.checker.runs.get(&script).is_some_and(|run| run.has_lost_node || run.is_excused)
            || tasks.any(|(_, task)| task.is_excused || task.has_failed_to_start || is_in_doubt(task))
    }

    /// Checks that every task of a completed script's steps ran to its end, unless a task failed by itself.
    fn check_work_done(&mut self, script: Key) {
        if self.jobs[script.0].wants.no_kill && self.has_fault_hit_steps(script) {
            return self.checker.count("faults under --no-kill");
        }
        // A step that loses its starter fails, once its script has been rerun often.
        if script.2.0 > RERUNS_MAX && self.has_fault_hit_steps(script) {
            return self.checker.count("faults after the last rerun");
        }
        for (at, step) in self.slurm_steps(script).map(|(at, _)| (at, &self.jobs[at])).collect::<Vec<_>>() {
            let tasks = || self.checker.of_job(at);
            let has_failed =
                tasks().any(|(_, task)| task.has_failed_to_start || task.exit.is_some_and(|it| it != 0));
            let is_done = |task| tasks().any(|(key, run)| key.1 == SubtaskId(task) && run.exit == Some(0));
            let is_whole = has_failed || (0..step.work.ranks).all(is_done);
            self.checker.require(is_whole, Violation::WorkMissing(script, at));
        }
    }
}
