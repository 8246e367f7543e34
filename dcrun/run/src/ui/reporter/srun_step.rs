//! Reports an srun step as Slurm does: task messages, exit status, and the options that end the step early.

use super::{JobControl, Reporter};
use crate::request::srun_step::{SrunStepOptions, TaskFailurePolicy};
use dc_client::replica::ReplicaEndedAttempt;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{CpuSet, GiveUp, LaunchStage, Outcome, Record, StopReason, exit};
use dc_sys::files::escaped;
use nix::errno::Errno;
use nix::libc::{SIGKILL, SIGTERM};
use std::collections::BTreeMap;

/// Tasks of an srun step that fail within this time are reported in one message.
const FAILURE_GROUPING_NS: u64 = 200_000_000;
/// The exit status that srun uses for its own errors.
const SLURM_ERROR_STATUS: u8 = 1;

#[derive(Default, Debug)]
pub(super) struct SrunStepState {
    has_launched: bool,
    has_reported_waiting: bool,
    /// How each task has ended; `None` if it was killed because an MPI rank had failed.
    task_outcomes: BTreeMap<u32, Option<Outcome>>,
    first_end_ns: Option<u64>,
    /// Task failures not yet printed, by host and message, and when to print them.
    unreported_failures: BTreeMap<(String, String), Vec<u32>>,
    report_due_ns: Option<u64>,
    /// The signal with which the step is to be stopped.
    stop_signal: Option<i32>,
    is_stopped: bool,
    has_mpi_failed: bool,
}

/// Returns whether a signal killed the task, and the status that a shell would see.
fn task_exit_status(outcome: Outcome) -> (bool, u8) {
    match outcome {
        Outcome::Signalled(_) => (true, outcome.exit_status()),
        Outcome::NotLaunched { stage: LaunchStage::Exec, errno } => (false, errno as u8),
        Outcome::OutOfMemory | Outcome::Exited(_) | Outcome::NotLaunched { .. } => {
            (false, outcome.program_exit_status().unwrap_or(SLURM_ERROR_STATUS))
        }
    }
}

fn task_failure_text(outcome: Outcome) -> String {
    match outcome {
        Outcome::Signalled(signal) => dc_host::process::syscalls::signal_text(signal),
        Outcome::OutOfMemory => "Out Of Memory".to_owned(),
        Outcome::NotLaunched { stage, .. }
            if stage != LaunchStage::Exec && outcome.program_exit_status().is_none() =>
        {
            outcome.to_string()
        }
        _ => format!("Exited with exit code {}", task_exit_status(outcome).1),
    }
}

/// A task's number among those of its node. `task_runs` is as in [`dc_model::cluster::StepLayout`].
fn local_task_number(task_runs: &[(u32, u32)], task: u32) -> u32 {
    let mut earlier_by_node = BTreeMap::<u32, u32>::new();
    let mut first = 0;
    for &(node, count) in task_runs {
        let earlier = earlier_by_node.entry(node).or_default();
        if task < first + count {
            return *earlier + task - first;
        }
        *earlier += count;
        first += count;
    }
    0
}

impl Reporter {
    /// Prints the lines of `--verbose` and `--cpu-bind=verbose` for a task that has started.
    pub(super) fn report_task_started(&self, task: u32, node: u32, pid: u32, cpus: &CpuSet) {
        let Some(step_options) = &self.run_options.step else { return };
        let host = self.job.node_name(node);
        if step_options.is_verbose {
            self.print(format!("{host}: task {task}: Started as process {pid}"));
        }
        if self.record.options.bind_verbose {
            let local = local_task_number(&step_options.layout.task_runs, task);
            let whose = format!("{host}, task {task:2} {local:2} [{pid}]");
            if cpus.is_empty() {
                self.print(format!("cpu-bind=NONE - {whose}: not bound"));
            } else {
                self.print(format!("cpu-bind=MASK - {whose}: mask {} set", cpus.to_mask()));
            }
        }
    }

