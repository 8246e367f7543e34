//! The restart policy: whether a subtask runs again after its attempt failed. A pure function, to be replaced
//! in the source.

use dc_model::job::FailurePolicy;
use dc_model::{Cause, LaunchStage, Outcome, RestartOn};

/// Whether a subtask is retried after a failed attempt. `failures` counts its failures in this run, including this one.
pub(super) fn is_tried_again(
    policy: &FailurePolicy,
    outcome: Outcome,
    advanced: bool,
    failures: u32,
) -> bool {
    failures <= policy.restarts && is_worthwhile(outcome, advanced, policy.restart_on)
}

/// Whether this kind of failure is retried, provided that restarts are left.
///
/// By default, signals, lack of memory and launch failures before exec are retried, since the environment causes them.
/// A shell's status for a command killed by a signal counts both as that signal and as a status. Any other non-zero
/// status comes from the kernel itself, and is retried only if the attempt got further than all before it or the user
/// asks for it. A program that cannot be executed is never retried.
#[must_use]
pub fn is_worthwhile(outcome: Outcome, advanced: bool, restart_on: RestartOn) -> bool {
    let cause = match outcome {
        Outcome::Signalled(_) | Outcome::OutOfMemory => Cause::Signal,
        Outcome::Exited(_) if outcome.signal().is_some() && restart_on.has(Cause::Signal) => Cause::Signal,
        Outcome::Exited(_) => Cause::Exit,
        Outcome::NotLaunched { .. } if outcome.own_status().is_some() => Cause::Exit,
        Outcome::NotLaunched { stage: LaunchStage::Time, .. } => Cause::Signal,
        Outcome::NotLaunched { stage, .. } if !stage.may_pass() => return false,
        Outcome::NotLaunched { .. } => Cause::Node,
    };
    restart_on.has(cause) || (advanced && restart_on.has(Cause::Progress))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy() {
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
            let got = is_worthwhile(outcome, advanced, RestartOn::parse(restart_on).unwrap());
            assert_eq!(got, expected, "{outcome:?} advanced {advanced} --restart-on {restart_on}");
        }
    }
}
