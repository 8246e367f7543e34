//! Parses what each rank of the fixture `show` printed, from the labelled lines of `dcrun -l`.

use crate::command::FinishedCommand;
use std::collections::BTreeMap;

/// The environment that one rank found at its start.
#[derive(Clone, Default, Debug)]
pub struct RankEnvironment {
    lines: Vec<String>,
}

impl RankEnvironment {
    /// Parses a command's labelled output into one environment per rank.
    #[must_use]
    pub fn by_rank(finished: &FinishedCommand) -> BTreeMap<u32, Self> {
        Self::by_rank_from_text(&finished.stdout_text())
    }

    /// Parses labelled text into one environment per rank.
    #[must_use]
    pub fn by_rank_from_text(text: &str) -> BTreeMap<u32, Self> {
        let mut ranks = BTreeMap::<u32, Self>::new();
        for line in text.lines() {
            let (rank, text) = line.split_once(": ").unwrap_or_else(|| panic!("no label: {line:?}"));
            let rank = rank.trim().parse().unwrap_or_else(|e| panic!("{line:?}: {e}"));
            ranks.entry(rank).or_default().lines.push(text.to_owned());
        }
        ranks
    }

    /// Returns the rest of each line that starts with `word `.
    pub fn values<'a>(&'a self, word: &'a str) -> impl Iterator<Item = &'a str> {
        self.lines.iter().filter_map(move |line| line.strip_prefix(word)?.strip_prefix(' '))
    }

    /// Returns the rest of the line that starts with `word `, and asserts that there is exactly one.
    #[must_use]
    pub fn value<'a>(&'a self, word: &'a str) -> &'a str {
        let found: Vec<_> = self.values(word).collect();
        assert!(found.len() == 1, "{word}: {found:?} in {:#?}", self.lines);
        found[0]
    }

    #[must_use]
    pub fn env(&self, name: &str) -> Option<&str> {
        self.values("env").find_map(|variable| variable.strip_prefix(name)?.strip_prefix('='))
    }

    /// CPUs that the rank may run on.
    #[must_use]
    pub fn cpus(&self) -> Vec<u32> {
        self.value("cpus").split(' ').map(|cpu| cpu.parse().unwrap()).collect()
    }
}

/// Parses a CPU list such as `0-3,8`.
#[must_use]
pub fn parse_cpu_list(text: &str) -> Vec<u32> {
    let number = |text: &str| text.parse::<u32>().unwrap_or_else(|e| panic!("{text:?}: {e}"));
    let range = |part: &str| match part.split_once('-') {
        Some((low, high)) => number(low)..=number(high),
        None => number(part)..=number(part),
    };
    text.split(',').filter(|part| !part.is_empty()).flat_map(range).collect()
}

/// The CPUs this test may use.
#[must_use]
pub fn allowed_cpus() -> Vec<u32> {
    parse_cpu_list(&crate::process::cpus(std::process::id() as i32).unwrap())
}
