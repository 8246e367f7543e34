//! Support for batch scripts, which run unattended: dc's messages in their output, their exit status on disk, and their
//! TMPDIR.

use super::state_machine::AttemptState;
use super::table::AttemptKey;
use crate::Starter;
use crate::client::saved_ends;
use crate::launch::tmpdir;
use crate::launch::tmpdir::ScriptTmpDirs;
use crate::shm_files::{ShmFileWatch, remove_shm_files};
use crate::timers::StarterTimer;
use dc_host::launch::ProcessLaunchError;
use dc_model::SubtaskId;
use dc_model::job::OutputOpenMode;
use dc_model::wire::StarterHello;
use std::collections::HashMap;
use std::ffi::CString;
use std::fs::File;
use std::io::Write;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// Delay before a batch script's end report is saved to disk. Most reports are acknowledged sooner, and then cost no
/// write.
const END_REPORT_SAVE_DELAY: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub struct BatchScriptState {
    /// Messages to write to a script's standard error when its rerun is launched, by subtask.
    remarks: HashMap<SubtaskId, String>,
    pub(crate) tmpdirs: Option<ScriptTmpDirs>,
}

impl Starter {
    pub(crate) fn is_script(&self) -> bool {
        self.hello.as_ref().is_some_and(|hello| hello.host.is_script)
    }

    pub(crate) fn on_stderr_message(&mut self, subtask: SubtaskId, attempt: dc_model::Attempt, text: String) {
        // Reap first, so that an attempt that has already ended gets no message about being stopped.
        self.reap_exited_children();
        match self.table.find_attempt(subtask, attempt) {
            Some(key) if self.is_lingering_script(key) => {}
            Some(key) => self.write_to_script_stderr(key, &text),
            None => drop(self.scripts.remarks.insert(subtask, text)),
        }
    }

    /// Whether a script has exited, and the processes that it has left behind are being watched.
    pub(crate) fn is_lingering_script(&self, key: AttemptKey) -> bool {
        self.is_script()
            && !self.is_frozen
            && self.table.get(key).is_some_and(|it| it.state == AttemptState::Lingering)
    }

    /// Whether this is a script's first run. Its attempt may have any number, after failures to start.
    pub(crate) fn is_first_run(&self, key: AttemptKey) -> bool {
        self.is_script()
            && self.table.get(key).is_some_and(|it| !self.scripts.remarks.contains_key(&it.launch.subtask))
    }

    /// Writes dc's pending message, if any, to the standard error of an attempt that is being launched. For a script,
    /// keeps that descriptor open for further messages.
    pub(crate) fn keep_stderr(&mut self, key: AttemptKey, stderr: BorrowedFd<'_>) {
        let is_script = self.is_script();
        // A truncated file has no earlier run to separate from.
        let is_emptied =
            self.hello.as_ref().is_some_and(|it| it.options.open_mode == Some(OutputOpenMode::Truncate));
        let Some(entry) = self.table.get_mut(key) else { return };
        let text = self.scripts.remarks.remove(&entry.launch.subtask).filter(|_| !is_emptied);
        if is_script || text.is_some() {
            entry.stderr = stderr.try_clone_to_owned().ok().map(File::from);
        }
        text.into_iter().for_each(|text| self.write_to_script_stderr(key, &text));
        if let Some(entry) = self.table.get_mut(key).filter(|_| !is_script) {
            entry.stderr = None;
        }
    }

    pub(crate) fn write_to_script_stderr(&self, key: AttemptKey, text: &str) {
        if let Some(mut stderr) = self.table.get(key).and_then(|entry| entry.stderr.as_ref()) {
            // A failed write is harmless: the job's state and the accounting record the same fact.
            let _ = stderr.write_all(format!("dc: {text}\n").as_bytes());
        }
    }

