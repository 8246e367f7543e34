//! Reports an srun step as Slurm does: task messages, exit status, and the options that end the step early.

use super::{Driver, Front};
use dc_client::replica::Ended;
use dc_model::cluster::StepWants;

use dc_model::wire::FromStarter;
use dc_model::{GiveUp, LaunchStage, Outcome, Record, StopReason, exit};
use dc_sys::files::shown;
use nix::errno::Errno;
use nix::libc::{SIGKILL, SIGTERM};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Tasks that fail within this time share a message.
const TOGETHER_NS: u64 = 200_000_000;
/// Slurm's status for its own errors.
const FAILED: u8 = 1;

#[derive(Clone, PartialEq, Debug)]
pub struct StepView {
    pub wants: Arc<StepWants>,
    /// The value of `SLURM_JOB_ID`.
    pub job: u64,
    pub on_failure: OnFailure,
    /// `--wait`: the other tasks are killed this long after the first has ended.
    pub wait_ns: Option<u64>,
    /// `--immediate`: how long the step may wait for cores.
    pub patience_ns: Option<u64>,
    pub is_quiet: bool,
    /// `--no-kill`: the tasks on other nodes outlive a lost one.
    pub no_kill: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnFailure {
    GoOn,
    /// `--kill-on-bad-exit`.
    Terminate,
}

#[derive(Default, Debug)]
pub(super) struct Tasks {
    has_launched: bool,
    has_told_waits: bool,
    /// How each task has ended; `None` if it was killed because an MPI rank had failed.
    ends: BTreeMap<u32, Option<Outcome>>,
    first_end_ns: Option<u64>,
    /// Task failures not yet printed, by host and message, and when to print them.
    untold: BTreeMap<(String, String), Vec<u32>>,
    tell_ns: Option<u64>,
    /// The signal with which the step is to be stopped.
    stop: Option<i32>,
    is_stopped: bool,
    has_mpi_failed: bool,
}

/// Returns whether a signal killed the task, and the status that a shell would see.
fn status(outcome: Outcome) -> (bool, u8) {
    match outcome {
        Outcome::Signalled(_) => (true, outcome.status()),
        Outcome::NotLaunched { stage: LaunchStage::Exec, errno } => (false, errno as u8),
        Outcome::OutOfMemory | Outcome::Exited(_) | Outcome::NotLaunched { .. } => {
            (false, outcome.own_status().unwrap_or(FAILED))
        }
    }
}

fn text(outcome: Outcome) -> String {
    match outcome {
        Outcome::Signalled(signal) => dc_host::process::calls::signal_text(signal),
        Outcome::OutOfMemory => "Out Of Memory".to_owned(),
        Outcome::NotLaunched { stage, .. }
            if stage != LaunchStage::Exec && outcome.own_status().is_none() =>
        {
            outcome.to_string()
        }
        _ => format!("Exited with exit code {}", status(outcome).1),
    }
}

impl Front {
    /// Applies a starter's report to the step. Returns true if the report needs no further handling.
    pub(super) fn take_for_step(&mut self, node: u32, report: &FromStarter) -> bool {
        let Some(&StepView { on_failure, job, .. }) = self.view.step.as_ref() else { return false };
        match *report {
            FromStarter::Ended { subtask, outcome, stopped, .. } => {
                let is_mpi = self.step.has_mpi_failed || !self.record.options.failure.keep_going;
                let is_victim =
                    stopped && is_mpi && self.step.ends.values().flatten().any(|it| !it.success());
                self.on_task_ended(subtask.0, node, outcome, is_victim);
                if !outcome.success() && on_failure == OnFailure::Terminate {
                    self.step.stop.get_or_insert(SIGTERM);
                }
                false
            }
            FromStarter::Notice { ref text } if text == dc_starter::STEP_FAILS => {
                self.step.has_mpi_failed = true;
                true
            }
            // The scheduler names a step by a number of its own, which srun's user does not know.
            FromStarter::Refused { ref text } if text.starts_with("job ") => {
                let Some((_, why)) = text.split_once(" has failed: ") else { return false };
                self.say(format!("error: the step of job {job} has failed: {why}"));
                true
            }
            _ => false,
        }
    }

    fn on_task_ended(&mut self, task: u32, node: u32, outcome: Outcome, is_victim: bool) {
        let now_ns = self.now_ns();
        if self.step.ends.contains_key(&task) {
            return;
        }
        self.step.ends.insert(task, (!is_victim).then_some(outcome));
        self.step.first_end_ns.get_or_insert(now_ns);
        if outcome.success() {
            return;
        }
        if self.step.has_mpi_failed && self.record.options.failure.keep_going {
            self.step.stop = Some(SIGKILL);
        }
        if outcome == Outcome::NODE_FAILED {
            return self.tell_node_failure(node);
        }
        if let Outcome::NotLaunched { stage: LaunchStage::Exec, errno } = outcome {
            let program =
                self.record.argv.first().map(|name| String::from_utf8_lossy(name)).unwrap_or_default();
            let line = format!("error: execve(): {}: {}", shown(&*program), Errno::from_raw(errno).desc());
            self.say_once(line);
        }
        self.step.untold.entry((self.job.host(node).to_owned(), text(outcome))).or_default().push(task);
        self.step.tell_ns.get_or_insert(now_ns + TOGETHER_NS);
    }

    fn tell_node_failure(&mut self, node: u32) {
        self.say_once(format!("error: Node failure on {}", self.job.host(node)));
    }

