//! Compares a job's claim with those of other jobs: which CPUs it shares, and how many jobs use each core.

use super::Says;
use dc_model::{Core, CpuSet};
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Neighbour {
    pub uid: u32,
    pub says: Says,
}

/// Neighbours that are unrelated to this job: not nested around or inside it. A job nested in another
/// neighbour is left out too, as it uses that one's CPUs and should count once.
fn strangers<'a>(neighbours: &'a [Neighbour], says: &'a Says) -> impl Iterator<Item = &'a Neighbour> {
    let bound: BTreeSet<_> =
        neighbours.iter().filter(|other| !other.says.cpus.is_empty()).map(|other| other.says.job).collect();
    neighbours
        .iter()
        .filter(|other| other.says.job != says.job)
        .filter(|other| !says.within.contains(&other.says.job) && !other.says.within.contains(&says.job))
        .filter(move |other| {
            !other.says.within.iter().any(|job| bound.contains(job) && !says.within.contains(job))
        })
}

/// Unrelated neighbours that use some of these CPUs, and the CPUs shared with them.
#[must_use]
pub fn overlapping<'a>(neighbours: &'a [Neighbour], says: &'a Says) -> Vec<(&'a Neighbour, CpuSet)> {
    strangers(neighbours, says)
        .map(|other| (other, other.says.cpus.and(&says.cpus)))
        .filter(|(_, shared)| !shared.is_empty())
        .collect()
}

/// How many other jobs use each of these cores, in the order of `cores`.
#[must_use]
pub fn crowd(neighbours: &[Neighbour], says: &Says, cores: &[Core]) -> Vec<u32> {
    let others: Vec<&CpuSet> = strangers(neighbours, says).map(|other| &other.says.cpus).collect();
    let users = |core: &Core| others.iter().filter(|cpus| cpus.intersects(&core.cpus)).count() as u32;
    cores.iter().map(users).collect()
}