    /// For a script, records where its temporary directories are. For a step, creates its script's directory on this
    /// node.
    pub(crate) fn prepare_tmpdirs(&mut self, hello: &StarterHello) {
        let (Some(serve), Some(job)) = (&self.serve, &mut self.job) else { return };
        self.scripts.tmpdirs = ScriptTmpDirs::new(hello, &serve.dir);
        self.shm_watch = ShmFileWatch::start(hello);
        self.scripts
            .tmpdirs
            .iter()
            .flat_map(ScriptTmpDirs::variable_names)
            .for_each(|name| job.env.set_shared_path_var(name, None));
        match tmpdir::create_step_tmpdir(hello) {
            Ok(vars) => {
                vars.into_iter().for_each(|(name, dir)| job.env.set_shared_path_var(name, Some(&dir)))
            }
            Err(error) => self.control.send_notice(format!("cannot make the job's TMPDIR: {error}")),
        }
    }

    /// Creates the TMPDIR of a script's attempt; returns the variables that name it.
    pub(crate) fn make_tmpdir(&mut self, key: AttemptKey) -> Result<Vec<CString>, ProcessLaunchError> {
        let (Some(dirs), Some(entry)) = (&self.scripts.tmpdirs, self.table.get(key)) else {
            return Ok(Vec::new());
        };
        match dirs.create_for_attempt(&entry.launch) {
            Ok(dir) => Ok(dirs
                .variable_names()
                .filter_map(|name| crate::launch::env::path_var(name, &dir))
                .collect()),
            Err(error) => {
                self.control.send_notice(format!("cannot make the job's TMPDIR: {error}"));
                Err(ProcessLaunchError {
                    stage: dc_model::LaunchStage::Files,
                    errno: error.raw_os_error().unwrap_or(0),
                })
            }
        }
    }

    pub(crate) fn remove_files_of_run(&mut self, launch: &dc_model::wire::AttemptLaunch) {
        if let Some((dirs, hello)) = self.scripts.tmpdirs.as_mut().zip(self.hello.as_ref()) {
            dirs.remove_for_attempt(launch);
            remove_shm_files(hello.job, Some(&tmpdir::run_name(launch)));
        }
    }

    pub(crate) fn remove_tmpdirs(&mut self) {
        if let Some(hello) = self.hello.as_ref().filter(|_| self.shm_watch.is_some()) {
            remove_shm_files(hello.job, None);
        }
        self.scripts.tmpdirs.take().into_iter().for_each(ScriptTmpDirs::finish);
    }

    /// Sets a timer to save a script's newest report to disk. That report is the end of an attempt that ended by
    /// itself.
    pub(crate) fn schedule_end_report_save(&mut self) {
        if self.is_script() {
            self.timers.set(
                Instant::now() + END_REPORT_SAVE_DELAY,
                StarterTimer::SaveEnds(self.control.report_log().next_seq() - 1),
            );
        }
    }

    /// Saves all unacknowledged end reports, unless report `seq` is already acknowledged or saved.
    pub(crate) fn save_end_reports(&mut self, seq: u64) {
        let acked_seq = self.control.report_log().acked_seq();
        if self.serve.as_ref().is_some_and(|serve| seq > acked_seq.max(serve.saved_seq)) {
            self.write_end_reports();
        }
    }

    /// Saves the unacknowledged end reports, and those of scripts that have exited and left no busy process. A monitor
    /// loop delays such a script's report, but is no reason to run it again after a reboot.
    pub(crate) fn write_end_reports(&mut self) {
        let (Some(serve), ledger) = (&mut self.serve, self.control.report_log()) else { return };
        serve.saved_seq = ledger.next_seq() - 1;
        let exited = self.table.values().filter(|it| it.state == AttemptState::Lingering).filter_map(|it| {
            let age = it.leftovers.as_ref()?.age_if_not_busy()?;
            Some(it.end_message()?.with_added_age(age.as_nanos() as u64))
        });
        if let Err(error) = saved_ends::save(&serve.dir, ledger.natural_ends().chain(exited)) {
            self.control.send_notice(format!(
                "the script's exit status is not saved, and a reboot would lose it: {error}"
            ));
        }
    }
}
