//! Whether the ranks of a gang can run at once: checked before anything is made, and again at a resume,
//! perhaps on another machine. A gang that does not fit would wait for ever.

use super::MpiSetupError;
use dc_job::core_pool::{CorePool, count_units};
use dc_job::job::{JobSpec, SubtaskNeed, assign_to_ranks, fitting_gang_ranks};
use dc_model::SubtaskId;

/// Checks that a gang's ranks can all run at once, each with work. Returns how many run here.
pub(crate) fn check_gang(spec: &JobSpec) -> Result<u32, MpiSetupError> {
    let ranks = spec.ranks_min();
    let subtasks = spec.needs.iter().filter(|need| need.cells > 0).count();
    if subtasks < ranks as usize {
        return Err(MpiSetupError::IdleRanks { ranks, subtasks });
    }
    if let Some(ranks) = fitting_gang_ranks(spec) {
        return Ok(ranks);
    }
    let allowed = count_units(&spec.topology, spec.bind()) as usize;
    let (needed, cores) = cores_of_ranks(spec);
    if needed > allowed as u64 && spec.ranks_per_core <= 1 {
        return Err(MpiSetupError::Cores { ranks, cores, needed, allowed });
    }
    let without_memory = |need: &SubtaskNeed| SubtaskNeed { mem_bytes: 0, ..*need };
    let others = JobSpec { needs: spec.needs.iter().map(without_memory).collect(), ..spec.clone() };
    if fitting_gang_ranks(&others).is_none() {
        return Err(MpiSetupError::Bind { ranks });
    }
    let requested_bytes = spec.needs.iter().fold(0u64, |sum, need| sum.saturating_add(need.mem_bytes));
    let pool = CorePool::new(&spec.topology, spec.bind().clone(), spec.ranks_per_core, spec.memory_max_bytes);
    Err(MpiSetupError::Memory { ranks, requested_bytes, node: pool.memory_bytes() })
}

/// The total cores of all ranks, and the cores per rank if equal for all. A rank needs those of its largest subtask.
fn cores_of_ranks(spec: &JobSpec) -> (u64, Option<u32>) {
    let most = |list: &Vec<SubtaskId>| list.iter().map(|id| spec.needs[id.index()].cores).max().unwrap_or(1);
    let cores: Vec<u32> = assign_to_ranks(&spec.needs, spec.ranks_min()).iter().map(most).collect();
    let same = cores.first().copied().filter(|first| cores.iter().all(|cores| cores == first));
    (cores.into_iter().map(u64::from).sum(), same)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{CpuBind, CpuSet, MpiFamily, Topology};

    fn gang(ranks: u32, mem_bytes: u64) -> JobSpec {
        let needs = vec![SubtaskNeed { cells: 1, cores: 1, mem_bytes }; ranks as usize];
        let mut spec = JobSpec::with_defaults(needs, ranks)
            .with_options(|options| options.mpi = Some(MpiFamily::OpenMpi));
        spec.topology = Topology::uniform(4, 2, 2);
        spec.topology.numa.iter_mut().for_each(|numa| numa.memory_bytes = 1 << 30);
        spec
    }

    #[test]
    fn gang_that_can_never_fit_is_rejected() {
        assert_eq!(check_gang(&gang(4, 0)), Ok(4));
        assert!(matches!(check_gang(&gang(5, 0)), Err(MpiSetupError::Cores { needed: 5, allowed: 4, .. })));
        assert_eq!(check_gang(&gang(4, 1 << 29)), Ok(4));
        let requested_bytes = 3 << 30;
        assert_eq!(
            check_gang(&gang(4, requested_bytes / 4)),
            Err(MpiSetupError::Memory { ranks: 4, requested_bytes, node: 2 << 30 }),
            "each fits, but not all at once"
        );
        let map = |cpus: &[u32]| CpuBind::Fixed(cpus.iter().map(|cpu| CpuSet::from_iter([*cpu])).collect());
        let mapped = |cpus| gang(4, 0).with_options(|options| options.bind = Some(map(cpus)));
        assert_eq!(check_gang(&mapped(&[3, 2, 1, 0])), Ok(4));
        assert_eq!(
            check_gang(&mapped(&[0, 1])),
            Err(MpiSetupError::Bind { ranks: 4 }),
            "two ranks on each CPU"
        );
        assert_eq!(check_gang(&JobSpec { ranks_per_core: 2, ..mapped(&[0, 1]) }), Ok(4));
        let elastic = |min, ranks| gang(ranks, 0).with_options(|options| options.ranks_min = Some(min));
        assert_eq!(check_gang(&elastic(2, 9)), Ok(4), "as many as there are cores");
        assert!(matches!(check_gang(&elastic(5, 9)), Err(MpiSetupError::Cores { ranks: 5, needed: 5, .. })));
        let idle = gang(2, 0).with_options(|options| options.ranks = 3);
        assert_eq!(check_gang(&idle), Err(MpiSetupError::IdleRanks { ranks: 3, subtasks: 2 }));
    }
}
