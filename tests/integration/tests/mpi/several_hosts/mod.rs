//! MPI jobs over several hosts, with both MPIs: placement, several programs, a lost host, a long queue.

mod containers;
mod copies;
mod gather;
mod programs;

use dc_integration::hosts::HostOutput;
use dc_integration::random::count_from_env;
use dc_integration::wait::until;
use dc_integration::{ClusterSpec, TestCluster, mpi_fixture};
use std::path::{Path, PathBuf};

const MPICC: [&str; 2] = ["mpicc.mpich", "mpicc.openmpi"];

/// The directory of `tools/mpi-wheels`, if its MPIs are to be tested too.
fn wheels() -> Option<PathBuf> {
    std::env::var_os("DC_MPI_WHEELS").map(PathBuf::from)
}

/// Builds a fixture with each installed MPI.
fn build_for_each_mpi(fixture: &str) -> Vec<(&'static str, PathBuf)> {
    let mut found: Vec<_> =
        MPICC.iter().filter_map(|mpicc| Some((*mpicc, mpi_fixture(fixture, mpicc)?))).collect();
    for mpi in ["mpich5", "openmpi5"] {
        let mpicc = wheels().map(|wheels| format!("{}/{mpi}/bin/mpicc", wheels.display()));
        found.extend(mpicc.map(|mpicc| (mpi, mpi_fixture(fixture, &mpicc).expect("the wheel's mpicc"))));
    }
    found
}

fn kernels() -> Vec<(&'static str, PathBuf)> {
    build_for_each_mpi("mpi_ring")
}

fn total(ended: &HostOutput) -> String {
    ended.stdout.lines().find(|line| line.contains("total")).unwrap_or_default().to_owned()
}

/// Each node gets its share of the cost: expensive and cheap ranks are placed together, whatever their numbers.
#[test]
fn ranks_are_placed_by_cost() {
    let Some(cluster) =
        TestCluster::start("MPI ranks placed by cost", ClusterSpec::new(2, 2).lease_ms(20_000))
    else {
        return;
    };
    let list = cluster.net.shared_dir().join("list");
    std::fs::write(&list, "90\n90\n10\n10.5\n").unwrap();
    for (mpicc, kernel) in kernels() {
        let script = format!("echo node $DC_NODEID $DC_RANK; exec {}", kernel.display());
        let ask = cluster.command(0, "dcrun").args("--mpi=native --weights").arg(&list);
        let ended = ask.args("-- sh -c").arg(&script).run().assert_status(0);
        let mut nodes: Vec<&str> =
            ended.stdout.lines().filter_map(|line| line.strip_prefix("node ")).collect();
        nodes.sort_unstable();
        assert_eq!(nodes, ["0 0", "0 3", "1 1", "1 2"], "{mpicc}: {}", ended.stdout);
        assert!(total(&ended).ends_with(" of 4"), "{mpicc}: {}", ended.stdout);
    }
    cluster.assert_clean_shutdown();
}

#[test]
fn a_rank_may_be_late_for_finalize() {
    let Some(cluster) = TestCluster::start("a late MPI rank", ClusterSpec::new(2, 2).lease_ms(20_000)) else {
        return;
    };
    for (mpicc, kernel) in build_for_each_mpi("mpi_habits") {
        let ended = cluster.command(0, "dcrun").args("-q -n 4").arg(&kernel).arg("late").run();
        assert_eq!((ended.code, &*ended.stderr), (0, ""), "{mpicc}");
    }
    cluster.assert_clean_shutdown();
}

/// Ranks of several programs with unequal cores are on all hosts, and the hosts have copies of the programs.
#[test]
fn several_programs_are_one_job_over_hosts() {
    let Some(cluster) = TestCluster::start("several MPI programs", ClusterSpec::new(2, 2).lease_ms(20_000))
    else {
        return;
    };
    for mpicc in MPICC {
        let Some(kernel) = mpi_fixture("mpi_parts", mpicc) else { continue };
        let atm = cluster.net.shared_dir().join("atm");
        std::fs::copy(&kernel, &atm).unwrap();
        let ask =
            cluster.command(0, "dcrun").args("-n 1 -c 2 --bcast").arg(&atm).arg(&kernel).args("a : -n 2");
        let ended = ask.arg(&atm).args("b").run().assert_status(0);
        let mut lines: Vec<&str> = ended.stdout.lines().collect();
        lines.sort_unstable();
        let wanted = [
            format!("rank 0 of 3 program 0 mpi_parts-{mpicc} threads 2: a"),
            "rank 1 of 3 program 1 atm threads 1: b".to_owned(),
            "rank 2 of 3 program 1 atm threads 1: b".to_owned(),
        ];
        assert_eq!(lines, wanted, "{mpicc}: {}", ended.stderr);
    }
    cluster.assert_clean_shutdown();
}

