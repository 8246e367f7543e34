//! The restart policy: whether a subtask runs again after its attempt failed.

use super::file_protection::Interruption;
use crate::job::{DurableSubtaskState, Job, JobAction};
use dc_model::job::FailurePolicy;
use dc_model::{LaunchStage, Outcome, Restart, RestartCause, RestartCauseSet, SubtaskId};

impl Job {
    /// Decides whether a failed attempt is retried, and raises the resource that it lacked. `failures` includes this
    /// failure.
    pub(crate) fn decide_retry(
        &mut self,
        subtask: SubtaskId,
        outcome: Outcome,
        advanced: bool,
        failures: u32,
        out: &mut Vec<JobAction>,
    ) -> bool {
        let policy = self.spec.options.failure;
        if outcome == Outcome::OutOfMemory && policy.growth.grows_memory() && self.raise_memory(subtask, out)
        {
            return true;
        }
        let failures = failures.saturating_sub(self.durable.sizes.raised_limits(subtask).excused_failures);
        let retry = should_retry(&policy, outcome, advanced, failures)
            && !self.refuses_rerun(subtask, Interruption::Failure)
            || !advanced && failures <= policy.restarts && self.may_blame_restart_file(subtask, outcome);
        if retry {
            self.raise_time_limit(subtask, outcome, out);
        }
        retry
    }

    /// Whether a failure may be due to the program's own restart file, so that the one before deserves a try. Only a
    /// program can tell that its file is damaged, and it does so by any status.
    fn may_blame_restart_file(&self, subtask: SubtaskId, outcome: Outcome) -> bool {
        let failure = &self.spec.options.failure;
        let state = self.restart_state(subtask);
        failure.has_restart_files
            && failure.restart_on != RestartCauseSet::NONE
            && matches!(outcome, Outcome::Exited(_))
            && state.restarted_from().is_some()
            && state.restart_before().is_none()
    }

    /// The state that has a subtask's checkpoint history: its gang's, or its own.
    fn restart_state(&self, subtask: SubtaskId) -> &DurableSubtaskState {
        self.durable.gang.as_ref().unwrap_or(&self.durable.subtasks[subtask.index()])
    }

    /// The checkpoint for the record of a failed attempt that has written `written`. A kill says nothing against a
    /// program's restart files, so the record names them again, and the failure does not count against them.
    pub(crate) fn checkpoint_of_failure(
        &self,
        subtask: SubtaskId,
        outcome: Outcome,
        written: Option<Restart>,
    ) -> Option<Restart> {
        if written.is_some() || !self.spec.options.failure.has_restart_files || is_own_error(outcome) {
            return written;
        }
        self.restart_state(subtask).restarted_from()
    }

    /// The checkpoint before which a subtask's next attempt has to restart. For a program with restart files any limit
    /// also rules out its own files, and one at the next attempt rules out nothing else.
    pub(crate) fn restart_limit(&self, subtask: SubtaskId) -> Option<Restart> {
        let state = self.restart_state(subtask);
        if !self.spec.options.failure.has_restart_files {
            // The user may have removed another cause before a resume, so the newest checkpoint gets one more try.
            if state.failures == 0 && !state.has_failed_restart() {
                return None;
            }
            return state.restart_before();
        }
        // After a resume or a stop the program's own files get another try.
        if state.failures == 0 || !state.last_outcome.is_some_and(is_own_error) {
            return None;
        }
        let next = Restart { attempt: self.durable.subtasks[subtask.index()].attempt, step: 0 };
        match state.restart_before() {
            None if state.has_failed_restart() => Some(next),
            before => before,
        }
    }
}

/// Whether a program has ended by an error of its own, as it does on a damaged file.
fn is_own_error(outcome: Outcome) -> bool {
    /// SIGILL, SIGABRT, SIGBUS, SIGFPE and SIGSEGV.
    const ERROR_SIGNALS: [u8; 5] = [4, 6, 7, 8, 11];
    match outcome.signal() {
        Some(signal) => ERROR_SIGNALS.contains(&signal),
        None => matches!(outcome, Outcome::Exited(_)),
    }
}

/// Whether a subtask is retried after a failed attempt. `failures` counts its failures in this run, including this one.
pub(crate) fn should_retry(policy: &FailurePolicy, outcome: Outcome, advanced: bool, failures: u32) -> bool {
    failures <= policy.restarts && is_retryable(outcome, advanced, policy.restart_on)
}

/// Whether this kind of failure is retried, provided that restarts are left.
///
/// By default, signals, lack of memory and launch failures before exec are retried, since the environment causes them.
/// A shell's status for a command killed by a signal counts both as that signal and as a status. Any other non-zero
/// status comes from the kernel itself, and is retried only if the attempt got further than all before it or the user
/// asks for it. A program that cannot be executed is never retried.
#[must_use]
pub fn is_retryable(outcome: Outcome, advanced: bool, restart_on: RestartCauseSet) -> bool {
    let cause = match outcome {
        Outcome::MPI_ALONE => return false,
        Outcome::Signalled(_) | Outcome::OutOfMemory => RestartCause::Signal,
        Outcome::Exited(_) if outcome.signal().is_some() && restart_on.contains(RestartCause::Signal) => {
            RestartCause::Signal
        }
        Outcome::Exited(_) => RestartCause::Exit,
        Outcome::NotLaunched { .. } if outcome.program_exit_status().is_some() => RestartCause::Exit,
        Outcome::NotLaunched { stage: LaunchStage::Time | LaunchStage::Stall, .. } => RestartCause::Signal,
        Outcome::NotLaunched { stage, .. } if !stage.may_pass() => return false,
        Outcome::NotLaunched { .. } => RestartCause::Node,
    };
    restart_on.contains(cause) || (advanced && restart_on.contains(RestartCause::Progress))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_on_selects_retried_failures() {
        let exec = Outcome::NotLaunched { stage: LaunchStage::Exec, errno: 2 };
        let clone = Outcome::NotLaunched { stage: LaunchStage::Clone, errno: 11 };
        let full = Outcome::NotLaunched { stage: LaunchStage::Output, errno: 28 };
        let late = Outcome::NotLaunched { stage: LaunchStage::Time, errno: 60 };
        let default = "signal,node,progress";
        for (outcome, advanced, restart_on, expected) in [
            (Outcome::Signalled(9), false, default, true),
            (Outcome::OutOfMemory, false, default, true),
            (Outcome::Exited(1), false, default, false),
            (Outcome::Exited(1), true, default, true),
            (Outcome::Exited(139), false, default, true),
            (Outcome::Exited(139), false, "signal", true),
            (Outcome::Exited(139), false, "exit", true),
            (Outcome::Exited(139), false, "node", false),
            (exec, true, default, false),
            (clone, false, default, true),
            (Outcome::Signalled(9), true, "none", false),
            (Outcome::Exited(1), true, "none", false),
            (clone, true, "none", false),
            (Outcome::Exited(1), false, "exit", true),
            (Outcome::Signalled(9), false, "exit", false),
            (Outcome::OutOfMemory, false, "exit,node", false),
            (Outcome::Signalled(9), false, "progress", false),
            (Outcome::Signalled(9), true, "progress", true),
            (exec, true, "signal,node,progress,exit", false),
            (clone, false, "signal,exit", false),
            (late, false, default, true),
            (late, false, "node,exit", false),
            (full, true, "signal,node,progress,exit", false),
        ] {
            let got = is_retryable(outcome, advanced, RestartCauseSet::parse(restart_on).unwrap());
            assert_eq!(got, expected, "{outcome:?} advanced {advanced} --restart-on {restart_on}");
        }
    }
}
