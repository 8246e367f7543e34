//! The role of a dcrun for its job, which decides whether the job ends when dcrun does (docs/design/cluster-states.md).

use crate::signals::SignalAction;
use nix::libc::{SIGCONT, SIGHUP, SIGTERM};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum AttachRole {
    /// This dcrun started the job.
    #[default]
    Owner,
    /// This dcrun attached to a job that cannot go on without a dcrun. The dcrun that submitted it may still be
    /// running.
    Substitute,
    /// This dcrun attached to a batch or detached job.
    Watcher,
    /// This dcrun attached from outside to a script's step, or to a job of salloc or srun. Output and results stay with
    /// the command that started it.
    StepWatcher,
}

impl AttachRole {
    #[must_use]
    pub(crate) fn is_watcher(self) -> bool {
        matches!(self, Self::Watcher | Self::StepWatcher)
    }

    /// Adapts the action for a signal, as the dcrun that submitted the job would take it, to this dcrun's role.
    #[must_use]
    pub(crate) fn adapt_signal_action(self, action: SignalAction, dies_with_parent: bool) -> SignalAction {
        let is = |signal: u8, number: i32| i32::from(signal) == number;
        match (self, action) {
            (Self::Owner, _) => action,
            // `--die-with-parent` asks for the job to be stopped.
            (_, SignalAction::Terminate(signal)) if dies_with_parent && is(signal, SIGTERM) => action,
            (Self::Substitute, SignalAction::Terminate(signal)) if is(signal, SIGHUP) => {
                SignalAction::Detach(signal)
            }
            (Self::Substitute, _) => action,
            (_, SignalAction::Terminate(signal)) => SignalAction::Detach(signal),
            (_, SignalAction::Suspend) => SignalAction::SuspendSelf,
            // SIGCONT follows Ctrl-Z and a hang-up. Forwarding it would resume a job that somebody else suspended.
            (_, SignalAction::Forward(signal)) if is(signal, SIGCONT) => SignalAction::Ignore,
            _ => action,
        }
    }

    /// The message that `--attach` prints first for a job that has not ended.
    #[must_use]
    pub(crate) fn attach_message(self, id: u64, has_terminal: bool) -> Option<String> {
        let twice = if has_terminal { " twice" } else { "" };
        let leaves = if has_terminal { "Ctrl-\\ or closing the terminal" } else { "SIGTERM or SIGHUP" };
        match self {
            Self::Owner => None,
            Self::Substitute => Some(format!(
                "following job {id}: Ctrl-C{twice} stops the job; closing the terminal leaves it running as long \
                 as another dcrun follows it"
            )),
            Self::Watcher | Self::StepWatcher => {
                Some(format!("watching job {id}: Ctrl-C{twice} stops the job; {leaves} leaves it running"))
            }
        }
    }

    /// The message printed when dcrun detaches from its job.
    #[must_use]
    pub(crate) fn detach_message(self, id: u64) -> String {
        let until = match self {
            Self::Watcher | Self::StepWatcher => "",
            Self::Owner | Self::Substitute => " unless no dcrun follows it for client_lost (dc.toml)",
        };
        format!("job {id} goes on{until}: dcrun --attach {id} follows it again")
    }
}
