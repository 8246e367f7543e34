//! What MPI programs need, and each way in which a rank fails: with every MPI, on one host and on four.

use super::{build_for_each_mpi, sorted, wheels};
use dc_integration::wait::{until, within};
use dc_integration::{ClusterSpec, DEADLINE, TestCluster};
use std::fs;

const ONE_HOST: &str = "--local --oversubscribe -n 2";
const LAYOUTS: [(&str, usize); 2] = [(ONE_HOST, 2), ("-n 4", 4)];

fn four_hosts(what: &str) -> Option<TestCluster> {
    TestCluster::start(what, ClusterSpec::new(4, 1).lease_ms(20_000))
}

fn assert_no_files_left(cluster: &TestCluster, what: &str) {
    for host in cluster.net.hosts() {
        let left = || host.sh("ls -A /dev/shm | grep -v ^dc-claims; ls -A $TMPDIR").run().stdout;
        assert!(within(DEADLINE, || left().is_empty().then_some(())).is_some(), "{what}: {}", left());
    }
}

#[test]
fn mpi_ranks_communicate_and_get_input_directory_and_binding() {
    let Some(cluster) = four_hosts("MPI over hosts") else { return };
    let shared = cluster.net.shared_dir();
    fs::write(shared.join("input"), "x".repeat(300_000)).unwrap();
    // Rank 0 has the input also where ranks have several subtasks, of which the first is the cheapest.
    fs::write(shared.join("list"), "a 1\nb 2\nc 9\nd 9\ne 8\n").unwrap();
    let kernels = build_for_each_mpi("mpi_probe");
    for (mpi, kernel) in &kernels {
        for (layout, size) in LAYOUTS {
            // A command that names the rank's list counts as one that reads it.
            let ask =
                cluster.command(0, "dcrun").args(layout).args("--subtasks list env READS=DC_SUBTASK_FILE");
            let ask = ask.arg(kernel).arg("talk");
            let ended = ask.stdin(shared.join("input")).run().assert_status(0);
            let lines = sorted(&ended);
            assert_eq!(lines.len(), size, "{mpi}: {lines:?}");
            for (rank, line) in lines.into_iter().enumerate() {
                let (input, ports) =
                    (if rank == 0 { 300_000 } else { 0 }, if layout == ONE_HOST { "0" } else { "" });
                let wanted = format!(
                    "rank {rank} of {size} input {input} files 4 rebound 0 in {} ports {ports}",
                    shared.display()
                );
                assert!(line.starts_with(&wanted), "{mpi}: {line}");
            }
        }
        assert_no_files_left(&cluster, mpi);
    }
    println!("trust: ring and all-to-all on one host and on four: {} MPIs", kernels.len());
    cluster.assert_clean_shutdown();
}

/// The other ranks ignore SIGTERM, and the grace period is longer than the test's deadline.
#[test]
#[ignore = "slow; a part of tools/trust"]
fn a_failure_ends_all_ranks_at_once_and_its_rank_is_named() {
    let Some(cluster) = four_hosts("failures of MPI ranks") else { return };
    let mut failures = vec![
        ("--restarts 0", "kill", 137, "signal 9"),
        ("", "exit 0", 1, "without MPI_Finalize"),
        ("", "abort -12", 244, "exit status 244"),
    ];
    failures.extend(wheels().map(|_| ("", "exit 255", 255, "exit status 255")));
    let kernels = build_for_each_mpi("mpi_probe");
    for (mpi, kernel) in &kernels {
        for (layout, size) in LAYOUTS {
            for (options, how, status, says) in &failures {
                let ask = cluster.command(0, "dcrun").args(layout).args(options).env("DC_GRACE", "3600");
                let ended = ask.arg(kernel).args(how).run();
                let what = format!("{mpi} {layout} {how}: {}", ended.stderr);
                assert_eq!(ended.code, *status, "{what}");
                let rank = format!("rank {}", size - 1);
                assert!(
                    ended.stderr.lines().any(|line| line.contains(&rank) && line.contains(says)),
                    "{what}"
                );
                assert_eq!(
                    ended.stderr.lines().filter(|line| *line == "the last words").count(),
                    1,
                    "{what}"
                );
            }
        }
        assert_no_files_left(&cluster, mpi);
    }
    println!("trust: failures of a rank: {} runs", kernels.len() * LAYOUTS.len() * failures.len());
    cluster.assert_clean_shutdown();
}

