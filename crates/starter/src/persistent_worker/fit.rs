//! Checks whether a process can take over another subtask without losing input or output.

use crate::attempt::processes::ProcessFinder;
use crate::job::StarterJob;
use crate::resources::oom::has_lost_process;
use crate::table::output_ids::OutputFileIds;
use crate::table::{AttemptKey, AttemptTable};
use dc_host::process::children::descendants;
use dc_model::Outcome;
use dc_model::args::SubtaskArgEntry;
use dc_model::wire::AttemptLaunch;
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
