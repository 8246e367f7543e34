//! `--test-restart`: the job is killed at its first stored generation, and the user is told how the restart went.

use super::WatcherSetup;
use crate::restart_files::rules::saves::{Generation, SaveRules, find_saves};
use dc_model::{Outcome, format};
use dc_sys::files::escaped;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::time::{Duration, Instant};

pub const TEST_NOTICE: &str = "--test-restart: ";
/// A program that saves on request is asked so soon, until the test is over.
const TEST_SAVE_INTERVAL: Duration = Duration::from_secs(60);
const WATCHED_FILES_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum TestStage {
    #[default]
    Off,
    /// The attempt runs until its first generation.
    BeforeRestart,
    /// The attempt is being killed.
    Killing,
    /// The attempt is the restart.
    Restarted,
}

impl TestStage {
    pub fn at_start(setup: &WatcherSetup) -> Self {
        if !setup.options.tests_restart || setup.resume_before.is_some() {
            return Self::Off;
        }
        // On several nodes a copy that is given up uses a step too, so the first one that is stored may have any.
        let is_first_stored = |step, attempt| step == 1 || step > 1 && attempt == dc_model::Attempt(1);
        match &setup.origin {
            Some((from, _))
                if is_first_stored(from.step, from.attempt) && from.attempt.next() == setup.attempt =>
            {
                Self::Restarted
            }
            _ if setup.origin_step() == 0 => Self::BeforeRestart,
            _ => Self::Off,
        }
    }

    /// What the user is told if the attempt ends in this stage.
    pub fn notice_at_end(self, outcome: Outcome, is_stopped: bool) -> Option<String> {
        let text = match self {
            Self::Off | Self::Killing => return None,
            Self::BeforeRestart if is_stopped || !outcome.is_success() => return None,
            Self::BeforeRestart => {
                "not tested: the program has ended before a generation was stored".to_owned()
            }
            Self::Restarted if is_stopped => {
                "no result: the restarted program was stopped before its next save".to_owned()
            }
            Self::Restarted if outcome.is_success() => "the restarted program has run to its end".to_owned(),
            Self::Restarted => format!("the restart has failed: {outcome}"),
        };
        Some(format!("{TEST_NOTICE}{text}"))
    }
}

/// The leader's part of the test.
#[derive(Debug)]
pub struct RestartTest {
    stage: TestStage,
    rules: SaveRules,
    started_at: Instant,
    /// The name and the step of the save that the restart goes on from.
    origin: (String, Option<u64>),
    /// Reports reads of that save. `None` if a process on another node may be the one that reads it.
    reads: Option<Inotify>,
}

impl RestartTest {
    pub fn new(setup: &WatcherSetup, origin: Option<&Generation>, rules: &SaveRules) -> Self {
        let stage = TestStage::at_start(setup);
        let mut test = Self {
            stage,
            rules: rules.clone(),
            started_at: Instant::now(),
            origin: (String::new(), None),
            reads: None,
        };
        if let Some(origin) = origin.filter(|_| stage == TestStage::Restarted) {
            test.origin = test.name_and_step(origin);
            test.reads = watch_reads(setup, origin);
        }
        test
    }

    fn name_and_step(&self, generation: &Generation) -> (String, Option<u64>) {
        let name = generation.names.first().cloned().unwrap_or_default();
        let step = find_saves(&generation.files, &self.rules).first().and_then(|save| save.step);
        (escaped(&name).to_string(), step)
    }

    pub fn watches_reads(&self) -> bool {
        self.reads.is_some()
    }

    pub fn save_interval(&self, setup: &WatcherSetup) -> Option<Duration> {
        if self.stage == TestStage::Off || setup.options.save_by.is_none() {
            return setup.save_interval;
        }
        Some(setup.save_interval.unwrap_or(Duration::MAX).min(TEST_SAVE_INTERVAL))
    }

    /// Returns whether the ranks are to be killed after the generation that was just stored.
    pub fn on_stored(&mut self) -> bool {
        let is_due = self.stage == TestStage::BeforeRestart;
        if is_due {
            self.stage = TestStage::Killing;
        }
        is_due
    }

    /// Returns the result of the test at the restarted program's first save, before dc reads any of its files.
    pub fn on_next_save(&mut self, generation: &Generation) -> Option<String> {
        if self.stage != TestStage::Restarted {
            return None;
        }
        self.stage = TestStage::Off;
        let (origin, origin_step) = &self.origin;
        let (name, step) = self.name_and_step(generation);
        let took =
            format::format_duration(u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX));
        let was_read = self.reads.take().map(|reads| has_read_event(&reads));
        let text = match (was_read, step.zip(*origin_step)) {
            (Some(false), Some((step, origin_step))) if step > origin_step => {
                format!("unknown: the restarted program has saved {name}, but has not read {origin}")
            }
            (Some(false), _) => {
                format!("the restart has failed: the program has not read {origin}, and so began anew")
            }
            (_, Some((step, origin_step))) if step == origin_step => {
                format!("the restart has failed: the program has written {origin} again, and so began anew")
            }
            (Some(true), _) => {
                format!("the restart works: the program has read {origin}, and has saved {name} after {took}")
            }
            (None, _) => format!(
                "the restart works: the program was given {origin}, and has saved {name} after {took}"
            ),
        };
        Some(format!("{TEST_NOTICE}{text}"))
    }
}

fn watch_reads(setup: &WatcherSetup, origin: &Generation) -> Option<Inotify> {
    if setup.has_other_nodes || setup.has_unseen_writers || origin.files.len() > WATCHED_FILES_MAX {
        return None;
    }
    let reads = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok()?;
    for file in &origin.files {
        let flags = AddWatchFlags::IN_ACCESS | AddWatchFlags::IN_CLOSE_NOWRITE;
        reads.add_watch(&setup.cwd.join(&file.path), flags).ok()?;
    }
    Some(reads)
}

fn has_read_event(reads: &Inotify) -> bool {
    while let Ok(events) = reads.read_events() {
        if events.iter().any(|event| !event.mask.contains(AddWatchFlags::IN_IGNORED)) {
            return true;
        }
    }
    false
}