    pub(super) fn note_for_step(&mut self, record: &Record, ended: Option<Ended>) {
        let Some(view) = &self.view.step else { return };
        let job = view.job;
        match (record, ended) {
            (Record::Launched { .. }, _) => {
                let is_first = !std::mem::replace(&mut self.step.has_launched, true);
                if is_first && self.step.has_told_waits {
                    self.say(format!("Step created for job {job}"));
                }
            }
            // Reports may be missed while the scheduler is away.
            (Record::AttemptFailed { subtask, outcome, .. }, Some(Ended { lane, .. })) => {
                self.on_task_ended(subtask.0, lane.node, *outcome, false);
            }
            (
                Record::GivenUp { why: GiveUp::NodeLost | GiveUp::StarterLost, subtask, .. },
                Some(Ended { lane, .. }),
            ) if !self.step.ends.contains_key(&subtask.0) && !self.job.is_surviving_node(lane.node) => {
                self.tell_node_failure(lane.node);
            }
            (Record::Stopping { reason: StopReason::TimeLimit }, _) => {
                self.say(format!("error: *** STEP OF JOB {job} CANCELLED DUE TO TIME LIMIT ***"));
            }
            (Record::Stopping { reason: StopReason::Signal(_) }, _) if !self.is_stop_own() => {
                self.say(format!("error: *** STEP OF JOB {job} CANCELLED ***"));
            }
            _ => {}
        }
    }

    /// Whether srun has stopped its step itself, for a failed task or by an option.
    fn is_stop_own(&self) -> bool {
        self.step.is_stopped || self.step.stop.is_some()
    }

    /// Prints Slurm's message that the step is waiting for resources.
    pub fn tell_step_waits(&mut self) {
        let Some(view) = self.view.step.as_ref().filter(|view| !view.is_quiet && !self.step.has_launched)
        else {
            return;
        };
        if !std::mem::replace(&mut self.step.has_told_waits, true) {
            self.say(format!(
                "Job {} step creation temporarily disabled, retrying (Requested nodes are busy)",
                view.job
            ));
        }
    }

    /// The deadline of `--wait` or of `--immediate`.
    fn step_limit_ns(&self) -> Option<u64> {
        let view = self.view.step.as_ref().filter(|_| !self.step.is_stopped)?;
        match self.step.has_launched {
            true => Some(self.step.first_end_ns?.saturating_add(view.wait_ns?)),
            false => view.patience_ns,
        }
    }

    pub(super) fn step_due_ns(&self) -> Option<u64> {
        let stop_ns = self.step.stop.filter(|_| !self.step.is_stopped).map(|_| 0);
        let is_open = !matches!(self.job.durable().phase, dcsched_core::job::JobPhase::Ended(_));
        [self.step.tell_ns, self.step_limit_ns(), stop_ns].into_iter().flatten().min().filter(|_| is_open)
    }

    fn tell_tasks(&mut self) {
        crate::run::pty::restore();
        self.step.tell_ns = None;
        for ((host, text), mut tasks) in std::mem::take(&mut self.step.untold) {
            let s = if tasks.len() == 1 { "" } else { "s" };
            tasks.sort_unstable();
            let range = |run: &[u32]| match run {
                [first, .., last] => format!("{first}-{last}"),
                _ => run[0].to_string(),
            };
            let list = tasks.chunk_by(|a, b| a + 1 == *b).map(range).collect::<Vec<_>>().join(",");
            self.say(format!("error: {host}: task{s} {list}: {text}"));
        }
    }

    /// Finishes the step and returns srun's exit status; `None` if this is no step. `own` is the status that dcrun
    /// would have.
    pub fn end_step(&mut self, own: u8) -> Option<u8> {
        self.view.step.as_ref()?;
        self.tell_tasks();
        self.say_unsaid();
        // As in Slurm, a signal takes precedence over any exit code.
        let worst = self.step.ends.values().flatten().map(|outcome| status(*outcome)).max();
        let is_whole = self.step.ends.len() == self.record.options.ranks as usize;
        Some(match (worst.map_or(exit::OK, |(_, status)| status), own) {
            (exit::OK, exit::DC_ERROR) => FAILED,
            (exit::OK, own) if own == exit::BROKEN_PIPE || !is_whole => own,
            (status, _) => status,
        })
    }
}

/// Prints the step's due messages, and stops the step if a failure or deadline requires it.
pub fn mind_step(driver: &mut impl Driver) {
    let front = driver.front();
    let now_ns = front.now_ns();
    if front.step.tell_ns.is_some_and(|due| due <= now_ns) {
        front.tell_tasks();
    }
    let mut reason = front.step.stop.map(|signal| StopReason::Signal(signal as u8));
    if front.step_limit_ns().is_some_and(|due| due <= now_ns) {
        let waited_s = front.view.step.as_ref().and_then(|view| view.wait_ns).unwrap_or(0) / 1_000_000_000;
        let (text, why) = match front.step.has_launched {
            true => (format!("First task exited {waited_s}s ago"), StopReason::Signal(SIGKILL as u8)),
            false => ("error: Unable to create step: Requested nodes are busy".to_owned(), StopReason::Error),
        };
        front.say(text);
        reason = Some(why);
    }
    if let Some(reason) = reason.filter(|_| !front.step.is_stopped) {
        front.step.is_stopped = true;
        driver.stop(reason);
    }
}
