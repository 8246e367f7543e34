//! Tests of gangs: placement, assignment of subtasks to ranks, and division of a rank's time.

use super::super::JobEvent;
use super::assignment::assign_to_ranks;
use super::*;
use dc_model::MpiFamily;
use std::collections::BTreeSet;

fn needs(cells: &[u64]) -> Vec<SubtaskNeed> {
    cells.iter().map(|cells| SubtaskNeed { cells: *cells, cores: 1, mem_bytes: 0 }).collect()
}

fn ids(list: &[u32]) -> Vec<SubtaskId> {
    list.iter().copied().map(SubtaskId).collect()
}

#[test]
fn oversized_gang_fails_instead_of_waiting() {
    let spec = JobSpec::with_defaults(needs(&[1, 1, 1]), 3)
        .with_options(|options| options.mpi = Some(MpiFamily::OpenMpi));
    assert_eq!(fitting_gang_ranks(&spec), None, "three ranks on two cores");
    let mut job = Job::new(spec);
    let mut out = Vec::new();
    job.step(0, JobEvent::Begin, &mut out);
    let seq = job.durable().seq;
    job.step(1, JobEvent::Durable { seq }, &mut out);
    assert_eq!(job.durable().phase, JobPhase::Ended(dc_model::exit::DC_ERROR), "{out:?}");
}

#[test]
fn rank_time_is_divided_among_its_subtasks() {
    let spec = JobSpec::with_defaults(needs(&[1, 9, 5, 4, 0]), 2)
        .with_options(|options| options.mpi = Some(MpiFamily::OpenMpi));
    let mut job = Job::new(spec);
    let mut out = Vec::new();
    job.step(0, JobEvent::Begin, &mut out);
    let seq = job.durable().seq;
    job.step(1, JobEvent::Durable { seq }, &mut out);
    let shares: Vec<u64> = (0..4).map(|id| job.subtask_time_share_ns(SubtaskId(id), 900)).collect();
    assert_eq!(shares, [90, 810, 500, 400], "ranks of 1 + 9 and 5 + 4 cells");
    let mut plain = Job::new(JobSpec::with_defaults(needs(&[1, 9]), 2));
    plain.step(0, JobEvent::Begin, &mut out);
    assert_eq!(plain.subtask_time_share_ns(SubtaskId(1), 900), 900);
}

#[test]
fn a_killed_rank_of_torch_restarts_the_job_whichever_end_comes_first() {
    let mut job = Job::new(native_mpi_spec(&[1, 1], 2).with_options(|options| options.is_torch = true));
    let mut out = Vec::new();
    job.step(0, JobEvent::Begin, &mut out);
    let seq = job.durable().seq;
    job.step(1, JobEvent::Durable { seq }, &mut out);
    for (subtask, outcome) in [(0, Outcome::Exited(1)), (1, Outcome::Signalled(SIGKILL))] {
        let ended = JobEvent::Ended {
            subtask: SubtaskId(subtask),
            attempt: Attempt(1),
            outcome,
            ran_ns: 1,
            stopped: false,
            checkpoint: None,
            progress_cells: 0,
            result: None,
        };
        job.step(2, ended, &mut out);
    }
    assert_eq!(job.durable().subtasks[1].last_outcome, Some(Outcome::Signalled(SIGKILL)));
    assert_eq!(job.durable().phase, JobPhase::Running);
}

#[test]
fn equal_counts_assign_one_subtask_per_rank() {
    assert_eq!(assign_to_ranks(&needs(&[1, 9, 5]), 3), [ids(&[0]), ids(&[1]), ids(&[2])]);
}

#[test]
fn fewer_ranks_divide_subtasks_by_cells() {
    assert_eq!(assign_to_ranks(&needs(&[1, 9, 5, 4, 0]), 2), [ids(&[0, 1]), ids(&[2, 3])]);
    assert_eq!(assign_to_ranks(&needs(&[7, 0]), 2), [ids(&[0]), ids(&[])], "too few for two ranks");
}

fn native_mpi_spec(cells: &[u64], ranks: u32) -> JobSpec {
    JobSpec::with_defaults(needs(cells), ranks).with_options(|options| options.mpi = Some(MpiFamily::Pmi))
}

