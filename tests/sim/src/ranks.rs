//! A model of a starter's ranks: their launches, stops and ends.

use crate::faults::Plant;
use crate::run::{MS, SECOND, SIGKILL};
use crate::starter::{Context, Starter};
use crate::steps::{any_step, has_mpirun_aborted};
use crate::violation::Key;
use crate::work::SubmitCommand;
use dc_model::wire::{FromStarter, Known, KnownPhase, Launch};
use dc_model::{Attempt, LaunchStage, Outcome, ResultMeta, SubtaskId, Tick};

/// A script's end is saved if it is not acknowledged within this time.
const SAVE_AFTER: Tick = 20 * MS;

#[derive(Debug)]
pub struct Process {
    pub launch: Launch,
    /// When the process ends; `None` while it waits for the end of another attempt.
    pub ends: Option<Tick>,
    /// The signal by which dc stops the process.
    signal: Option<u8>,
    /// The step that this script waits for.
    pub step: Option<usize>,
    pub steps_left: u32,
}

impl Process {
    /// Lets a script submit its next step; returns whether it has one.
    fn begin_step(&mut self, key @ (script, _, attempt): Key, cx: &mut Context) -> bool {
        let Some(left) = self.steps_left.checked_sub(1) else { return false };
        (self.step, self.steps_left) = (Some(cx.jobs.len()), left);
        let nodes = &cx.checker.run(key).script_nodes;
        cx.jobs.push(any_step(cx.random, &cx.jobs[script], (script, attempt), nodes));
        true
    }

    /// Whether a script waits for a step.
    fn runs_on(&mut self, key: Key, cx: &mut Context) -> bool {
        let Some(step) = self.step else { return false };
        !has_mpirun_aborted(cx.checker, cx.jobs, step)
            && (!cx.jobs[step].is_over() || self.begin_step(key, cx))
    }
}

pub fn known(launch: &Launch, phase: KnownPhase) -> Known {
    let Launch { subtask, attempt, rank, .. } = *launch;
    Known { subtask, attempt, rank, cpus: launch.cpus.clone(), devices: Vec::new(), phase, from: None }
}

impl Starter {
    fn select(&self, wanted: impl Fn(&Process) -> bool) -> Vec<Key> {
        self.processes
            .values()
            .filter(|it| wanted(it))
            .map(|it| (self.job, it.launch.subtask, it.launch.attempt))
            .collect()
    }

    pub fn begun(&self) -> Vec<Key> {
        self.select(|process| process.ends.is_some())
    }

    fn has(&self, (subtask, attempt): (SubtaskId, Attempt)) -> bool {
        self.processes.get(&subtask).is_some_and(|process| process.launch.attempt == attempt)
    }

    pub fn launch(&mut self, mut launch: Launch, cx: &mut Context) {
        let Launch { subtask, attempt, .. } = launch;
        if self.fences.get(&subtask).is_some_and(|newest| *newest >= attempt) {
            return;
        }
        self.fences.insert(subtask, attempt);
        if !self.has_lease() {
            return self.report_end(&launch, Outcome::Signalled(SIGKILL), true, 0, cx);
        }
        if let Some(older) = self.processes.get(&subtask) {
            self.stop(subtask, older.launch.attempt, SIGKILL, cx);
        }
        launch.after = launch.after.filter(|ahead| self.has(*ahead));
        while launch.after.is_some()
            && let Some(next) = self.processes.values().find(|it| it.launch.after == launch.after)
        {
            launch.after = Some((next.launch.subtask, next.launch.attempt));
        }
        let waits = launch.after.is_some();
        self.processes.insert(
            subtask,
            Process { launch, ends: None, signal: None, step: None, steps_left: cx.jobs[self.job].steps },
        );
        if !waits {
            self.begin(subtask, cx);
        }
    }

    fn begin(&mut self, subtask: SubtaskId, cx: &mut Context) {
        let Some(process) = self.processes.get_mut(&subtask) else { return };
        let attempt = process.launch.attempt;
        let key = (self.job, subtask, attempt);
        if cx.starts_fail {
            cx.checker.count("starts failed");
            cx.checker.run(key).has_failed_to_start = true;
            return self.end(subtask, Outcome::NotLaunched { stage: LaunchStage::Directory, errno: 2 }, cx);
        }
        process.ends = Some(cx.clock + process.launch.cells * MS * cx.slowness_permille / 1000);
        cx.checker.on_start(key, cx.jobs);
        process.begin_step(key, cx);
        self.tell(FromStarter::Started { subtask, attempt, pid: 1, from: None }, None);
    }