#[test]
fn two_gangs_share_a_host_and_listen_on_loopback_only() {
    let Some(cluster) = TestCluster::create("two gangs on a host", ClusterSpec::new(1, 1)) else { return };
    for (mpi, kernel) in build_for_each_mpi("mpi_probe") {
        let gangs = ["a", "b"].map(|name| {
            let go = cluster.net.shared_dir().join(format!("{mpi}-{name}"));
            (cluster.command(0, "dcrun").args(ONE_HOST).arg(&kernel).arg("talk").arg(&go).start(), go)
        });
        until("four ranks", || {
            gangs.iter().all(|(gang, _)| gang.stdout_text().lines().count() == 2).then_some(())
        });
        let ports = cluster.host(0).sh("ss -Hltn").run().assert_status(0).stdout;
        assert!(ports.lines().all(|line| line.contains(" 127.0.0.1:")), "{mpi}: {ports}");
        // The second gang keeps communicating after the first has removed its files.
        for (gang, go) in gangs {
            fs::write(go, "").unwrap();
            gang.finish().assert_status(0);
        }
        assert_no_files_left(&cluster, mpi);
    }
}

#[test]
#[ignore = "needs tools/mpi-wheels; a part of tools/trust"]
fn mpi4py_runs_as_a_gang_with_every_mpi() {
    let wheels = wheels().expect("DC_MPI_WHEELS");
    let Some(cluster) = four_hosts("mpi4py") else { return };
    let code = "from mpi4py import MPI; print(MPI.COMM_WORLD.allreduce(1), *MPI.get_vendor())";
    for (directory, abi, vendor) in [
        ("mpich", "mpich", "MPICH (4"),
        ("openmpi", "openmpi", "Open MPI (4"),
        ("mpich5", "mpich", "MPICH (5"),
        ("openmpi5", "openmpi", "Open MPI (5"),
    ] {
        for (layout, size) in LAYOUTS {
            let ask = cluster.command(0, "dcrun").args(layout).env("MPI4PY_MPIABI", abi);
            let ask = ask.env("LD_LIBRARY_PATH", wheels.join(directory).join("lib")).arg("--mpi=native");
            let out =
                ask.arg(wheels.join("python/bin/python")).arg("-c").arg(code).run().assert_status(0).stdout;
            assert_eq!(out.matches(&format!("{size} {vendor}")).count(), size, "{out}");
        }
    }
    cluster.assert_clean_shutdown();
}

#[test]
#[ignore = "needs tools/mpi-wheels; a part of tools/trust"]
fn some_ranks_of_mpich_5_make_a_communicator_without_the_others() {
    let (_, kernel) =
        build_for_each_mpi("mpi_probe").into_iter().find(|(mpi, _)| *mpi == "mpich5").expect("DC_MPI_WHEELS");
    let Some(cluster) = four_hosts("MPI sessions") else { return };
    for layout in ["--local --oversubscribe -n 4", "-n 4"] {
        let ended =
            cluster.command(0, "dcrun").args(layout).arg(&kernel).arg("session").run().assert_status(0);
        assert_eq!(sorted(&ended), ["sum 2", "sum 2", "sum 4", "sum 4"]);
    }
    cluster.assert_clean_shutdown();
}

#[test]
#[ignore = "needs tools/mpi-wheels; a part of tools/trust"]
fn each_mpis_own_launcher_stays_on_this_host_in_jobs_of_other_systems() {
    let Some(cluster) = TestCluster::create("the MPIs' launchers", ClusterSpec::new(2, 1)) else { return };
    let hosts = cluster.net.shared_dir().join("hosts");
    fs::write(&hosts, "n2\n").unwrap();
    let hosts = hosts.display();
    let surroundings = [
        format!("PBS_JOBID=1.n1 PBS_ENVIRONMENT=PBS_BATCH PBS_NODEFILE={hosts}"),
        "FLUX_JOB_ID=f1".to_owned(),
        format!("OMPI_MCA_orte_default_hostfile={hosts} PRTE_MCA_prte_default_hostfile={hosts}"),
    ];
    for (mpi, kernel) in build_for_each_mpi("mpi_probe") {
        let listed = cluster.command(0, "dcrun").arg("--mpi=list").arg(&kernel).run().stdout;
        assert_eq!(listed.contains(&format!("/{mpi}/bin/mpi")), mpi.ends_with('5'), "{listed}");
        let ask = |around: &str| {
            cluster.command(0, "env").args(around).args("dcrun -v --mpi=exec").args(ONE_HOST).arg(&kernel)
        };
        for around in &surroundings {
            assert_eq!(
                ask(around).arg("talk").run().assert_status(0).stdout.matches(" of 2 ").count(),
                2,
                "{mpi} {around}"
            );
        }
        let failed = ask("").args("exit 3").run().assert_status(3);
        assert!(!failed.stderr.contains("component"), "{mpi}: {}", failed.stderr);
        assert_no_files_left(&cluster, mpi);
    }
}
