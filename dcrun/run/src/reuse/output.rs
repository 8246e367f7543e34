//! The file that this process's standard output goes to. What a kept subtask has printed is not printed again.

use super::sources::time_ns;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::stat::{SFlag, fstat};
use serde::{Deserialize, Serialize};
use std::io;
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
