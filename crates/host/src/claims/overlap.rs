//! Compares a job's claim with those of other jobs: which CPUs it shares, and how many jobs use each core.

use super::CpuClaimContent;
use dc_model::{CpuCore, CpuSet};
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NeighbourClaim {
    pub uid: u32,
    pub content: CpuClaimContent,
}

/// Returns the CPU claims of other jobs that are not nested around or inside this job. A job nested in another
/// neighbour is left out too, as it uses that one's CPUs and should count once.
fn unrelated_claims<'a>(
    neighbours: &'a [NeighbourClaim],
    content: &'a CpuClaimContent,
) -> impl Iterator<Item = &'a NeighbourClaim> {
    let bound: BTreeSet<_> = neighbours
        .iter()
        .filter(|other| !other.content.cpus.is_empty())
        .map(|other| other.content.job)
        .collect();
    neighbours
        .iter()
        .filter(|other| other.content.job != content.job)
        .filter(|other| {
            !content.enclosing_jobs.contains(&other.content.job)
                && !other.content.enclosing_jobs.contains(&content.job)
        })
        .filter(move |other| {
            !other
                .content
                .enclosing_jobs
                .iter()
                .any(|job| bound.contains(job) && !content.enclosing_jobs.contains(job))
        })
}

/// Returns the claims of unrelated jobs that use some of this job's CPUs, each with the shared CPUs.
#[must_use]
pub fn overlapping_claims<'a>(
    neighbours: &'a [NeighbourClaim],
    content: &'a CpuClaimContent,
) -> Vec<(&'a NeighbourClaim, CpuSet)> {
    unrelated_claims(neighbours, content)
        .map(|other| (other, other.content.cpus.intersection(&content.cpus)))
        .filter(|(_, shared)| !shared.is_empty())
        .collect()
}

/// How many other jobs use each of these cores, in the order of `cores`.
#[must_use]
pub fn core_contention(
    neighbours: &[NeighbourClaim],
    content: &CpuClaimContent,
    cores: &[CpuCore],
) -> Vec<u32> {
    let others: Vec<&CpuSet> =
        unrelated_claims(neighbours, content).map(|other| &other.content.cpus).collect();
    let users = |core: &CpuCore| others.iter().filter(|cpus| cpus.intersects(&core.cpus)).count() as u32;
    cores.iter().map(users).collect()
}
