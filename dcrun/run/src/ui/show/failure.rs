//! Formats the one-line message about a failed rank: which, how, and whether it is retried.

use dc_job::job::NextRestartPoint;
use dc_model::{Attempt, LaunchStage, Outcome, Rank, RestartCauseSet, SubtaskId};
use nix::errno::Errno;
use nix::sys::signal::Signal;

/// The contents of the message about a failed rank.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RankFailureMessage {
    pub rank: Rank,
    pub subtask: SubtaskId,
    /// The subtask's name, where it has one.
    pub name: Option<String>,
    /// Whether the job's user knows nothing of ranks and checkpoints.
    pub is_plain: bool,
    pub attempt: Attempt,
    pub host: String,
    pub program: String,
    pub outcome: Outcome,
    /// Whether the OOM killer ended any process during the attempt.
    pub memory_short: bool,
    pub then: AfterFailure,
    /// Whether the other ranks are stopped because of this failure.
    pub stops_others: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterFailure {
    Restart(NextRestartPoint),
    /// The program has restart files, and the starter chooses among them.
    RestartFromOwnFiles,
    /// The subtask has used up all its restarts; holds their number.
    NoRestartsLeft(u32),
    /// The attempt exited with an error status and left no new checkpoint or progress, so another attempt would end the
    /// same way.
    NoProgress,
    /// `--restart-on` does not include this kind of failure.
    NotInRestartOn(RestartCauseSet),
    /// The program does not use dc's checkpoints, and a restart could overwrite its files.
    FilesProtected,
    /// The program could not be executed, and a retry would not help.
    CannotExecute,
    /// The job is being stopped.
    Stopping,
}

/// Whether a job has neither MPI nor costs. Messages about it do not speak of ranks or cells.
#[must_use]
pub(crate) fn is_plain_job(record: &dc_model::job::JobRecord) -> bool {
    record.options.mpi.is_none()
        && record.domain.is_none()
        && record.subtasks.iter().all(|subtask| subtask.cells <= 1)
}

/// The beginning of a subtask's line, in a job of `--commands`.
pub(crate) fn listed_command(record: &dc_model::job::JobRecord, subtask: SubtaskId) -> Option<String> {
    const SHOWN_CHARS_MAX: usize = 60;
    if record.argv != [&b"/bin/sh"[..], b"-c"] {
        return None;
    }
    let line = record.subtasks.get(subtask)?.args.iter().next()?;
    Some(String::from_utf8_lossy(line).chars().take(SHOWN_CHARS_MAX).collect())
}

fn subject(f: &RankFailureMessage) -> String {
    match &f.name {
        Some(name) => format!("subtask {} ({name})", f.subtask),
        None => format!("subtask {}", f.subtask),
    }
}

/// Says which subtask has failed and how, for the last line.
#[must_use]
pub(crate) fn short_cause(f: &RankFailureMessage) -> String {
    format!("{}: {}", subject(f), describe_rank_failure(f))
}

fn plain_failure_line(f: &RankFailureMessage) -> String {
    let attempt = if f.attempt > Attempt(1) { format!(", attempt {},", f.attempt) } else { String::new() };
    let mut line = format!("{}{attempt} on {}: {}", subject(f), f.host, describe_rank_failure(f));
    if f.then != AfterFailure::NoProgress || f.attempt > Attempt(1) {
        line += &format!("; {}", describe_next_step(f.then));
    }
    if matches!(f.outcome, Outcome::NotLaunched { stage: LaunchStage::Files, errno: nix::libc::ENOENT }) {
        line += "; correct the name, or make the directory first";
    }
    if f.stops_others {
        line += "; the others are stopped (--keep-going lets them run)";
    }
    line
}

#[must_use]
pub(crate) fn rank_failure_line(f: &RankFailureMessage) -> String {
    if f.is_plain {
        return plain_failure_line(f);
    }
    let name = f.name.as_deref().map(|name| format!(" {name}")).unwrap_or_default();
    let mut line = format!(
        "rank {} (subtask {}{name}, attempt {}) on {}: {}; {}",
        f.rank,
        f.subtask,
        f.attempt,
        f.host,
        describe_rank_failure(f),
        describe_next_step(f.then)
    );
    if f.stops_others {
        line.push_str("; the other ranks are stopped");
    }
    line
}

/// Describes how the attempt ended, naming the program if it could not be executed.
fn describe_rank_failure(f: &RankFailureMessage) -> String {
    let Outcome::NotLaunched { stage: LaunchStage::Exec, errno } = f.outcome else {
        let how = describe_outcome(f.outcome);
        return match (f.outcome, f.memory_short) {
            (Outcome::Signalled(_), true) => {
                format!("{how} (the Linux out-of-memory killer ran on this node meanwhile)")
            }
            _ => how,
        };
    };
    let error = std::io::Error::from_raw_os_error(errno);
    match Errno::from_raw(errno) {
        // The file existed when the job started, so usually the interpreter in its first line is missing.
        Errno::ENOENT => {
            format!("cannot execute {}: {error}: it, or its interpreter, is not there", f.program)
        }
        _ => format!("cannot execute {}: {error}", f.program),
    }
}

/// Describes how an attempt ended, with the name of the signal if one killed it.
#[must_use]
pub(crate) fn describe_outcome(outcome: Outcome) -> String {
    let Some(signal) = outcome.signal() else { return outcome.to_string() };
    let limit = match Signal::try_from(i32::from(signal)) {
        Ok(Signal::SIGXFSZ) => ": a file reached the limit on its size (ulimit -f)",
        Ok(Signal::SIGXCPU) => ": it reached the limit on its CPU time (ulimit -t)",
        _ => "",
    };
    let killed = format!("killed by signal {}{limit}", signal_name(signal));
    match outcome {
        Outcome::Exited(_) => format!("{outcome}, which a shell returns when its command was {killed}"),
        _ => killed,
    }
}

