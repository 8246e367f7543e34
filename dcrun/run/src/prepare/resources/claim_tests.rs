use super::*;
use dc_job::job::SubtaskNeed;
use dc_model::Topology;

fn spec(cores: &[u32], ranks: u32, bind: CpuBind) -> JobSpec {
    let needs = cores.iter().map(|cores| SubtaskNeed { cells: 10, cores: *cores, mem_bytes: 0 }).collect();
    let plain = JobSpec::with_defaults(needs, ranks).with_options(|options| options.bind = Some(bind));
    JobSpec { topology: Topology::uniform(8, 2, 4), ..plain }
}

fn neighbour(job: u8, cpus: &str) -> NeighbourClaim {
    let name = format!("job{job}");
    let cpus = CpuSet::parse(cpus).unwrap();
    NeighbourClaim {
        uid: 0,
        content: CpuClaimContent {
            pid: 1,
            job: JobUuid([job; 16]),
            name,
            enclosing_jobs: Vec::new(),
            cpus,
            gpus: Vec::new(),
        },
    }
}

/// Returns the claimed CPUs, each core's crowding, and the number of shared cores.
fn choose_among(mut spec: JobSpec, others: &[NeighbourClaim]) -> (String, Vec<u32>, usize) {
    let mut claimed = HostClaim {
        own_claim: neighbour(0, "").content,
        neighbours: others.to_vec(),
        shared_cores: 0,
        verbose_lines: Vec::new(),
        _claim: None,
    };
    claimed.choose_cpus(&mut spec);
    (claimed.own_claim.cpus.to_string(), spec.core_contention, claimed.shared_cores)
}

#[test]
fn free_cores_are_claimed_first() {
    let others = [neighbour(1, "0,4"), neighbour(2, "4")];
    let (cpus, crowd, shared) = choose_among(spec(&[1; 4], 2, CpuBind::Core), &others);
    assert_eq!((&*cpus, shared), ("1,5", 0));
    assert_eq!(crowd, [3, 0, 1, 1, 5, 0, 1, 1], "its own, then nobody's, then others'");
    let (cpus, _, shared) = choose_among(spec(&[1; 7], 7, CpuBind::Core), &others);
    assert_eq!((&*cpus, shared), ("0-3,5-7", 1), "of the others' the one with the fewest users");
    let (cpus, crowd, shared) = choose_among(spec(&[1; 9], 9, CpuBind::Core), &others);
    assert_eq!((&*cpus, shared), ("0-7", 2));
    assert_eq!(crowd, [1, 0, 0, 0, 2, 0, 0, 0]);
}

#[test]
fn lone_job_prefers_its_claimed_cores() {
    assert_eq!(choose_among(spec(&[1; 8], 8, CpuBind::Core), &[]), ("0-7".to_owned(), Vec::new(), 0));
    let (cpus, crowd, _) = choose_among(spec(&[1; 8], 1, CpuBind::Core), &[]);
    assert_eq!((&*cpus, crowd), ("0", vec![0, 1, 1, 1, 1, 1, 1, 1]));
}

#[test]
fn claim_covers_the_widest_subtasks() {
    let (cpus, ..) = choose_among(spec(&[1, 1, 3, 1, 2], 2, CpuBind::Core), &[]);
    assert_eq!(CpuSet::parse(&cpus).unwrap().len(), 5);
    let (cpus, ..) = choose_among(spec(&[1], 1, CpuBind::Numa), &[neighbour(1, "0")]);
    assert_eq!(cpus, "0-3", "all that its ranks may run on");
}

#[test]
fn unbound_job_shares_cores_only_if_too_few_are_free() {
    let others = [neighbour(1, "0-5")];
    assert_eq!(choose_among(spec(&[1; 2], 2, CpuBind::None), &others).2, 0);
    assert_eq!(choose_among(spec(&[1; 3], 3, CpuBind::None), &others).2, 1);
}