    /// Applies a starter's report to the step. Returns true if the report needs no further handling.
    pub(super) fn apply_step_report(&mut self, node: u32, report: &FromStarter) -> bool {
        let Some(&SrunStepOptions { on_failure, oom_kill_step, job_id, .. }) = self.run_options.step.as_ref()
        else {
            return false;
        };
        match *report {
            FromStarter::Ended(EndReport { subtask, outcome, stopped, oom_seen, .. }) => {
                let is_mpi = self.step.has_mpi_failed || !self.record.options.failure.keep_going;
                let is_victim = stopped
                    && is_mpi
                    && self.step.task_outcomes.values().flatten().any(|it| !it.is_success());
                self.on_task_ended(subtask.0, node, outcome, is_victim);
                if oom_kill_step && (outcome == Outcome::OutOfMemory || oom_seen) {
                    self.step.stop_signal = Some(SIGKILL);
                }
                if !outcome.is_success() && on_failure == TaskFailurePolicy::Terminate {
                    self.step.stop_signal.get_or_insert(SIGTERM);
                }
                false
            }
            FromStarter::Notice { ref text } if text == dc_starter::STEP_FAILED_NOTICE => {
                self.step.has_mpi_failed = true;
                true
            }
            // The scheduler names a step by a number of its own, which srun's user does not know.
            FromStarter::Refused { ref text } if text.starts_with("job ") => {
                let Some((_, why)) = text.split_once(" has failed: ") else { return false };
                self.print(format!("error: the step of job {job_id} has failed: {why}"));
                true
            }
            _ => false,
        }
    }

    fn on_task_ended(&mut self, task: u32, node: u32, outcome: Outcome, is_victim: bool) {
        let now_ns = self.now_ns();
        if self.step.task_outcomes.contains_key(&task) {
            return;
        }
        self.step.task_outcomes.insert(task, if is_victim { None } else { Some(outcome) });
        self.step.first_end_ns.get_or_insert(now_ns);
        if outcome.is_success() {
            if matches!(&self.run_options.step, Some(step_options) if step_options.is_verbose) {
                self.print(format!("{}: task {task}: Completed", self.job.node_name(node)));
            }
            return;
        }
        if self.step.has_mpi_failed && self.record.options.failure.keep_going {
            self.step.stop_signal = Some(SIGKILL);
        }
        if outcome == Outcome::NODE_FAILED {
            return self.report_node_failure(node);
        }
        if let Outcome::NotLaunched { stage: LaunchStage::Exec, errno } = outcome {
            let program =
                self.record.argv.first().map(|name| String::from_utf8_lossy(name)).unwrap_or_default();
            let line = format!("error: execve(): {}: {}", escaped(&*program), Errno::from_raw(errno).desc());
            self.print_once(line);
        }
        self.step
            .unreported_failures
            .entry((self.job.node_name(node).to_owned(), task_failure_text(outcome)))
            .or_default()
            .push(task);
        self.step.report_due_ns.get_or_insert(now_ns + FAILURE_GROUPING_NS);
    }

    fn report_node_failure(&mut self, node: u32) {
        self.print_once(format!("error: Node failure on {}", self.job.node_name(node)));
    }

    pub(super) fn track_step_record(&mut self, record: &Record, ended: Option<ReplicaEndedAttempt>) {
        let Some(step_options) = &self.run_options.step else { return };
        let job = step_options.job_id;
        match (record, ended) {
            (Record::Launched { .. }, _) => {
                let is_first = !std::mem::replace(&mut self.step.has_launched, true);
                if is_first && self.step.has_reported_waiting {
                    self.print(format!("Step created for job {job}"));
                }
            }
            // Reports may be missed while the scheduler is away.
            (Record::AttemptFailed { subtask, outcome, .. }, Some(ReplicaEndedAttempt { placed, .. })) => {
                self.on_task_ended(subtask.0, placed.node, *outcome, false);
            }
            (
                Record::GivenUp { why: GiveUp::NodeLost | GiveUp::StarterLost, subtask, .. },
                Some(ReplicaEndedAttempt { placed, .. }),
            ) if !self.step.task_outcomes.contains_key(&subtask.0)
                && !self.job.is_surviving_node(placed.node) =>
            {
                self.report_node_failure(placed.node);
            }
            (Record::Stopping { reason: StopReason::TimeLimit }, _) => {
                self.print(format!("error: *** STEP OF JOB {job} CANCELLED DUE TO TIME LIMIT ***"));
            }
            (Record::Stopping { reason: StopReason::Signal(_) }, _) if !self.is_stopped_by_srun() => {
                self.print(format!("error: *** STEP OF JOB {job} CANCELLED ***"));
            }
            _ => {}
        }
    }

    /// Whether srun has stopped its step itself, for a failed task or by an option.
    fn is_stopped_by_srun(&self) -> bool {
        self.step.is_stopped || self.step.stop_signal.is_some()
    }