/// A signal's number, with its name where it has one.
#[must_use]
pub(crate) fn signal_name(signal: u8) -> String {
    match Signal::try_from(i32::from(signal)) {
        Ok(name) => format!("{signal} ({})", name.as_str()),
        Err(_) => signal.to_string(),
    }
}

fn describe_next_step(then: AfterFailure) -> String {
    match then {
        AfterFailure::Restart(NextRestartPoint::From(from)) => format!("resumes from {from}"),
        AfterFailure::Restart(NextRestartPoint::OlderThan(before)) => {
            format!("resumes from a checkpoint before {before}, from which it failed twice")
        }
        AfterFailure::Restart(NextRestartPoint::Beginning) => "starts again from the beginning".to_owned(),
        AfterFailure::RestartFromOwnFiles => "it is restarted".to_owned(),
        AfterFailure::NoRestartsLeft(0) => "not started again (--restarts 0)".to_owned(),
        AfterFailure::NoRestartsLeft(1) => "not started again: its 1 restart is used up".to_owned(),
        AfterFailure::NoRestartsLeft(restarts) => {
            format!("not started again: its {restarts} restarts are used up")
        }
        AfterFailure::NoProgress => "not started again: it left no new checkpoint and no progress".to_owned(),
        AfterFailure::NotInRestartOn(restart_on) => format!("not started again (--restart-on {restart_on})"),
        AfterFailure::FilesProtected => dc_model::syntax::restart_on::FILES_PROTECTED_MESSAGE.to_owned(),
        AfterFailure::CannotExecute => "not started again".to_owned(),
        AfterFailure::Stopping => "not started again: the job is being stopped".to_owned(),
    }
}

/// Returns a note that an exit status comes from the program, if it is one that dcrun also uses itself (124 to 127).
#[must_use]
pub(crate) fn program_status_note(status: u8) -> Option<String> {
    match status {
        124..=127 => Some(format!("status {status} comes from the program, not from dcrun")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Restart;

    fn failure(outcome: Outcome, then: AfterFailure) -> RankFailureMessage {
        RankFailureMessage {
            is_plain: false,
            rank: Rank(3),
            subtask: SubtaskId(7),
            name: None,
            attempt: Attempt(2),
            host: "n1".to_owned(),
            program: "/bin/k".to_owned(),
            outcome,
            memory_short: false,
            then,
            stops_others: false,
        }
    }

    #[test]
    fn failure_messages_have_expected_text() {
        let from = Restart { attempt: Attempt(1), step: 40 };
        let cases = [
            (
                failure(Outcome::Signalled(9), AfterFailure::Restart(NextRestartPoint::From(from))),
                "rank 3 (subtask 7, attempt 2) on n1: killed by signal 9 (SIGKILL); resumes from step 40 of attempt 1",
            ),
            (
                RankFailureMessage {
                    name: Some("tile".to_owned()),
                    ..failure(Outcome::Signalled(40), AfterFailure::Restart(NextRestartPoint::Beginning))
                },
                "rank 3 (subtask 7 tile, attempt 2) on n1: killed by signal 40; starts again from the beginning",
            ),
            (
                RankFailureMessage {
                    stops_others: true,
                    ..failure(Outcome::Exited(3), AfterFailure::NoProgress)
                },
                "rank 3 (subtask 7, attempt 2) on n1: exit status 3; not started again: it left no new checkpoint and \
                 no progress; the other ranks are stopped",
            ),
            (
                failure(Outcome::Signalled(11), AfterFailure::Restart(NextRestartPoint::OlderThan(from))),
                "rank 3 (subtask 7, attempt 2) on n1: killed by signal 11 (SIGSEGV); resumes from a \
                 checkpoint before step 40 of attempt 1, from which it failed twice",
            ),
            (
                RankFailureMessage {
                    memory_short: true,
                    ..failure(Outcome::Signalled(9), AfterFailure::Restart(NextRestartPoint::Beginning))
                },
                "rank 3 (subtask 7, attempt 2) on n1: killed by signal 9 (SIGKILL) (the Linux out-of-memory killer \
                 ran on this node meanwhile); starts again from the beginning",
            ),
            (
                failure(Outcome::OutOfMemory, AfterFailure::NotInRestartOn(RestartCauseSet::NONE)),
                "rank 3 (subtask 7, attempt 2) on n1: out of memory; not started again (--restart-on none)",
            ),
            (
                failure(Outcome::Exited(139), AfterFailure::Restart(NextRestartPoint::Beginning)),
                "rank 3 (subtask 7, attempt 2) on n1: exit status 139, which a shell returns when its \
                 command was killed by signal 11 (SIGSEGV); starts again from the beginning",
            ),
            (
                failure(Outcome::Signalled(11), AfterFailure::NoRestartsLeft(3)),
                "rank 3 (subtask 7, attempt 2) on n1: killed by signal 11 (SIGSEGV); not started again: its 3 restarts are \
                 used up",
            ),
            (
                failure(
                    Outcome::NotLaunched { stage: LaunchStage::Exec, errno: 2 },
                    AfterFailure::CannotExecute,
                ),
                "rank 3 (subtask 7, attempt 2) on n1: cannot execute /bin/k: No such file or directory (os error 2): it, or \
                 its interpreter, is not there; not started again",
            ),
        ];
        for (failure, wanted) in cases {
            assert_eq!(rank_failure_line(&failure), wanted);
        }
        assert_eq!(program_status_note(123), None);
        assert!(program_status_note(126).is_some());
    }
}
