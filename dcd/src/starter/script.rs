//! The additions for batch scripts, which no command watches: dc's lines in their output, and their ends on disk.

use super::Starter;
use super::table::AttemptKey;
use super::timers::Timer;
use crate::starter::client::ends;
use dc_model::SubtaskId;
use std::collections::HashMap;
use std::fs::File;
use std::io::Write;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// Most ends are acknowledged within this time, and then cost no write.
const SAVE_AFTER: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub struct Scripts {
    /// The lines of reruns that are about to be launched.
    remarks: HashMap<SubtaskId, String>,
}

impl Starter {
    pub(super) fn is_script(&self) -> bool {
        self.hello.as_ref().is_some_and(|hello| hello.host.is_script)
    }

    pub(super) fn on_remark(&mut self, subtask: SubtaskId, attempt: dc_model::Attempt, text: String) {
        match self.table.of_subtask(subtask, attempt) {
            Some(key) => self.remark(key, &text),
            None => drop(self.scripts.remarks.insert(subtask, text)),
        }
    }

    /// Whether this is a script's first run. Its attempt may have any number, after failures to start.
    pub(super) fn is_first_run(&self, key: AttemptKey) -> bool {
        self.is_script()
            && self.table.get(key).is_some_and(|it| !self.scripts.remarks.contains_key(&it.launch.subtask))
    }

    /// Keeps a script's standard error for dc's own lines.
    pub(super) fn keep_stderr(&mut self, key: AttemptKey, stderr: BorrowedFd<'_>) {
        let is_script = self.is_script();
        let Some(entry) = self.table.get_mut(key).filter(|_| is_script) else { return };
        entry.stderr = stderr.try_clone_to_owned().ok().map(File::from);
        if let Some(text) = self.scripts.remarks.remove(&entry.launch.subtask) {
            self.remark(key, &text);
        }
    }

    pub(super) fn remark(&self, key: AttemptKey, text: &str) {
        if let Some(mut stderr) = self.table.get(key).and_then(|entry| entry.stderr.as_ref()) {
            // The job's state and the books have the same fact.
            let _ = stderr.write_all(format!("dc: {text}\n").as_bytes());
        }
    }

    /// An attempt has ended by itself, and its report is the newest.
    pub(super) fn want_ends_saved(&mut self) {
        if self.is_script() {
            self.timers
                .set(Instant::now() + SAVE_AFTER, Timer::SaveEnds(self.control.ledger().next_seq() - 1));
        }
    }

    /// Saves all kept ends, unless report `seq` is acknowledged or saved already.
    pub(super) fn save_ends(&mut self, seq: u64) {
        let (Some(serve), ledger) = (&mut self.serve, self.control.ledger()) else { return };
        if seq <= ledger.acked_seq().max(serve.saved_seq) {
            return;
        }
        serve.saved_seq = ledger.next_seq() - 1;
        if let Err(error) = ends::save(&serve.dir, ledger.own_ends()) {
            self.control.notice(format!(
                "the script's exit status is not saved, and a reboot would lose it: {error}"
            ));
        }
    }
}