/// The number of checkpoints of a step, over all subtasks.
fn checkpoints(dir: &Path, step: u32) -> usize {
    let name = format!("{step:020}.ckpt");
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let count = |path: std::path::PathBuf| match path.is_dir() {
        true => checkpoints(&path, step),
        false => usize::from(path.to_string_lossy().ends_with(&name)),
    };
    entries.map(count).sum()
}

#[test]
fn lost_host_restarts_gang_from_checkpoints() {
    let plan = ClusterSpec::new(4, 1).lease_ms(2000);
    let Some(mut cluster) = TestCluster::start("an MPI job that loses a host", plan) else { return };
    for (mpicc, kernel) in kernels() {
        let whole =
            total(&cluster.command(0, "dcrun").args("-n 3 -x n1").arg(&kernel).run().assert_status(0));
        let shared = cluster.net.shared_dir().join("checkpoints");
        until("an empty directory of checkpoints", || (checkpoints(&shared, 6) == 0).then_some(()));
        let notes = cluster.net.shared_dir().join(mpicc);
        let running = cluster
            .command(0, "dcrun")
            .args("-n 3")
            .arg(&kernel)
            .env("SLOW_MS", "150")
            .env("NOTES", &notes)
            .env("DC_GRACE", "1")
            .start();
        let noted = || std::fs::read_to_string(&notes).unwrap_or_default();
        until("all ranks to start", || (noted().lines().count() == 3).then_some(()));
        let has_rank = |index: &usize| {
            cluster.host(*index).processes().iter().any(|one| one.name.starts_with("mpi_ring"))
        };
        let victim = (1..4).find(has_rank).expect("a host with a rank");
        until("a checkpoint of each rank", || (checkpoints(&shared, 6) >= 3).then_some(()));
        cluster.host(victim).power_off();
        let ended = running.finish();
        assert_eq!((ended.code, total(&ended)), (0, whole.clone()), "{mpicc}: {}", ended.stderr);
        let is_victim = |line: &str| line.contains(&format!("on n{}, which is lost", victim + 1));
        assert!(
            ended.stderr.lines().filter(|line| line.contains("which is lost")).all(is_victim),
            "{}",
            ended.stderr
        );
        let steps: Vec<u32> =
            noted().lines().skip(3).filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
        assert!(steps.len() == 3 && steps.iter().all(|step| *step > 0), "{mpicc}: {steps:?}");
        cluster.power_on(victim);
        cluster.wait_until_up(&[0, 1, 2, 3]);
    }
    cluster.assert_clean_shutdown();
}

#[test]
fn cores_by_cost_fit_the_nodes_and_a_faster_node_gets_more_subtasks() {
    let tables = "[[nodes]]\nname = \"n2\"\nspeed = 3\n".to_owned();
    let plan = ClusterSpec { tables, ..ClusterSpec::new(2, 4).lease_ms(20_000) };
    let Some(mut cluster) = TestCluster::start("-c auto over hosts", plan) else { return };
    let write = |name: &str, text: &str| std::fs::write(cluster.net.shared_dir().join(name), text).unwrap();
    write("weights", "30\n30\n10\n10\n");
    write("list", &(0..8).map(|number| format!("s{number} 5\n")).collect::<String>());
    let ask = |options: &str| cluster.command(0, "dcrun").args(&format!("--mpi=native {options} sh -c"));
    let ended = ask("-c auto --weights weights").arg("echo $DC_RANK $OMP_NUM_THREADS").run().assert_status(0);
    assert_eq!(sorted(&ended), ["0 3", "1 3", "2 1", "3 1"]);
    let script =
        "echo $(hostname) $(wc -l <$DC_SUBTASK_FILE) $DC_ATTEMPT; until [ -e go ]; do sleep 0.05; done";
    let running = ask("-n 2 -N 2 --exclusive --subtasks list").arg(script).start();
    until("both ranks", || (running.stdout_text().lines().count() == 2).then_some(()));
    // A new scheduler learns which rank has which subtasks.
    cluster.kill_dcsched();
    cluster.start_dcsched();
    cluster.wait_until_up(&[0, 1]);
    std::fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    assert_eq!(sorted(&running.finish().assert_status(0)), ["n1 2 1", "n2 6 1"]);
    cluster.assert_clean_shutdown();
}