    /// Prints Slurm's message that the step is waiting for resources.
    pub(crate) fn report_step_waiting(&mut self) {
        let Some(step_options) = self
            .run_options
            .step
            .as_ref()
            .filter(|step_options| !step_options.is_quiet && !self.step.has_launched)
        else {
            return;
        };
        if !std::mem::replace(&mut self.step.has_reported_waiting, true) {
            self.print(format!(
                "Job {} step creation temporarily disabled, retrying (Requested nodes are busy)",
                step_options.job_id
            ));
        }
    }

    /// The deadline of srun's `--wait` once the step has launched, or of `--immediate` before that.
    fn step_limit_ns(&self) -> Option<u64> {
        let step_options = self.run_options.step.as_ref().filter(|_| !self.step.is_stopped)?;
        match self.step.has_launched {
            true => Some(self.step.first_end_ns?.saturating_add(step_options.wait_ns?)),
            false => step_options.immediate_ns,
        }
    }

    pub(super) fn step_due_ns(&self) -> Option<u64> {
        let stop_ns = self.step.stop_signal.filter(|_| !self.step.is_stopped).map(|_| 0);
        let is_open = !matches!(self.job.durable().phase, dc_job::job::JobPhase::Ended(_));
        [self.step.report_due_ns, self.step_limit_ns(), stop_ns]
            .into_iter()
            .flatten()
            .min()
            .filter(|_| is_open)
    }

    fn report_task_failures(&mut self) {
        crate::pty::restore_terminal();
        self.step.report_due_ns = None;
        for ((host, text), mut tasks) in std::mem::take(&mut self.step.unreported_failures) {
            let s = if tasks.len() == 1 { "" } else { "s" };
            tasks.sort_unstable();
            let range = |run: &[u32]| match run {
                [first, .., last] => format!("{first}-{last}"),
                _ => run[0].to_string(),
            };
            let list = tasks.chunk_by(|a, b| a + 1 == *b).map(range).collect::<Vec<_>>().join(",");
            self.print(format!("error: {host}: task{s} {list}: {text}"));
        }
    }

    /// Finishes the step and returns srun's exit status; `None` if this is no step. `own` is the status that dcrun
    /// would have.
    pub(crate) fn finish_step(&mut self, own: u8) -> Option<u8> {
        self.run_options.step.as_ref()?;
        self.report_task_failures();
        self.print_held_notices();
        // As in Slurm, a signal takes precedence over any exit code.
        let worst =
            self.step.task_outcomes.values().flatten().map(|outcome| task_exit_status(*outcome)).max();
        let is_complete = self.step.task_outcomes.len() == self.record.options.ranks as usize;
        let worst_status = match worst {
            Some((_, status)) => status,
            None => exit::OK,
        };
        Some(match (worst_status, own) {
            (exit::OK, exit::DC_ERROR) => SLURM_ERROR_STATUS,
            (exit::OK, own) if own == exit::BROKEN_PIPE || !is_complete => own,
            (status, _) => status,
        })
    }
}

/// Prints the step's due messages, and stops the step if a failure or deadline requires it.
pub(crate) fn poll_srun_step(driver: &mut impl JobControl) {
    let reporter = driver.reporter();
    let now_ns = reporter.now_ns();
    if reporter.step.report_due_ns.is_some_and(|due| due <= now_ns) {
        reporter.report_task_failures();
    }
    let mut reason = reporter.step.stop_signal.map(|signal| StopReason::Signal(signal as u8));
    if reporter.step_limit_ns().is_some_and(|due| due <= now_ns) {
        let waited_s =
            reporter.run_options.step.as_ref().and_then(|step_options| step_options.wait_ns).unwrap_or(0)
                / 1_000_000_000;
        let (text, why) = match reporter.step.has_launched {
            true => (format!("First task exited {waited_s}s ago"), StopReason::Signal(SIGKILL as u8)),
            false => ("error: Unable to create step: Requested nodes are busy".to_owned(), StopReason::Error),
        };
        reporter.print(text);
        reason = Some(why);
    }
    if let Some(reason) = reason.filter(|_| !reporter.step.is_stopped) {
        reporter.step.is_stopped = true;
        driver.stop(reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_numbered_on_their_nodes() {
        let runs = [(0, 2), (1, 2), (0, 1)];
        assert_eq!([0, 1, 2, 3, 4].map(|task| local_task_number(&runs, task)), [0, 1, 0, 1, 2]);
    }
}
