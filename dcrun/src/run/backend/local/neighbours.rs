//! Warns the user, once ranks are running, about other dcruns on this host that use the same CPUs.

use super::Local;
use dc_host::claims::{Neighbour, overlapping};
use dc_model::CpuSet;
use nix::unistd::{Uid, User};

/// At most this many neighbours are named; the rest are counted.
const TOLD_MAX: usize = 3;

/// Whether the neighbours were reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Telling {
    #[default]
    NotYet,
    /// Ranks are running: report as soon as nothing more urgent is pending.
    Due,
    Done,
}

impl Local {
    /// Reports the neighbours when due: after the first launches, as looking up users' names may take a
    /// while.
    pub(super) fn maybe_tell_neighbours(&mut self) {
        if self.telling != Telling::Due {
            return;
        }
        self.telling = Telling::Done;
        for detail in &self.claimed.details {
            self.front.tell_detail(|| detail.clone());
        }
        if self.claimed.shared_cores > 0 {
            let shared = overlapping(&self.claimed.neighbours, &self.claimed.says);
            line(&shared).into_iter().for_each(|line| self.front.say_if_not_quiet(line));
        }
    }
}

/// Formats one warning line for all neighbours that share CPUs with this job.
fn line(shared: &[(&Neighbour, CpuSet)]) -> Option<String> {
    let cpus = shared.iter().fold(CpuSet::new(), |all, (_, cpus)| all.or(cpus));
    let cpus = match cpus.len() {
        0 => return None,
        1 => format!("CPU {cpus} is"),
        _ => format!("CPUs {cpus} are"),
    };
    let others = if shared.len() == 1 { "another dcrun" } else { "other dcruns" };
    let mut who: Vec<String> = shared.iter().take(TOLD_MAX).map(|(other, _)| name(other)).collect();
    if shared.len() > TOLD_MAX {
        who.push(format!("and {} more", shared.len() - TOLD_MAX));
    }
    Some(format!("{cpus} used by {others} as well: {}", who.join(", ")))
}

fn name(other: &Neighbour) -> String {
    let user = match User::from_uid(Uid::from_raw(other.uid)) {
        Ok(Some(user)) => user.name.escape_debug().to_string(),
        _ => format!("number {}", other.uid),
    };
    format!("process {} of user {user} (job {})", other.says.pid, other.says.name.escape_debug())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_host::claims::Says;
    use dc_model::JobUuid;

    #[test]
    fn a_few_are_told_and_the_rest_counted() {
        let says = Says {
            pid: 7,
            job: JobUuid([1; 16]),
            name: "wa\u{1b}ve".to_owned(),
            within: Vec::new(),
            cpus: CpuSet::from_iter([0, 1]),
            gpus: Vec::new(),
        };
        let other = Neighbour { uid: 0, says };
        let one = (&other, CpuSet::from_iter([1]));
        assert_eq!(
            line(std::slice::from_ref(&one)).unwrap(),
            "CPU 1 is used by another dcrun as well: process 7 of user root (job wa\\u{1b}ve)"
        );
        let many = line(&vec![one; 5]).unwrap();
        assert!(many.starts_with("CPU 1 is used by other dcruns as well: process 7"), "{many}");
        assert!(many.ends_with("and 2 more"), "{many}");
        assert!(line(&[]).is_none());
    }
}