/// Rank 0 proceeds to the next barrier, while the reply to rank 1 is lost with dcd and dcsched. Barrier 2 shows that
/// rank 1's part of barrier 1 arrived before that.
#[test]
fn barrier_completes_despite_reply_lost_in_restart() {
    let Some(mut cluster) = TestCluster::start("a lost answer", ClusterSpec::new(2, 1).lease_ms(120_000))
    else {
        return;
    };
    let script = r#"say() { echo "cmd=$*" >&$PMI_FD; }; hear() { read -r line <&$PMI_FD; }
        if [ $PMI_RANK = 1 ]; then
            say barrier_in group=0,1:1; say barrier_in group=0,1:2; hear; echo "$(hostname) waits"
            hear; say get key=k; hear; echo "$line in attempt $DC_ATTEMPT"
        else
            say barrier_in group=0,1:2; hear; until [ -e go ]; do sleep 0.05; done
            say put key=k value=v; hear; say barrier_in group=0,1:1; hear; echo passed
        fi
        say barrier_in group=0,1:1; hear"#;
    let running = cluster.command(0, "dcrun").args("--mpi=native -n 2 sh -c").arg(script).start();
    running.wait_for_stdout("waits");
    let waiting = usize::from(running.stdout_text().contains("n2"));
    cluster.kill_dcd(waiting);
    std::fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    running.wait_for_stdout("passed");
    cluster.kill_dcsched();
    cluster.start_dcsched();
    cluster.start_dcd(waiting);
    let ended = running.finish().assert_status(0);
    assert!(ended.stdout.contains("value=v in attempt 1"), "{}{}", ended.stdout, ended.stderr);
    cluster.assert_clean_shutdown();
}

#[test]
fn partly_finished_gang_survives_scheduler_restart() {
    let Some(mut cluster) = TestCluster::start("early ends", ClusterSpec::new(2, 2).lease_ms(120_000)) else {
        return;
    };
    let script = "[ $PMI_RANK != 0 ] || until [ -e go ]; do sleep 0.05; done; echo attempt $DC_ATTEMPT";
    let running = cluster.command(0, "dcrun").args("--mpi=native -n 4 sh -c").arg(script).start();
    let ends = || cluster.journal().iter().filter(|row| row.to_string().contains("Measured")).count();
    dc_integration::until("the ends of three ranks", || (ends() == 3).then_some(()));
    cluster.kill_dcsched();
    cluster.start_dcsched();
    std::fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    assert_eq!(running.finish().assert_status(0).stdout, "attempt 1\n".repeat(4));
    cluster.assert_clean_shutdown();
}

#[test]
fn unplaceable_gang_is_refused() {
    let Some((_, kernel)) = kernels().pop() else { return };
    let Some(cluster) = TestCluster::start("impossible gangs", ClusterSpec::new(2, 2).lease_ms(60_000))
    else {
        return;
    };
    for (options, says) in [
        ("-n 2 -N 2 --mpi=exec", "on one node"),
        ("-n 2 --ntasks-per-node 1 --mpi=exec", "on one node"),
        ("-n 1 -N 2", "raise -n"),
        ("-n 3 -N 1", "room for 2 with its -N"),
        ("-n 3 --ntasks-per-node 1", "room for 2 with its --ntasks-per-node"),
        ("-n 3 -w n1", "room for 2"),
        ("-n 3 -x n1", "room for 2"),
    ] {
        let said = cluster.command(0, "dcrun").args(options).arg(&kernel).run().assert_status(125).stderr;
        assert!(said.contains(says), "{options}: {said}");
    }
    cluster.assert_clean_shutdown();
}

fn sorted(ended: &HostOutput) -> Vec<&str> {
    let mut lines: Vec<&str> = ended.stdout.lines().collect();
    lines.sort_unstable();
    lines
}

/// `DC_JOBS` small jobs are submitted before the gang, and some after it that would keep their cores until it has run.
#[test]
fn a_gang_of_all_cores_runs_behind_many_small_jobs() {
    let Some((_, kernel)) = kernels().pop() else { return };
    let Some(cluster) = TestCluster::start("a gang in a queue", ClusterSpec::new(4, 1).lease_ms(20_000))
    else {
        return;
    };
    let jobs = count_from_env("DC_JOBS", 10);
    let script = format!(
        "dcctl drain 'n[1-4]'
         for i in $(seq {jobs}); do dcrun --detach -o none -e none true; done
         NOTES=gang dcrun --detach -n 4 {}
         for i in 1 2 3 4; do dcrun --detach sh -c 'until [ -e gang ]; do sleep 0.05; done'; done
         dcctl resume 'n[1-4]'",
        kernel.display()
    );
    let limit = std::time::Duration::from_secs(60 + jobs / 2);
    cluster.command(0, "sh").arg("-ec").arg(script).start().finish_within(limit).assert_status(0);
    let ended = cluster.wait_for_all_jobs(jobs as usize + 5, limit);
    assert!(ended.iter().all(|job| job["status"] == 0), "{ended:?}");
    println!("trust: a gang of all cores in a queue: {jobs} jobs before it");
    cluster.assert_clean_shutdown();
}
