//! A restarted scheduler takes over running ranks however they are bound, and counts the same cores for them.

use crate::{read, script, submit};
use dc_integration::{ClusterSpec, DEADLINE, TestCluster, until};
use std::fs;

/// The options of dcrun, and the number of ranks. `--mpi=torch` starts them together, like those of an MPI job.
const DCRUNS: [(&str, usize); 21] = [
    ("--bind map_cpu:300,309", 2),
    ("--bind map_cpu:302,307 --gres fpga", 2),
    ("--mpi=torch --bind map_cpu:311,304", 2),
    ("--bind none", 3),
    ("--bind core", 2),
    ("--bind none -c 2", 2),
    ("--bind thread", 4),
    ("--bind thread -c 3", 2),
    ("--bind socket", 3),
    ("--bind numa -c 2", 3),
    ("--bind socket --gres fpga", 2),
    ("--bind none --gres fpga", 2),
    ("--mpi=torch --bind none", 3),
    ("--mpi=torch --bind core", 2),
    ("--mpi=torch --bind thread", 4),
    ("--mpi=torch --bind socket", 3),
    ("--mpi=torch --bind numa -c 2", 2),
    ("--bind numa -m cyclic --mem 1", 3),
    ("--bind thread --mem-per-cpu 1", 3),
    ("--bind socket --ntasks-per-node 2", 2),
    ("--bind numa --oversubscribe", 3),
];

/// Launchers in a script of four cores, and the number of their tasks.
const STEPS: [(&str, usize); 17] = [
    ("srun", 4),
    ("srun --cpu-bind=sockets", 4),
    ("srun --cpu-bind=ldoms -n 2 -c 2", 2),
    ("srun --cpu-bind=none", 4),
    ("srun --cpu-bind=none -O -n 9", 9),
    ("srun --cpu-bind=sockets -O -n 6", 6),
    ("srun --cpu-bind=sockets --overlap", 4),
    ("srun --cpu-bind=map_cpu:$(srun -n 1 sh -c 'echo ${DC_CPUS%%[,-]*}')", 4),
    ("srun --cpu-bind=sockets -n 1", 1),
    ("srun --cpu-bind=sockets -n 3", 3),
    ("srun --cpu-bind=none --exact -n 2", 2),
    ("srun --cpu-bind=sockets --gres=fpga:1", 4),
    ("srun -O -n 7", 7),
    ("mpirun.mpich", 4),
    ("mpirun.openmpi --allow-run-as-root --bind-to none", 4),
    ("dcrun --bind thread -n 6", 6),
    ("dcrun --bind none --oversubscribe -n 7", 7),
];

fn used_cores(cluster: &TestCluster) -> u64 {
    cluster.nodes().unwrap()[0]["cores_used"].as_u64().unwrap()
}

#[test]
fn ranks_of_every_binding_survive_a_restart_of_the_scheduler() {
    let mut spec = ClusterSpec::new(1, 1).lease_ms(60_000);
    spec.topology = "package:10 numa:2 core:8 pu:2".to_owned();
    spec.node = "resources = 'fpga:10'\n".to_owned();
    let Some(mut cluster) = TestCluster::start("bindings under a restart", spec) else { return };
    let rank = script(&cluster, "rank", "echo >>$1.begun; until [ -e go ]; do sleep 1; done");
    let mut jobs = Vec::new();
    for (options, ranks) in DCRUNS {
        let name = format!("job{}", jobs.len());
        let arguments = format!("--detach -n {ranks} {options} sh {rank} {name}");
        cluster.command(0, "dcrun").args(&arguments).run().assert_status(0);
        jobs.push((name, options, ranks));
    }
    for (launcher, tasks) in STEPS {
        let name = format!("job{}", jobs.len());
        let devices = if launcher.contains("--gres") { "--gres=fpga:2" } else { "" };
        let options = format!("-n 4 --hint=nomultithread {devices}");
        submit(&cluster, &name, &options, &format!("{launcher} sh {rank} {name}"));
        jobs.push((name, launcher, tasks));
    }
    let begun = |cluster: &TestCluster, name: &str| read(cluster, &format!("{name}.begun")).len();
    for (name, options, ranks) in &jobs {
        until(options, || (begun(&cluster, name) == *ranks).then_some(()));
    }
    let cores_before = used_cores(&cluster);

    cluster.restart_dcsched();
    // A node gets work only after it has listed all its ranks.
    cluster.command(0, "dcrun").args("-q true").run().assert_status(0);
    let cores_after = used_cores(&cluster);
    fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    let failed = cluster.wait_for_all_jobs(jobs.len(), DEADLINE);

    let mut repeated = Vec::new();
    for (name, options, ranks) in &jobs {
        if begun(&cluster, name) != *ranks {
            repeated.push(*options);
        }
    }
    assert_eq!((repeated, failed, cores_after), (Vec::new(), Vec::new(), cores_before));
    cluster.assert_clean_shutdown();
}
