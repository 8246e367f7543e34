//! A model of a starter's ranks: their launches, stops and ends.

use crate::faults::PlantedClusterBug;
use crate::features::{gathers, hook_checks, memory};
use crate::run::{MS, SECOND, SIGKILL};
use crate::starter::{SimStarter, SimStarterContext};
use crate::steps::{has_mpirun_aborted, random_step};
use crate::violation::SimAttemptKey;
use crate::work::SimSubmitCommand;
use dc_model::wire::{AttemptLaunch, EndReport, FromStarter, StarterAttempt, StarterAttemptPhase};
use dc_model::{Attempt, LaunchStage, Outcome, ResultMeta, SubtaskId, Tick, exit};

/// A script's end is saved if it is not acknowledged within this time.
const SAVE_END_AFTER: Tick = 20 * MS;

#[derive(Debug)]
pub struct SimProcess {
    pub launch: AttemptLaunch,
    /// When the process ends; `None` while it waits for the end of another attempt.
    pub ends_at: Option<Tick>,
    started_at: Tick,
    /// The signal by which dc stops the process.
    signal: Option<u8>,
    /// The step that this script waits for.
    pub step: Option<usize>,
    pub steps_left: u32,
}

impl SimProcess {
    /// Lets a script submit its next step; returns whether it has one.
    fn submit_next_step(&mut self, key: SimAttemptKey, cx: &mut SimStarterContext) -> bool {
        let Some(left) = self.steps_left.checked_sub(1) else { return false };
        (self.step, self.steps_left) = (Some(cx.jobs.len()), left);
        let nodes = &cx.checker.attempt_mut(key).script_nodes;
        cx.jobs.push(random_step(cx.random, &cx.jobs[key.0], key, nodes));
        true
    }

    /// Whether a script waits for a step.
    fn is_waiting_for_step(&mut self, key: SimAttemptKey, cx: &mut SimStarterContext) -> bool {
        let Some(step) = self.step else { return false };
        !has_mpirun_aborted(cx.checker, cx.jobs, step)
            && (!cx.jobs[step].is_finished() || self.submit_next_step(key, cx))
    }
}

pub fn known_attempt(launch: &AttemptLaunch, phase: StarterAttemptPhase) -> StarterAttempt {
    let AttemptLaunch { subtask, attempt, rank, .. } = *launch;
    StarterAttempt {
        subtask,
        attempt,
        rank,
        cpus: launch.usable_cpus(),
        devices: Vec::new(),
        phase,
        from: None,
    }
}

impl SimStarter {
    fn select_attempts(&self, wanted: impl Fn(&SimProcess) -> bool) -> Vec<SimAttemptKey> {
        self.processes
            .values()
            .filter(|it| wanted(it))
            .map(|it| (self.job, it.launch.subtask, it.launch.attempt))
            .collect()
    }

    pub fn started_attempts(&self) -> Vec<SimAttemptKey> {
        self.select_attempts(|process| process.ends_at.is_some())
    }

    fn has_attempt(&self, (subtask, attempt): (SubtaskId, Attempt)) -> bool {
        self.processes.get(&subtask).is_some_and(|process| process.launch.attempt == attempt)
    }

    pub fn launch(&mut self, mut launch: AttemptLaunch, cx: &mut SimStarterContext) {
        let AttemptLaunch { subtask, attempt, .. } = launch;
        if self.newest_attempts.get(&subtask).is_some_and(|newest| *newest >= attempt) {
            return;
        }
        self.newest_attempts.insert(subtask, attempt);
        if !self.has_lease() {
            cx.checker.attempt_mut((self.job, subtask, attempt)).is_excused = true;
            return self.report_end(&launch, Outcome::Signalled(SIGKILL), true, 0, cx);
        }
        if let Some(older) = self.processes.get(&subtask) {
            self.stop(subtask, older.launch.attempt, SIGKILL, cx);
        }
        launch.predecessor = launch.predecessor.filter(|ahead| self.has_attempt(*ahead));
        while launch.predecessor.is_some()
            && let Some(next) = self.processes.values().find(|it| it.launch.predecessor == launch.predecessor)
        {
            launch.predecessor = Some((next.launch.subtask, next.launch.attempt));
        }
        let waits = launch.predecessor.is_some();
        self.processes.insert(
            subtask,
            SimProcess {
                launch,
                ends_at: None,
                started_at: 0,
                signal: None,
                step: None,
                steps_left: cx.jobs[self.job].steps_per_run,
            },
        );
        if !waits {
            self.start_process(subtask, cx);
        }
    }

    fn start_process(&mut self, subtask: SubtaskId, cx: &mut SimStarterContext) {
        let Some(process) = self.processes.get_mut(&subtask) else { return };
        let attempt = process.launch.attempt;
        let key = (self.job, subtask, attempt);
        if cx.starts_fail {
            cx.checker.count("starts failed");
            cx.checker.attempt_mut(key).has_failed_to_start = true;
            return self.end_process(
                subtask,
                Outcome::NotLaunched { stage: LaunchStage::Directory, errno: 2 },
                cx,
            );
        }
        process.ends_at = Some(cx.clock + process.launch.cells * MS * cx.slowness_permille / 1000);
        process.started_at = cx.clock;
        cx.checker.on_start(key, cx.jobs);
        memory::check_start(cx.checker, cx.jobs, key, cx.memory_bytes);
        if let Some(hooks) = cx.hooks {
            hook_checks::check_start(hooks, cx.checker, cx.jobs, key, &process.launch.cpus, cx.now);
        }
        process.submit_next_step(key, cx);
        self.send_report(FromStarter::Started { subtask, attempt, pid: 1, from: None }, None);
    }

