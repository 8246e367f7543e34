//! Checks whether a host is fit to be a node, and suggests remedies. The checks are functions of plain facts;
//! only [`probe`] accesses the host.

mod facts;
mod files;
mod kernel;
mod outside;
mod probe;
mod probe_disk;
mod resources;
mod syscalls;

pub use facts::{Cores, Disk, Facts, Namespaces, Owned, Port, Space};
pub use probe::probe;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Level {
    Good,
    /// Works, but with restrictions.
    Weak,
    /// A requirement is not met.
    Bad,
}

impl Level {
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Weak => "weak",
            Self::Bad => "bad",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// Name of the check: one word.
    pub check: &'static str,
    pub level: Level,
    /// What was found, in one line.
    pub says: String,
    /// The remedy, in one line; present unless the level is good.
    pub remedy: Option<String>,
}

impl Finding {
    fn good(check: &'static str, says: impl Into<String>) -> Self {
        Self { check, level: Level::Good, says: says.into(), remedy: None }
    }

    fn weak(check: &'static str, says: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { check, level: Level::Weak, says: says.into(), remedy: Some(remedy.into()) }
    }

    fn bad(check: &'static str, says: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { check, level: Level::Bad, says: says.into(), remedy: Some(remedy.into()) }
    }
}

type Check = fn(&Facts) -> Finding;

/// All checks, in the order of the report.
const CHECKS: [Check; 18] = [
    kernel::kill,
    kernel::memory,
    kernel::pids,
    kernel::cpuset,
    kernel::namespaces,
    kernel::pidfd,
    kernel::clone3,
    kernel::clock,
    resources::files,
    resources::processes,
    resources::shm,
    resources::overcommit,
    files::spool,
    files::state,
    files::key,
    outside::port,
    outside::topology,
    outside::launchers,
];

#[must_use]
pub fn all(facts: &Facts) -> Vec<Finding> {
    CHECKS.iter().map(|check| check(facts)).collect()
}

/// Whether all requirements are met.
#[must_use]
pub fn is_fit(findings: &[Finding]) -> bool {
    findings.iter().all(|finding| finding.level < Level::Bad)
}

#[cfg(test)]
#[path = "doctor_tests.rs"]
mod tests;