#[test]
fn numa_domains_get_adjacent_ranks_and_equal_load() {
    let cores = |cells: &[u64], each: u32| -> Vec<u32> {
        let topology = Topology::uniform(2 * each, each, each);
        let members =
            plan_gang_members(&JobSpec { topology, ..native_mpi_spec(cells, cells.len() as u32) }, &[])
                .unwrap();
        members.iter().map(|member| member.placement.cores[0]).collect()
    };
    assert_eq!(cores(&[100, 101, 99, 100], 2), [0, 1, 2, 3]);
    assert_eq!(cores(&[5; 4], 4), [0, 1, 4, 5], "both domains are used");
    assert_eq!(cores(&[1, 1, 1, 9], 4), [4, 5, 6, 0], "the dear rank has a domain to itself");
    let rising: Vec<u64> = (1..=128).collect();
    let first: u64 =
        cores(&rising, 64).iter().zip(&rising).filter(|(core, _)| **core < 64).map(|one| one.1).sum();
    assert!(first.abs_diff(4128) <= 42, "{first} of 8,256 cells");
}

/// Returns the cells that each node gets, for nodes of these cores and speeds with one rank per core.
fn cells_of_nodes(cells: &[u64], nodes: &[(u32, u32)]) -> Vec<u64> {
    let mut spec = native_mpi_spec(cells, nodes.iter().map(|(cores, _)| cores).sum());
    spec.topology.cores.clear();
    let mut gang = GangState::new(&spec);
    for (node_share, (cores, speed_permille)) in (0..).zip(nodes.iter().copied()) {
        let machine = NodeShareSpec::whole_machine(&Topology::uniform(cores, cores, cores), None);
        gang.add_node_share(&NodeShareSpec { node_share, node: node_share, speed_permille, ..machine });
    }
    let mut sums = vec![0; nodes.len()];
    let slots = gang.try_place_ranks(&spec.needs).unwrap();
    slots.iter().zip(&gang.rank_needs).for_each(|(slot, need)| sums[slot.node as usize] += need.cells);
    sums
}

#[test]
fn node_load_is_proportional_to_cores_and_speed() {
    assert_eq!(cells_of_nodes(&[9, 9, 9, 1, 1, 1], &[(4, 1000), (2, 1000)]), [20, 10]);
    assert_eq!(cells_of_nodes(&[6, 6, 3, 3], &[(2, 500), (2, 1000)]), [6, 12]);
    assert_eq!(cells_of_nodes(&[10; 16], &[(2, 500), (2, 1500)]), [40, 120], "blocks move between ranks");
}

proptest::proptest! {
    #[test]
    fn auto_core_counts_can_always_be_placed(cells in proptest::collection::vec(1u64..100, 3..20)) {
        use crate::auto_cores::{RankCoreDemand, divide_cores_by_cost};
        let request = dc_model::cluster::NodeRequest { nodes_min: 3, ..Default::default() };
        let claims: Vec<_> = cells.iter().map(|cells| RankCoreDemand { cells: *cells, cores: 1, may_grow: true }).collect();
        let mut spec = JobSpec { topology: Topology::uniform(12, 3, 6), ..native_mpi_spec(&cells, cells.len() as u32) };
        spec.needs.iter_mut().zip(divide_cores_by_cost(&claims, &[12; 3], &request)).for_each(|(need, cores)| need.cores = cores);
        let members = crate::job::plan_gang(&spec, &request).unwrap();
        let cores = members.iter().flat_map(|one| one.placement.cores.iter().map(|core| (one.placement.node, core)));
        assert_eq!(cores.collect::<BTreeSet<_>>().len() as u32, spec.needs.iter().map(|need| need.cores).sum::<u32>());
    }
}

#[test]
fn a_job_that_rebalances_begins_with_consecutive_blocks() {
    let spec = JobSpec::with_defaults(needs(&[9, 9, 1, 1]), 2);
    assert_eq!(GangState::new(&spec).subtasks_by_rank, [ids(&[0, 2]), ids(&[1, 3])]);
    let spec = spec.with_options(|options| {
        options.node.rebalance = true;
        options.rebalance_neighbours = [(SubtaskId(0), SubtaskId(1))].into();
    });
    assert_eq!(GangState::new(&spec).subtasks_by_rank, [ids(&[0]), ids(&[1, 2, 3])]);
}