    pub fn stop(&mut self, subtask: SubtaskId, attempt: Attempt, signal: u8, cx: &mut SimStarterContext) {
        let from = self.paused_since().unwrap_or(cx.clock);
        let Some(process) = self.processes.get_mut(&subtask).filter(|it| it.launch.attempt == attempt) else {
            return;
        };
        process.signal = Some(signal);
        cx.checker.attempt_mut((self.job, subtask, attempt)).is_killed |= signal == SIGKILL;
        match &mut process.ends_at {
            Some(ends) if signal != SIGKILL => *ends = (*ends).min(from + cx.random.below(SECOND)),
            _ => self.end_process(subtask, Outcome::Signalled(signal), cx),
        }
    }

    pub fn drop_unstarted(&mut self, cx: &mut SimStarterContext) {
        for (_, subtask, attempt) in self.select_attempts(|process| process.ends_at.is_none()) {
            self.stop(subtask, attempt, SIGKILL, cx);
        }
    }

    /// Ends the processes whose time has come.
    pub fn reap(&mut self, cx: &mut SimStarterContext) {
        if self.paused_since().is_some() {
            return;
        }
        for key @ (job, subtask, _) in
            self.select_attempts(|process| process.ends_at.is_some_and(|ends| ends <= cx.clock))
        {
            let Some(process) = self.processes.get_mut(&subtask) else { continue };
            let outcome = if let Some(signal) = process.signal {
                Outcome::Signalled(signal)
            } else if process.is_waiting_for_step(key, cx)
                || cx.jobs[job].client.dies_at.is_some()
                || gathers::is_asleep(cx.jobs, job)
            {
                process.ends_at = Some(cx.clock + 2 * SECOND);
                continue;
            } else if process.launch.resources.mem_bytes < cx.jobs[job].needed_bytes
                && cx.jobs[job].steps_per_run == 0
            {
                cx.checker.attempt_mut(key).exit_status = Some(exit::OUT_OF_MEMORY);
                cx.checker.attempt_mut(key).is_out_of_memory = true;
                if let Some(script) = cx.jobs[job].parent_run {
                    cx.checker.count("steps' tasks out of memory");
                    cx.checker.attempt_mut(script).is_out_of_memory = true;
                }
                Outcome::OutOfMemory
            } else if !cx.jobs[job].work.kind.is_script()
                && cx.jobs[job].work.launcher == SimSubmitCommand::Dc
                && cx.random.chance(cx.rank_killed)
            {
                cx.checker.attempt_mut(key).is_excused = true;
                if cx.planted_bug == PlantedClusterBug::KilledReportedAsSuccess {
                    Outcome::Exited(0)
                } else {
                    Outcome::Signalled(SIGKILL)
                }
            } else {
                let status = if subtask.0 == 0 { cx.jobs[job].exit_status } else { 0 };
                cx.checker.attempt_mut(key).exit_status = Some(status);
                cx.checker.attempt_mut(key).has_lost_step = cx.jobs.iter().any(|step| {
                    step.parent_run == Some(key) && ![Some(0), Some(step.exit_status)].contains(&step.status)
                });
                Outcome::Exited(status)
            };
            self.end_process(subtask, outcome, cx);
        }
    }

    fn end_process(&mut self, subtask: SubtaskId, outcome: Outcome, cx: &mut SimStarterContext) {
        let Some(SimProcess { launch, ends_at, started_at, signal, .. }) = self.processes.remove(&subtask)
        else {
            return;
        };
        cx.checker.on_halted((self.job, subtask, launch.attempt));
        let ran_ns = match ends_at {
            None => 0,
            // `--retry-mem` tells from the run time whether a run began before the last raise.
            Some(_) if cx.jobs[self.job].needed_bytes > 0 => (cx.clock - started_at).max(1),
            Some(_) => launch.cells.max(1) * MS,
        };
        self.report_end(&launch, outcome, signal.is_some(), ran_ns, cx);
        let successor = self
            .processes
            .iter_mut()
            .find(|(_, it)| it.launch.predecessor == Some((subtask, launch.attempt)));
        if let Some((&next, process)) = successor {
            process.launch.predecessor = launch.predecessor;
            if launch.predecessor.is_none() {
                self.start_process(next, cx);
            }
        }
    }

    fn report_end(
        &mut self,
        launch: &AttemptLaunch,
        outcome: Outcome,
        stopped: bool,
        ran_ns: u64,
        cx: &mut SimStarterContext,
    ) {
        let is_mistaken = cx.planted_bug == PlantedClusterBug::LateEndAccepted && cx.random.chance(100);
        let (subtask, attempt) = (launch.subtask, Attempt(launch.attempt.0 + u32::from(is_mistaken)));
        let result = outcome.is_success().then_some(ResultMeta { len: 1, crc: attempt.0 });
        let report = FromStarter::Ended(EndReport {
            subtask,
            attempt,
            outcome,
            ran_ns,
            stopped,
            checkpoint: None,
            progress_cells: 0,
            result,
            oom_seen: false,
            usage: Default::default(),
        });
        self.end_times.insert((subtask, attempt), cx.clock);
        self.send_report(report, Some(known_attempt(launch, StarterAttemptPhase::Ended)));
        if !stopped && cx.jobs[self.job].work.kind.is_script() {
            self.save_deadline.get_or_insert(cx.clock + SAVE_END_AFTER);
        }
    }
}
