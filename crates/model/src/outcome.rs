//! The outcome of an attempt, and the description of its result.

use crate::exit;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Defines the launch stages, numbered for the wire and the journal.
macro_rules! stages {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $text:literal;)*) => {
        /// The steps of a launch: those of the child between clone and exec, and others done for it. The
        /// failing step is reported with its errno.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        #[repr(u8)]
        pub enum LaunchStage { $($(#[$doc])* $name = $number,)* }

        impl LaunchStage {
            /// All stages, in order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The launch stage with this number on the wire or in the journal.
            #[must_use]
            pub fn from_number(number: u8) -> Option<Self> {
                match number { $($number => Some(Self::$name),)* _ => None }
            }

            /// Whether a launch that failed at this stage may succeed on a retry. False if a file or input is missing,
            /// because it would be missing again.
            #[must_use]
            pub fn may_pass(self) -> bool {
                !matches!(self, Self::Exec | Self::Files | Self::Output | Self::Input | Self::Result | Self::Spool)
            }

            /// The action that failed, for messages: "cannot …".
            #[must_use]
            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

stages! {
    /// Creating pipes for the rank's output.
    Pipes = 1, "make pipes for its output";
    /// clone(2) itself.
    Clone = 2, "create its process";
    /// Creating the rank's own process group.
    Group = 3, "put it into a process group of its own";
    DeathSignal = 4, "set its parent-death signal";
    Affinity = 5, "bind it to its cores";
    Memory = 6, "set its memory policy";
    Directory = 7, "enter its working directory";
    Streams = 8, "connect its streams";
    /// Signal dispositions and mask.
    Signals = 9, "reset its signals";
    /// execve(2).
    Exec = 10, "execute the kernel";
    /// Opening the files for the rank's streams, before clone(2).
    Files = 11, "open the files of its streams";
    /// Writing the rank's output to a file. The attempt ran, and its output is incomplete.
    Output = 12, "write its output";
    /// Replaying the rank's standard input from the start.
    Input = 13, "be given its standard input again";
    /// Storing the rank's output as its result. The attempt ran.
    Result = 14, "store its output as its result";
    /// The MPI launcher.
    Launcher = 15, "get all ranks from the MPI launcher";
    /// Ending within the subtask's time limit. The attempt ran; the errno is the limit, in seconds.
    Time = 16, "end in time";
    Limits = 17, "enter its control group";
    /// Showing a sign of life within `--stall`. The attempt ran; the errno is that time, in seconds.
    Stall = 18, "show a sign of life";
    /// Writing to the job's directory on a node of a cluster, whose disk is full or fails. The attempt may have run.
    Spool = 19, "write to the node's spool";
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The process exited with this status.
    Exited(u8),
    /// The process was killed by this signal.
    Signalled(u8),
    /// The OOM killer killed the process or one of its descendants.
    OutOfMemory,
    /// The process never ran, or was stopped because its streams failed, it reached its time limit or it hung.
    NotLaunched {
        stage: LaunchStage,
        /// The errno of the failing stage; for [`LaunchStage::Time`] the limit in seconds.
        errno: i32,
    },
}

impl Outcome {
    /// An array task that was cancelled individually.
    pub const CANCELLED: Self = Self::Signalled(15);
    /// A script that was lost with its node and may not run again. The errno is EHOSTDOWN.
    pub const NODE_FAILED: Self = Self::NotLaunched { stage: LaunchStage::Clone, errno: 112 };
    /// The outcome of an MPI program that was lost with its node, and is not rerun on top of the files it has written.
    /// The errno is EHOSTUNREACH.
    pub const NODE_LOST: Self = Self::NotLaunched { stage: LaunchStage::Clone, errno: 113 };
    /// The outcome of an MPI program that was lost with its starter, and is not rerun on top of the files it has
    /// written. The errno is EOWNERDEAD.
    pub const STARTER_DIED: Self = Self::NotLaunched { stage: LaunchStage::Clone, errno: 130 };
    /// One of several equal ranks that has loaded an MPI in which it is alone. The errno is ELIBACC.
    pub const MPI_ALONE: Self = Self::NotLaunched { stage: LaunchStage::Launcher, errno: 79 };
    /// The node's spool has no room, and the job's own files have taken much of it. The errno is EDQUOT.
    pub const SPOOL_FILLED: Self = Self::NotLaunched { stage: LaunchStage::Spool, errno: 122 };

    /// The outcome of `MPI_Abort(code)`. A status that shells use for signals is stored as a negative errno, so that it
    /// is not mistaken for that signal.
    #[must_use]
    pub fn from_mpi_abort(code: i32) -> Self {
        let status = (code as u8).max(1);
        match Self::Exited(status).signal() {
            Some(_) => Self::NotLaunched { stage: LaunchStage::Launcher, errno: -i32::from(status) },
            None => Self::Exited(status),
        }
    }

    /// The exit status that the program chose itself, by exiting or by `MPI_Abort`.
    #[must_use]
    pub fn program_exit_status(self) -> Option<u8> {
        match self {
            Self::Exited(status) => Some(status),
            Self::NotLaunched { stage: LaunchStage::Launcher, errno: errno @ -255..0 } => Some(-errno as u8),
            _ => None,
        }
    }

    /// Whether the program was never executed, so that it can be tried elsewhere without running twice.
    #[must_use]
    pub fn is_start_failure(self) -> bool {
        use LaunchStage::{Input, Launcher, Output, Result, Spool, Stall, Time};
        matches!(self, Self::NotLaunched { stage, .. } if !matches!(stage, Input | Launcher | Output | Result | Spool | Stall | Time))
    }

    /// Whether the attempt has failed because its node's spool is full or cannot be written.
    #[must_use]
    pub fn is_spool_failure(self) -> bool {
        matches!(self, Self::NotLaunched { stage: LaunchStage::Spool, .. })
    }

    /// Whether the attempt's run time is known and counts, also as lost work.
    #[must_use]
    pub fn has_run_time(self) -> bool {
        !matches!(self, Self::NotLaunched { stage, .. } if stage != LaunchStage::Stall)
    }

    /// Whether the exit status is 0.
    #[must_use]
    pub fn is_success(self) -> bool {
        self == Self::Exited(0)
    }

    /// The signal that killed the process. A shell whose last command was killed by a signal exits with 128 plus its
    /// number; this cannot be distinguished from a script that exits with such a status itself.
    #[must_use]
    pub fn signal(self) -> Option<u8> {
        match self {
            Self::Signalled(signal) => Some(signal),
            // The signals that end a process unless it handles them.
            Self::Exited(status) => status
                .checked_sub(exit::SIGNAL_BASE)
                .filter(|signal| matches!(signal, 1..=16 | 24..=27 | 29..=31)),
            Self::OutOfMemory | Self::NotLaunched { .. } => None,
        }
    }

    /// The status a shell would show: 128 + signal, or 126 or 127 if the program could not be executed.
    #[must_use]
    pub fn exit_status(self) -> u8 {
        const ENOENT: i32 = 2;
        match self {
            Self::Exited(status) => status,
            Self::Signalled(signal) => exit::SIGNAL_BASE.saturating_add(signal),
            Self::OutOfMemory => exit::OUT_OF_MEMORY,
            Self::NotLaunched { stage: LaunchStage::Exec, errno: ENOENT } => exit::NOT_FOUND,
            Self::NotLaunched { stage: LaunchStage::Exec, .. } => exit::CANNOT_EXECUTE,
            Self::NotLaunched { stage: LaunchStage::Time | LaunchStage::Stall, .. } => exit::TIME_LIMIT,
            Self::NotLaunched { .. } => self.program_exit_status().unwrap_or(exit::DC_ERROR),
        }
    }
}

/// Advice for the user on a launch that failed with `errno`, if there is any. Errnos are Linux's.
fn launch_failure_advice(stage: LaunchStage, errno: i32) -> Option<&'static str> {
    const EAGAIN: i32 = 11;
    const EMFILE: i32 = 24;
    const EFBIG: i32 = 27;
    match (stage, errno) {
        // The limit on processes and threads is reached, perhaps that of a control group.
        (LaunchStage::Clone | LaunchStage::Pipes, EAGAIN) => Some("raise the limit on processes (ulimit -u)"),
        (_, EFBIG) => Some("raise the limit on the size of files (ulimit -f)"),
        (_, EMFILE) => Some("raise the limit on open files (ulimit -n)"),
        _ => None,
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const ETIME: i32 = 62;
        match self {
            Self::Exited(status) => write!(f, "exit status {status}"),
            Self::NotLaunched { .. } if self.program_exit_status().is_some() => {
                write!(f, "exit status {}", self.exit_status())
            }
            Self::Signalled(signal) => write!(f, "signal {signal}"),
            Self::NotLaunched { stage: LaunchStage::Input, .. } => {
                f.write_str("cannot be given its standard input from the beginning")
            }
            Self::NotLaunched { stage: LaunchStage::Output, errno: ETIME } => {
                f.write_str("its background processes were still running after the grace period")
            }
            Self::OutOfMemory => write!(f, "out of memory"),
            &Self::NODE_LOST => f.write_str("the node is lost"),
            &Self::MPI_ALONE => {
                f.write_str("it loads an MPI, and is rank 0 of 1: give --mpi=native or --mpi=none")
            }
            &Self::SPOOL_FILLED => f.write_str(
                "the job's files have filled the node's spool: write less, or give dcrun --continue DIR",
            ),
            &Self::STARTER_DIED => f.write_str("its starter died"),
            &Self::NODE_FAILED => f.write_str("the node failed, and --no-requeue forbids a rerun"),
            Self::NotLaunched { stage: LaunchStage::Time, errno: seconds } => {
                write!(f, "stopped after {seconds} s (--subtask-time)")
            }
            Self::NotLaunched { stage: LaunchStage::Stall, errno: seconds } => {
                write!(f, "killed after {seconds} s of silence (--stall)")
            }
            Self::NotLaunched { stage, errno } => {
                write!(f, "cannot {}: {}", stage.text(), std::io::Error::from_raw_os_error(*errno))?;
                launch_failure_advice(*stage, *errno).map_or(Ok(()), |advice| write!(f, "; {advice}"))
            }
        }
    }
}

/// Length and checksum of a committed result, enough to recognise it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResultMeta {
    /// Payload length, in bytes.
    pub len: u64,
    /// CRC-32C of the payload.
    pub crc: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_exit_status_maps_to_signal() {
        for (status, signal) in
            [(0, None), (1, None), (128, None), (130, Some(2)), (139, Some(11)), (145, None), (255, None)]
        {
            assert_eq!(Outcome::Exited(status).signal(), signal, "{status}");
        }
        assert_eq!(Outcome::Signalled(40).signal(), Some(40));
    }

    #[test]
    fn stages_keep_their_numbers() {
        for (i, stage) in LaunchStage::ALL.iter().enumerate() {
            assert_eq!(*stage as usize, i + 1);
            assert_eq!(LaunchStage::from_number(*stage as u8), Some(*stage));
        }
        assert_eq!(LaunchStage::from_number(0), None);
    }

    #[test]
    fn launch_error_names_the_exhausted_ulimit() {
        let message = |stage, errno| Outcome::NotLaunched { stage, errno }.to_string();
        assert!(message(LaunchStage::Clone, 11).ends_with("; raise the limit on processes (ulimit -u)"));
        assert!(message(LaunchStage::Pipes, 24).ends_with("; raise the limit on open files (ulimit -n)"));
        assert!(!message(LaunchStage::Exec, 2).contains("raise"));
    }

    #[test]
    fn exit_statuses_follow_shell_convention() {
        assert_eq!(Outcome::Exited(3).exit_status(), 3);
        assert_eq!(Outcome::Signalled(9).exit_status(), 137);
        assert_eq!(Outcome::OutOfMemory.exit_status(), 253);
        assert_eq!(Outcome::NotLaunched { stage: LaunchStage::Exec, errno: 2 }.exit_status(), 127);
        assert_eq!(Outcome::NotLaunched { stage: LaunchStage::Exec, errno: 13 }.exit_status(), 126);
        assert_eq!(Outcome::NotLaunched { stage: LaunchStage::Clone, errno: 11 }.exit_status(), 125);
    }
}
