//! Follows the restarts of a program with restart files, to say at the job's end which went back to the beginning.

use dc_model::wire::FromStarter;
use dc_model::{SubtaskId, format};
use dc_starter::restart_files::{BEGINS_AGAIN_NOTICE, NO_RESTART_NOTICE, NO_START_NOTICE};
use std::collections::BTreeSet;

#[derive(Default, Debug)]
pub(crate) struct RestartFileLog {
    /// The subtasks that have started in this run.
    started: BTreeSet<SubtaskId>,
    /// Those that have started a second time without restart files.
    without_files: BTreeSet<SubtaskId>,
    /// The last notice that saves were discarded.
    discarded: Option<String>,
    is_refused: bool,
}

impl RestartFileLog {
    pub(crate) fn on_report(&mut self, report: &FromStarter) {
        match report {
            FromStarter::Started { subtask, from, .. } => {
                let is_restart = !self.started.insert(*subtask);
                if is_restart && from.is_none() {
                    self.without_files.insert(*subtask);
                }
            }
            FromStarter::Notice { text }
                if text.contains(NO_RESTART_NOTICE) || text.contains(NO_START_NOTICE) =>
            {
                self.is_refused = true
            }
            FromStarter::Notice { text } if text.contains(BEGINS_AGAIN_NOTICE) => {
                self.discarded = Some(text.clone())
            }
            _ => {}
        }
    }

    /// Whether a starter has refused a restart. Its ranks then exit with dc's own status instead of running the program.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// The line for the job's end. With `is_gang` all subtasks restart together.
    pub(crate) fn closing_line(&self, is_gang: bool) -> Option<String> {
        let why = match &self.discarded {
            None if self.is_refused => return None,
            Some(notice) => notice.split_once(BEGINS_AGAIN_NOTICE)?.1,
            None if self.without_files.is_empty() => return None,
            None => ": there was no restart file",
        };
        let who = match self.without_files.len() {
            _ if is_gang || self.started.len() == 1 => "the job".to_owned(),
            0 => "a subtask".to_owned(),
            count => format::count_with_noun(count as u64, "subtask", "subtasks"),
        };
        Some(format!("note that {who} went back to the beginning{why}"))
    }
}
