//! Checks whether a process can take over another subtask without losing input or output.

use crate::attempt::processes::ProcessFinder;
use crate::attempt::table::{AttemptKey, AttemptTable};
use crate::job::StarterJob;
use crate::resources::oom::has_lost_process;
use crate::stdio::setup::RankStdio;
use dc_host::process::children::descendants;
use dc_model::Outcome;
use dc_model::args::SubtaskArgEntry;
use dc_model::wire::AttemptLaunch;
use nix::sys::stat::{FileStat, fstat, stat};
use nix::unistd::Pid;
use std::path::Path;
use thiserror::Error;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum WorkerReuseObstacle {
    #[error("the kernel was started by another program; end a wrapper script with `exec KERNEL`")]
    Wrapper,
    #[error("it has other arguments; columns of a table (DC_PARAM_) can change within a process")]
    Arguments,
    #[error("it has a standard input")]
    Input,
    #[error("the kernel's standard streams are redirected; use dcrun's -i, -o and -e")]
    Redirected,
    #[error("the kernel or a process that it started has a copy of its standard output or error open")]
    Shared,
    #[error("the starter has no descriptors left; raise the limit on open files (ulimit -n)")]
    Descriptors,
    #[error("one of its processes was killed for lack of memory")]
    OutOfMemory,
}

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
    pub fn from_stdio(ends: &RankStdio) -> Self {
        Self([ends.stdout(), ends.stderr()].map(|fd| fstat(fd).ok().map(OutputFileId::from)))
    }

    fn from_process(pid: Pid) -> Self {
        Self([1, 2].map(|fd| stat(format!("/proc/{pid}/fd/{fd}").as_str()).ok().map(OutputFileId::from)))
    }

    /// Whether a process has one of an attempt's output pipes or terminals open under a descriptor number that is not
    /// in `except`. They are closed after their subtask, so later output would be lost.
    fn are_open_in(self, pid: Pid, except: &[&str]) -> bool {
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

fn command_line(launch: &AttemptLaunch) -> impl Iterator<Item = SubtaskArgEntry<'_>> {
    launch
        .args
        .iter()
        .map(|entry| SubtaskArgEntry::from(&entry[..]))
        .filter(|entry| !matches!(entry, SubtaskArgEntry::Variable(_)))
}

pub(super) fn has_input(launch: &AttemptLaunch, job: &StarterJob) -> bool {
    job.files.plan().stdin.has_input_for(launch.subtask)
}

/// Why the process of an attempt cannot take any other subtask.
pub fn process_reuse_obstacle(
    finder: &mut ProcessFinder<'_>,
    job: &StarterJob,
    table: &AttemptTable,
    key: AttemptKey,
) -> Option<WorkerReuseObstacle> {
    let entry = table.get(key)?;
    let pid = entry.process?.pid;
    // The process must end, so that the kill fails this subtask and not a later one.
    if has_lost_process(entry, Outcome::Exited(0), job) {
        return Some(WorkerReuseObstacle::OutOfMemory);
    }
    let outputs = entry.outputs;
    let reads_nothing =
        || std::fs::read_link(format!("/proc/{pid}/fd/0")).unwrap_or_default() == Path::new("/dev/null");
    if OutputFileIds::from_process(pid) != outputs || !(has_input(&entry.launch, job) || reads_nothing()) {
        return Some(WorkerReuseObstacle::Redirected);
    }
    let roots = finder.processes(table, key);
    if outputs.are_open_in(pid, &["1", "2"]) {
        return Some(WorkerReuseObstacle::Shared);
    }
    for root in roots {
        for other in [root].into_iter().chain(descendants(root)) {
            if other != pid && outputs.are_open_in(other, &[]) {
                return Some(WorkerReuseObstacle::Shared);
            }
        }
    }
    None
}

/// Why a launch cannot run in the process of its predecessor. A successor always has its predecessor's cores, memory
/// and devices.
pub(super) fn successor_reuse_obstacle(
    predecessor: &AttemptLaunch,
    launch: &AttemptLaunch,
    job: &StarterJob,
) -> Option<WorkerReuseObstacle> {
    if !command_line(predecessor).eq(command_line(launch)) {
        return Some(WorkerReuseObstacle::Arguments);
    }
    if has_input(launch, job) { Some(WorkerReuseObstacle::Input) } else { None }
}
