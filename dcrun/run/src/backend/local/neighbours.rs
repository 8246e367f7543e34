//! Warns the user, once ranks are running, about other dcruns on this host that use the same CPUs.

use super::LocalBackend;
use dc_host::claims::{NeighbourClaim, overlapping_claims};
use dc_model::CpuSet;
use nix::unistd::{Uid, User};

/// Maximum number of other dcruns that the warning about shared CPUs names; the rest are counted.
const NAMED_NEIGHBOURS_MAX: usize = 3;

/// Whether the user was warned about other dcruns on this host that use the same CPUs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum NeighbourWarningState {
    #[default]
    NotYet,
    /// Ranks are running, so the warning is printed as soon as nothing more urgent is pending.
    Due,
    Done,
}

impl LocalBackend {
    /// Warns about other dcruns that use the same CPUs, if the warning is due. It waits until after the first launches,
    /// because looking up user names may take a while.
    pub(super) fn warn_of_neighbours_if_due(&mut self) {
        if self.neighbour_warning != NeighbourWarningState::Due {
            return;
        }
        self.neighbour_warning = NeighbourWarningState::Done;
        for detail in &self.claimed.verbose_lines {
            self.reporter.print_verbose(|| detail.clone());
        }
        if self.claimed.shared_cores > 0 {
            let shared = overlapping_claims(&self.claimed.neighbours, &self.claimed.own_claim);
            overlap_warning(&shared).into_iter().for_each(|line| self.reporter.print_unless_quiet(line));
        }
    }
}

/// Formats one warning line that names all other dcruns that share CPUs with this job.
fn overlap_warning(shared: &[(&NeighbourClaim, CpuSet)]) -> Option<String> {
    let cpus = shared.iter().fold(CpuSet::new(), |all, (_, cpus)| all.union(cpus));
    let cpus = match cpus.len() {
        0 => return None,
        1 => format!("CPU {cpus} is"),
        _ => format!("CPUs {cpus} are"),
    };
    let others = if shared.len() == 1 { "another dcrun" } else { "other dcruns" };
    let mut who: Vec<String> =
        shared.iter().take(NAMED_NEIGHBOURS_MAX).map(|(other, _)| describe_neighbour(other)).collect();
    if shared.len() > NAMED_NEIGHBOURS_MAX {
        who.push(format!("and {} more", shared.len() - NAMED_NEIGHBOURS_MAX));
    }
    Some(format!("{cpus} used by {others} as well: {}", who.join(", ")))
}

fn describe_neighbour(other: &NeighbourClaim) -> String {
    let user = match User::from_uid(Uid::from_raw(other.uid)) {
        Ok(Some(user)) => user.name.escape_debug().to_string(),
        _ => format!("number {}", other.uid),
    };
    format!("process {} of user {user} (job {})", other.content.pid, other.content.name.escape_debug())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_host::claims::CpuClaimContent;
    use dc_model::JobUuid;

    #[test]
    fn warning_names_three_neighbours_and_counts_the_rest() {
        let content = CpuClaimContent {
            pid: 7,
            job: JobUuid([1; 16]),
            name: "wa\u{1b}ve".to_owned(),
            enclosing_jobs: Vec::new(),
            cpus: CpuSet::from_iter([0, 1]),
            gpus: Vec::new(),
        };
        let other = NeighbourClaim { uid: 0, content };
        let one = (&other, CpuSet::from_iter([1]));
        assert_eq!(
            overlap_warning(std::slice::from_ref(&one)).unwrap(),
            "CPU 1 is used by another dcrun as well: process 7 of user root (job wa\\u{1b}ve)"
        );
        let many = overlap_warning(&vec![one; 5]).unwrap();
        assert!(many.starts_with("CPU 1 is used by other dcruns as well: process 7"), "{many}");
        assert!(many.ends_with("and 2 more"), "{many}");
        assert!(overlap_warning(&[]).is_none());
    }
}
