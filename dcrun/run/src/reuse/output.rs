//! The file that this process's standard output goes to. What a kept subtask has printed is not printed again.

use super::sources::time_ns;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::stat::{SFlag, fstat};
use serde::{Deserialize, Serialize};
use std::io;
use std::io::IsTerminal;
use std::sync::LazyLock;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OutputFile {
    #[serde(default)]
    pub(super) inode: u64,
    pub(super) len: u64,
    pub(super) modified_ns: u64,
    /// Whether it was opened as by `>>`, as the log of a batch script is too.
    pub is_appended: bool,
    pub(super) has_stderr: bool,
}

impl OutputFile {
    /// The file as it was at the first call, which has to precede dcrun's own messages. `None` for a pipe or a device.
    pub(crate) fn at_start() -> Option<Self> {
        static AT_START: LazyLock<Option<OutputFile>> = LazyLock::new(OutputFile::inspect);
        *AT_START
    }

    fn inspect() -> Option<Self> {
        let output = fstat(io::stdout()).ok()?;
        if SFlag::from_bits_truncate(output.st_mode) & SFlag::S_IFMT != SFlag::S_IFREG {
            return None;
        }
        let flags = OFlag::from_bits_truncate(fcntl(io::stdout(), FcntlArg::F_GETFL).ok()?);
        Some(Self {
            inode: output.st_ino,
            len: output.st_size.try_into().ok()?,
            modified_ns: time_ns(output.st_mtime, output.st_mtime_nsec),
            is_appended: flags.contains(OFlag::O_APPEND),
            has_stderr: matches!(fstat(io::stderr()), Ok(errors) if errors.st_ino == output.st_ino),
        })
    }
}

/// Where this process's standard output goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StdoutKind {
    /// A terminal, the job's output file, or a place that has standard error too.
    Log,
    /// A pipe, or a file of its own.
    Data,
    /// A file of its own that was opened as by `>>`.
    AppendedData,
    /// A device such as /dev/null.
    Device,
}

impl StdoutKind {
    pub(crate) fn of_this_process() -> Self {
        let Ok(output) = fstat(io::stdout()) else { return Self::Log };
        let Ok(flags) = fcntl(io::stdout(), FcntlArg::F_GETFL) else { return Self::Log };
        let flags = OFlag::from_bits_truncate(flags);
        let has_errors = matches!(fstat(io::stderr()), Ok(errors) if errors.st_ino == output.st_ino);
        if has_errors || flags.contains(dc_sys::files::JOB_LOG_MARK) || io::stdout().is_terminal() {
            return Self::Log;
        }
        match SFlag::from_bits_truncate(output.st_mode) & SFlag::S_IFMT {
            SFlag::S_IFCHR => Self::Device,
            SFlag::S_IFREG if flags.contains(OFlag::O_APPEND) => Self::AppendedData,
            _ => Self::Data,
        }
    }
}
