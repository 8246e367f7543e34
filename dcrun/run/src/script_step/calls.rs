//! Tells apart the calls of one command in a run of a script, so that a later run finds each of them again.
//!
//! A call has *settings*: hashes of its variables and of dcrun's arguments. Many differ from run to run and mean nothing,
//! such as the name of the host. Only those count that differ between the calls of one run, and then the order.

use nix::fcntl::{Flock, FlockArg};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

/// The most settings that identify a call. They must fit into the details of a finished step.
const SETTINGS_MAX: usize = 48;
const SIGNAL_LINE: &str = "signalled\n";

pub(crate) type Settings = BTreeSet<u64>;

/// Which of a command's calls is meant: the one that has these settings, after `position` others that have them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CallIdentity {
    pub position: usize,
    pub settings: Settings,
    /// What is known by then to identify the first call. That call has ended before anything differed from it.
    pub settings_of_first: Settings,
}

/// The calls of one command in this run, in the order of their starts.
#[derive(Default, Debug)]
pub(crate) struct CommandCalls {
    first: Settings,
    /// For each call, the settings that either it or the first one has, but not both.
    differences: Vec<Settings>,
}

impl CommandCalls {
    /// Enters a call in the run's log. It is the last of those returned.
    pub(crate) fn add(log: &Path, command: u64, settings: &Settings) -> io::Result<Self> {
        let mut file = open_and_lock(log)?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        let calls = Self::parse(&text, command);
        let difference = settings ^ &calls.first;
        let line = format!("{command:016x} {}\n", format_settings(&difference));
        file.write_all(line.as_bytes())?;
        Ok(Self::parse(&(text + &line), command))
    }

    pub(crate) fn read(log: &Path, command: u64) -> io::Result<Self> {
        let mut text = String::new();
        open_and_lock(log)?.read_to_string(&mut text)?;
        Ok(Self::parse(&text, command))
    }

    fn parse(log: &str, command: u64) -> Self {
        let prefix = format!("{command:016x} ");
        let mut lines = log.lines().filter_map(|line| line.strip_prefix(&prefix));
        let Some(first) = lines.next() else { return Self::default() };
        let mut differences = vec![Settings::new()];
        differences.extend(lines.map(parse_settings));
        Self { first: parse_settings(first), differences }
    }

    /// The number of the call that was entered last.
    pub(crate) fn last(&self) -> usize {
        self.differences.len().saturating_sub(1)
    }

    fn has(&self, call: usize, setting: u64) -> bool {
        let differs = self.differences.get(call).is_some_and(|difference| difference.contains(&setting));
        self.first.contains(&setting) != differs
    }

    fn has_all(&self, call: usize, settings: &Settings) -> bool {
        settings.iter().all(|setting| self.has(call, *setting))
    }

    fn position(&self, call: usize, settings: &Settings) -> usize {
        (0..call).filter(|earlier| self.has_all(*earlier, settings)).count()
    }

    pub(crate) fn identity(&self, call: usize) -> CallIdentity {
        let settings = self.varying_settings(call);
        let position = self.position(call, &settings);
        CallIdentity { position, settings, settings_of_first: self.varying_settings(0) }
    }

    /// Those settings of a call that some other call lacks.
    fn varying_settings(&self, call: usize) -> Settings {
        let varying: Settings = self.differences.iter().flatten().copied().collect();
        varying.into_iter().filter(|setting| self.has(call, *setting)).take(SETTINGS_MAX).collect()
    }

    /// Finds the latest of the finished calls, which come in the order of their ends, that is the same as `call`.
    pub(crate) fn find_same(&self, call: usize, finished: &[&CallIdentity]) -> Option<usize> {
        let mut settings_of_first = &Settings::new();
        for (index, earlier) in finished.iter().enumerate().rev() {
            let is_bare_first = earlier.position == 0 && earlier.settings.is_empty();
            if self.is_same(call, earlier) && (!is_bare_first || self.has_all(call, settings_of_first)) {
                return Some(index);
            }
            settings_of_first = &earlier.settings_of_first;
        }
        None
    }

    /// Whether a call is the one that had this identity in an earlier run.
    fn is_same(&self, call: usize, earlier: &CallIdentity) -> bool {
        // A position beyond the call's own is ruled out without a count, which a long loop would repeat for each.
        earlier.position <= call
            && self.has_all(call, &earlier.settings)
            && self.position(call, &earlier.settings) == earlier.position
    }
}

/// Notes in a run's log that one of its calls has got a signal.
pub(crate) fn note_signal(log: &Path) -> io::Result<()> {
    open_and_lock(log)?.write_all(SIGNAL_LINE.as_bytes())
}

pub(crate) fn has_signal(log: &Path) -> bool {
    matches!(std::fs::read_to_string(log), Ok(text) if text.contains(SIGNAL_LINE))
}

pub(crate) fn open_and_lock(path: &Path) -> io::Result<Flock<File>> {
    let file = File::options().read(true).append(true).create(true).open(path)?;
    Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno.into())
}

pub(crate) fn format_settings(settings: &Settings) -> String {
    let words: Vec<String> = settings.iter().map(|setting| format!("{setting:016x}")).collect();
    words.join(",")
}

pub(crate) fn parse_settings(text: &str) -> Settings {
    text.split(',').filter_map(|word| u64::from_str_radix(word, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_with(calls: &[&[u64]]) -> CommandCalls {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("calls");
        for settings in calls {
            CommandCalls::add(&log, 8, &Settings::new()).unwrap();
            CommandCalls::add(&log, 7, &settings.iter().copied().collect()).unwrap();
        }
        CommandCalls::read(&log, 7).unwrap()
    }

    #[test]
    fn equal_calls_count_in_their_order_whatever_the_host() {
        let second = run_with(&[&[100], &[100]]).identity(1);
        let rerun = run_with(&[&[200], &[200], &[200]]);
        assert_eq!([0, 1, 2].map(|call| rerun.is_same(call, &second)), [false, true, false]);
    }

    #[test]
    fn a_first_call_is_told_from_a_new_one_by_what_the_second_has_shown() {
        let first = run_with(&[&[100, 1]]).identity(0);
        let second = run_with(&[&[100, 1], &[100, 2]]).identity(1);
        assert_eq!(run_with(&[&[200, 3]]).find_same(0, &[&first, &second]), None);
        assert_eq!(run_with(&[&[200, 1]]).find_same(0, &[&first, &second]), Some(0));
    }

    #[test]
    fn calls_with_other_variables_are_found_in_any_order() {
        let first = run_with(&[&[100, 1], &[100, 2]]).identity(0);
        let rerun = run_with(&[&[200, 2], &[200, 1]]);
        assert_eq!([0, 1].map(|call| rerun.is_same(call, &first)), [false, true]);
    }
}
