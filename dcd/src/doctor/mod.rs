//! Checks whether a host is fit to be a node, and suggests remedies. The checks are functions of plain facts;
//! only the probes access the host.

mod environment;
mod facts;
mod files;
mod kernel;
mod probe;
mod probe_disk;
mod resources;
mod service;
mod syscalls;

pub use facts::{
    CoreFacts, DirOwnership, DoctorHostFacts, FileSystemSpace, NamespaceSupport, PortAvailability,
    SpoolDiskFacts,
};
pub use probe::probe;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FindingLevel {
    Good,
    /// Works, but with restrictions.
    Weak,
    /// A requirement is not met.
    Bad,
}

impl FindingLevel {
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
pub struct DoctorFinding {
    /// Name of the check: one word.
    pub check: &'static str,
    pub level: FindingLevel,
    /// What was found, in one line.
    pub message: String,
    /// The remedy, in one line; present unless the level is good.
    pub remedy: Option<String>,
}

impl DoctorFinding {
    fn good(check: &'static str, message: impl Into<String>) -> Self {
        Self { check, level: FindingLevel::Good, message: message.into(), remedy: None }
    }

    fn weak(check: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { check, level: FindingLevel::Weak, message: message.into(), remedy: Some(remedy.into()) }
    }

    fn bad(check: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { check, level: FindingLevel::Bad, message: message.into(), remedy: Some(remedy.into()) }
    }
}

type DoctorCheckFn = fn(&DoctorHostFacts) -> DoctorFinding;

/// All checks of `dcd doctor`, in the order of its report.
const DOCTOR_CHECKS: [DoctorCheckFn; 18] = [
    kernel::check_kill_mode,
    kernel::check_memory_limit,
    kernel::check_pids_limit,
    kernel::check_cpuset_limit,
    kernel::check_namespaces,
    kernel::check_pidfd,
    kernel::check_clone3,
    kernel::check_boottime_clock,
    resources::check_open_files,
    resources::check_processes,
    resources::check_shared_memory,
    resources::check_overcommit,
    files::check_spool,
    files::check_state_dir,
    files::check_key,
    environment::check_port,
    environment::check_topology,
    environment::check_mpi_launchers,
];

#[must_use]
pub fn run_checks(facts: &DoctorHostFacts) -> Vec<DoctorFinding> {
    let mut findings = Vec::from_iter(DOCTOR_CHECKS.iter().map(|check| check(facts)));
    if let Some(service) = &facts.service {
        findings.extend([service::check_reserve(service), service::check_logout(service)]);
    }
    findings
}

/// Whether the host meets all requirements for a node: no finding is bad.
#[must_use]
pub fn is_fit(findings: &[DoctorFinding]) -> bool {
    findings.iter().all(|finding| finding.level < FindingLevel::Bad)
}

#[cfg(test)]
#[path = "doctor_tests.rs"]
mod tests;