    pub fn stop(&mut self, subtask: SubtaskId, attempt: Attempt, signal: u8, cx: &mut Context) {
        let from = self.paused_since().unwrap_or(cx.clock);
        let Some(process) = self.processes.get_mut(&subtask).filter(|it| it.launch.attempt == attempt) else {
            return;
        };
        process.signal = Some(signal);
        match &mut process.ends {
            Some(ends) if signal != SIGKILL => *ends = (*ends).min(from + cx.random.below(SECOND)),
            _ => self.end(subtask, Outcome::Signalled(signal), cx),
        }
    }

    pub fn drop_unstarted(&mut self, cx: &mut Context) {
        for (_, subtask, attempt) in self.select(|process| process.ends.is_none()) {
            self.stop(subtask, attempt, SIGKILL, cx);
        }
    }

    /// Ends the processes whose time has come.
    pub fn reap(&mut self, cx: &mut Context) {
        if self.paused_since().is_some() {
            return;
        }
        for key @ (job, subtask, _) in
            self.select(|process| process.ends.is_some_and(|ends| ends <= cx.clock))
        {
            let Some(process) = self.processes.get_mut(&subtask) else { continue };
            let outcome = if let Some(signal) = process.signal {
                Outcome::Signalled(signal)
            } else if process.runs_on(key, cx) {
                process.ends = Some(cx.clock + 2 * SECOND);
                continue;
            } else if !cx.jobs[job].work.kind.is_script()
                && cx.jobs[job].work.launcher == SubmitCommand::Dc
                && cx.random.chance(cx.rank_killed)
            {
                cx.checker.run(key).is_excused = true;
                if cx.plant == Plant::KilledEndedWell {
                    Outcome::Exited(0)
                } else {
                    Outcome::Signalled(SIGKILL)
                }
            } else {
                let status = if subtask.0 == 0 { cx.jobs[job].exits } else { 0 };
                cx.checker.run(key).exit = Some(status);
                cx.checker.run(key).has_lost_step = process
                    .step
                    .is_some_and(|it| ![Some(0), Some(cx.jobs[it].exits)].contains(&cx.jobs[it].status));
                Outcome::Exited(status)
            };
            self.end(subtask, outcome, cx);
        }
    }

    fn end(&mut self, subtask: SubtaskId, outcome: Outcome, cx: &mut Context) {
        let Some(Process { launch, ends, signal, .. }) = self.processes.remove(&subtask) else { return };
        cx.checker.on_halted((self.job, subtask, launch.attempt));
        self.report_end(&launch, outcome, signal.is_some(), ends.map_or(0, |_| launch.cells.max(1) * MS), cx);
        let follower =
            self.processes.iter_mut().find(|(_, it)| it.launch.after == Some((subtask, launch.attempt)));
        if let Some((&next, process)) = follower {
            process.launch.after = launch.after;
            if launch.after.is_none() {
                self.begin(next, cx);
            }
        }
    }

    fn report_end(
        &mut self,
        launch: &Launch,
        outcome: Outcome,
        stopped: bool,
        ran_ns: u64,
        cx: &mut Context,
    ) {
        let is_mistaken = cx.plant == Plant::LateEndAccepted && cx.random.chance(100);
        let (subtask, attempt) = (launch.subtask, Attempt(launch.attempt.0 + u32::from(is_mistaken)));
        let result = outcome.success().then_some(ResultMeta { len: 1, crc: attempt.0 });
        let report = FromStarter::Ended {
            subtask,
            attempt,
            outcome,
            ran_ns,
            stopped,
            checkpoint: None,
            progress_cells: 0,
            result,
            memory_short: false,
            usage: Default::default(),
        };
        self.ended.insert((subtask, attempt), cx.clock);
        self.tell(report, Some(known(launch, KnownPhase::Ended)));
        if !stopped && cx.jobs[self.job].work.kind.is_script() {
            self.save_due.get_or_insert(cx.clock + SAVE_AFTER);
        }
    }
}
