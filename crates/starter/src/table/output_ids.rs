//! Recognises the files that an attempt was given as standard output and error among those that a process has open.

use nix::sys::stat::{FileStat, fstat, stat};
use nix::unistd::Pid;
use std::os::fd::BorrowedFd;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct OutputFileId {
    device: u64,
    inode: u64,
}

impl From<FileStat> for OutputFileId {
    fn from(stat: FileStat) -> Self {
        Self { device: stat.st_dev, inode: stat.st_ino }
    }
}

/// The device and inode numbers of the files that an attempt was given as standard output and error.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct OutputFileIds([Option<OutputFileId>; 2]);

impl OutputFileIds {
    pub fn from_fds(stdout: BorrowedFd<'_>, stderr: BorrowedFd<'_>) -> Self {
        Self([stdout, stderr].map(|fd| fstat(fd).ok().map(OutputFileId::from)))
    }

    pub fn from_process(pid: Pid) -> Self {
        Self([1, 2].map(|fd| stat(format!("/proc/{pid}/fd/{fd}").as_str()).ok().map(OutputFileId::from)))
    }

    /// Whether a process has one of an attempt's output pipes or terminals open under a descriptor number that is not
    /// in `except`. They are closed after their subtask, so later output would be lost.
    pub fn are_open_in(self, pid: Pid, except: &[&str]) -> bool {
        for descriptor in std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten() {
            if except.iter().any(|number| descriptor.file_name() == **number) {
                continue;
            }
            let Ok(target) = std::fs::read_link(descriptor.path()) else { continue };
            let is_stream = target.starts_with("/dev/pts") || target.to_string_lossy().starts_with("pipe:");
            if is_stream
                && matches!(stat(&descriptor.path()), Ok(found) if self.0.contains(&Some(found.into())))
            {
                return true;
            }
        }
        false
    }
}
