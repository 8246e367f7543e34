//! Prelaunched processes, which are created early and held before exec. Each resumes by itself when its predecessor
//! ends, so that the core is idle only for one wake-up. The starter notices that afterwards.

use crate::job::StarterJob;
use crate::table::{AttemptKey, AttemptTable, StreamKey};
use dc_host::launch::ProcessLauncher;
use dc_host::process::syscalls::{WaitTarget, reap, signal_process};
use dc_model::Attempt;
use dc_model::wire::AttemptLaunch;
use nix::libc::SIGKILL;

/// Whether a launch needs nothing that has to wait for its predecessor's end. Later attempts and restart files have to
/// be picked first, and an attempt's files are opened only when the previous attempt has ended.
pub fn is_possible(launch: &AttemptLaunch, job: &StarterJob) -> bool {
    launch.attempt <= Attempt(1)
        && job.restart_file_options().is_none()
        && !job.hello.options.output_is_result
        && job.files.uses_no_files(launch.subtask)
}

/// Kills a prelaunched process and forgets it; it is reaped like an orphan. Returns its streams, to be discarded.
pub fn kill(table: &mut AttemptTable, key: AttemptKey) -> Option<[Option<StreamKey>; 2]> {
    let process = table.get_mut(key)?.process.take()?;
    let _ = signal_process(process.pid, SIGKILL as u8);
    table.forget_pid(process.pid);
    Some(process.streams)
}

/// Reaps and forgets a prelaunched process that has failed before its exec. Returns its streams, to be discarded.
pub fn reap_failed(
    table: &mut AttemptTable,
    key: AttemptKey,
    launcher: &mut ProcessLauncher,
) -> Option<[Option<StreamKey>; 2]> {
    let process = table.get_mut(key)?.process.take()?;
    let _ = reap(WaitTarget::Pid(process.pid));
    table.forget_pid(process.pid);
    launcher.release_context(process.pid);
    Some(process.streams)
}
