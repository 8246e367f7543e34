//! The directory of a job that can go on without its scheduler (`--continue`): its journal is written here from the
//! scheduler's decisions.

use super::follow::{Follower, Notice};
use crate::mailbox::Mailbox;
use crate::run::journal::{Journal, Told};
use crate::setup;
use dc_model::shell::quoted;
use dc_model::{Record, exit};
use dc_spool::files::{Dir, shown};
use dc_spool::spool::Spool;
use std::io;

impl From<Told> for Notice {
    fn from(told: Told) -> Self {
        Self::Journal(told)
    }
}

pub struct Home {
    spool: Spool,
    /// `None` once it has failed or misses a decision.
    journal: Option<Journal>,
    /// Decisions that were in the journal before this run.
    before_seq: u64,
}

impl Home {
    pub fn open(home: setup::Home, told: Mailbox<Notice>) -> io::Result<Self> {
        let before_seq = home.writer.next_seq() - 1;
        Ok(Self { spool: home.spool, journal: Some(Journal::start(home.writer, told)?), before_seq })
    }

    pub fn dir(&self) -> &Dir {
        self.spool.dir()
    }

    /// Writes the scheduler's decision number `seq`.
    pub fn append(&self, seq: u64, record: &Record) {
        if let Some(journal) = &self.journal {
            journal.append(&mut vec![(self.before_seq + seq, record.clone())], false);
        }
    }
}

impl Follower {
    pub(super) fn on_journal(&mut self, told: Told) {
        if let Told::Failed(why) | Told::Full(why) = told {
            self.stop_journal(&why);
        }
    }

    /// Writes no more decisions: the next run computes again what ends from here on.
    pub(super) fn stop_journal(&mut self, why: &str) {
        let journal = self.home.as_mut().and_then(|home| home.journal.take());
        if let Some(journal) = journal {
            journal.close();
            self.front.say(format!(
                "{why}; if the job is interrupted, the next run repeats the subtasks that \
                     finish from now on"
            ));
        }
    }

    /// Removes the directory of a job that has succeeded, unless it is to be kept.
    pub(super) fn leave_home(&mut self, status: u8) {
        let Some(Home { spool, journal, .. }) = self.home.take() else { return };
        let path = spool.path().to_owned();
        if status != exit::OK || self.front.view.keep {
            journal.into_iter().for_each(Journal::close);
            if status != exit::OK {
                self.front
                    .say(format!("the same command resumes the job; its files are in {}", quoted(&path)));
            }
            return;
        }
        journal.into_iter().for_each(Journal::discard);
        if let Err(error) = spool.remove() {
            self.front.say(format!("{error}; {} can be removed", shown(&path)));
        }
    }
}
