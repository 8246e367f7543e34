//! A spool that fills or turns read-only under running work is its node's failure.

use dc_integration::cluster::{ClusterSpec, TestCluster, field};
use dc_integration::hosts::HostCommand;
use dc_integration::random::{TestRng, rounds};
use dc_integration::{mpi_fixture, until};
use std::fs;

const NODES: [usize; 2] = [1, 2];

#[derive(Clone, Copy, Debug)]
enum DiskFault {
    Full,
    ReadOnly,
}

/// A login host, and two nodes that keep the jobs' files on small disks.
fn start(what: &str, cores: usize, node_keys: &str) -> Option<TestCluster> {
    let spec = ClusterSpec::new(3, cores).lease_ms(60_000).keep("").disk(1, 24 << 20).disk(2, 24 << 20);
    let cluster =
        TestCluster::start(what, ClusterSpec { first_node: 1, node: node_keys.to_owned(), ..spec })?;
    // A mount with files open for writing cannot be made read-only, so a read-only view of it is kept ready.
    for node in NODES {
        on_node(
            &cluster,
            node,
            "mkdir /run/view; mount --bind . /run/view; mount -o remount,bind,ro /run/view",
        );
    }
    Some(cluster)
}

/// Runs a script in a node's state directory.
fn on_node(cluster: &TestCluster, node: usize, script: &str) {
    let state = ClusterSpec::node_state_dir(&cluster.net);
    cluster.host(node).sh(&format!("set -e; cd {}; {script}", state.display())).run().assert_status(0);
}

impl DiskFault {
    fn begin(self, cluster: &TestCluster, node: usize) {
        match self {
            Self::Full => on_node(cluster, node, "! cat /dev/zero >../filler"),
            Self::ReadOnly => on_node(cluster, node, "mount --bind /run/view $PWD"),
        }
    }

    fn end(self, cluster: &TestCluster, node: usize) {
        match self {
            Self::Full => on_node(cluster, node, "rm ../filler"),
            Self::ReadOnly => on_node(cluster, node, "umount -l $PWD"),
        }
    }

    #[track_caller]
    fn wait_for_drain(self, cluster: &TestCluster, node: usize) {
        let reason = match self {
            Self::Full => "disk full: ",
            Self::ReadOnly => "disk not writable: ",
        };
        let name = cluster.host(node).name();
        let is_drained =
            |row: &serde_json::Value| field(row, "name") == name && field(row, "reason").contains(reason);
        until(reason, || cluster.nodes()?.iter().any(is_drained).then_some(()));
    }
}

fn dcrun<'a>(cluster: &'a TestCluster, options: &str, script: &str) -> HostCommand<'a> {
    cluster.command(0, "dcrun").args(options).args("sh -c").arg(script)
}

fn read(cluster: &TestCluster, name: &str) -> String {
    fs::read_to_string(cluster.net.shared_dir().join(name)).unwrap_or_default()
}

fn write(cluster: &TestCluster, name: &str, text: &str) {
    fs::write(cluster.net.shared_dir().join(name), text).unwrap();
}

fn numbers(count: usize) -> String {
    (0..count).map(|number| format!("{number}\n")).collect()
}

fn write_rows(cluster: &TestCluster, count: usize) {
    write(cluster, "rows", &numbers(count).replace('\n', " 1\n"));
}

#[track_caller]
fn wait_for_lines(cluster: &TestCluster, name: &str, count: usize) {
    until(name, || (read(cluster, name).lines().count() >= count).then_some(()));
}

#[test]
fn sweeps_arrays_and_mpi_jobs_outlive_random_disk_faults() {
    const ROWS: usize = 30;
    const TASKS: usize = 12;
    let Some(ring) = mpi_fixture("mpi_ring", "mpicc.mpich") else { return };
    let Some(cluster) = start("random faults of spools", 4, "health_interval = '1s'") else { return };
    let mut random = TestRng::for_test("bad disks");
    let mpi = || cluster.command(0, "dcrun").args("-n 2 -N 2").arg(&ring);
    let total = |stdout: &str| stdout.lines().rfind(|line| line.contains("total")).unwrap().to_owned();
    let undisturbed = total(&mpi().run().assert_status(0).stdout);
    write_rows(&cluster, ROWS);
    let rounds = 2 * rounds();
    for round in 0..rounds {
        let (ticks, merged, done) =
            (format!("ticks{round}"), format!("merged{round}"), format!("done{round}"));
        let gang = mpi().env("SLOW_MS", "200").start();
        let (result, store) = match random.below(2) {
            0 => ("--result stdout", ""),
            _ => ("", "| dcspool result"),
        };
        let row = format!("echo >>{ticks}; sleep 0.2; echo $DC_SUBTASK {store}");
        let sweep =
            dcrun(&cluster, &format!("-n 3 --subtasks rows --merge concat:{merged} {result}"), &row).start();
        let task = format!(
            "set -e; for step in 1 2 3; do echo >>{ticks}; sleep 0.15; echo x | dcspool save --step $step; done
             echo $SLURM_ARRAY_TASK_ID >>{done}"
        );
        let options = format!("-W -o /dev/null --array 0-{}%3 --wrap", TASKS - 1);
        let array = cluster.command(0, "dcbatch").args(&options).arg(task).start();

        let mut moment = 0;
        for _ in 0..2 {
            let fault = [DiskFault::Full, DiskFault::ReadOnly][random.below(2) as usize];
            let node = NODES[random.below(2) as usize];
            moment += random.below(ROWS as u64) as usize;
            wait_for_lines(&cluster, &ticks, moment);
            eprintln!("round {round}: {fault:?} on host {node} after {moment} steps");
            fault.begin(&cluster, node);
            fault.wait_for_drain(&cluster, node);
            fault.end(&cluster, node);
            cluster.wait_until_up(&NODES);
        }

        assert_eq!(total(&gang.finish().assert_status(0).stdout), undisturbed);
        sweep.finish().assert_status(0);
        assert_eq!(read(&cluster, &merged), numbers(ROWS));
        array.finish().assert_status(0);
        let mut tasks: Vec<usize> = read(&cluster, &done).lines().map(|line| line.parse().unwrap()).collect();
        tasks.sort_unstable();
        assert_eq!(tasks, Vec::from_iter(0..TASKS));
    }
    println!("trust: bad disks: {} faults under sweeps, arrays and MPI jobs", 2 * rounds);
    cluster.assert_clean_shutdown();
}

/// No periodic check comes in time here, so the failure itself has to drain the node.
#[test]
fn work_leaves_a_bad_disk_at_once_and_a_programs_own_failure_stays() {
    let Some(cluster) = start("work on a bad disk", 3, "") else { return };
    for (index, fault) in [DiskFault::Full, DiskFault::ReadOnly].into_iter().enumerate() {
        let wait = format!("hostname >>on{index}; until [ -e go{index} ]; do sleep 0.05; done");
        let careless = format!("{wait}; hostname | dcspool result; true");
        let moved = dcrun(&cluster, &format!("-n 2 -N 2 --merge concat:hosts{index}"), &careless).start();
        // This job ends later, since the removal of its directory would make room for the other's result.
        let fails = format!("{wait}; until [ -e hosts{index} ]; do sleep 0.05; done; exit 3");
        let failing = dcrun(&cluster, "-n 1 -w n2", &fails).start();
        wait_for_lines(&cluster, &format!("on{index}"), 3);
        fault.begin(&cluster, 1);
        write(&cluster, &format!("go{index}"), "");
        failing.finish().assert_status(3);
        let said = moved.finish().assert_status(0).stderr;
        assert!(said.contains("n2: cannot write to the node's spool"), "{said}");
        assert_eq!(read(&cluster, &format!("hosts{index}")), "n3\nn3\n");
        fault.wait_for_drain(&cluster, 1);
        fault.end(&cluster, 1);
        cluster.wait_until_up(&NODES);
    }
    let state = ClusterSpec::node_state_dir(&cluster.net);
    let list = format!("ls {}/jobs | wc -l", state.display());
    until("the removal of the directories", || {
        (cluster.host(1).sh(&list).run().stdout == "0\n").then_some(())
    });
    cluster.assert_clean_shutdown();
}

#[test]
fn a_script_that_needs_the_full_disk_runs_elsewhere() {
    // Status 125 is also that of a shell that cannot store the script in the spool.
    for (prefix, status) in [("", 1), ("TMPDIR=/dev/shm", 125)] {
        let Some(cluster) = start("a script on a full disk", 1, "") else { return };
        let script = format!(
            "hostname >>ran; [ $DC_ATTEMPT != 1 ] || {{ until [ -e go ]; do sleep 0.05; done; exit {status}; }}"
        );
        let running =
            cluster.command(0, "env").args(&format!("{prefix} dcbatch -W --wrap")).arg(script).start();
        wait_for_lines(&cluster, "ran", 1);
        DiskFault::Full.begin(&cluster, if read(&cluster, "ran") == "n2\n" { 1 } else { 2 });
        write(&cluster, "go", "");
        running.finish().assert_status(0);
    }
}

#[test]
fn a_checkpoint_that_fits_only_elsewhere_moves_its_job() {
    let Some(cluster) = start("a disk with little room", 1, "") else { return };
    on_node(&cluster, 1, "head -c 21M /dev/zero >../filler");
    let script = "head -c 5M /dev/zero | dcspool save --step 1 && hostname";
    assert_eq!(dcrun(&cluster, "-n 2 -N 2", script).run().assert_status(0).stdout, "n3\nn3\n");
}

#[test]
fn a_job_that_fills_every_spool_fails_and_frees_the_nodes() {
    let Some(cluster) = start("jobs that fill the spools", 1, "") else { return };
    write_rows(&cluster, 100);
    for (options, script, cause) in [
        ("-n 1", "yes", "cannot write to the node's spool: No space left"),
        ("-n 2 --subtasks rows", "head -c 2M /dev/zero", "the job's files have filled the node's spool"),
    ] {
        let ended = dcrun(&cluster, &format!("{options} --result stdout --merge concat:all"), script).run();
        assert!(ended.code == 125 && ended.stderr.contains(cause), "{ended:?}");
        let reason =
            field(cluster.jobs().unwrap().iter().max_by_key(|job| job["id"].as_u64()).unwrap(), "reason");
        assert!(reason.contains("the node's spool"), "{reason}");
        cluster.wait_until_up(&NODES);
    }
}

#[test]
fn a_large_checkpoint_stays_when_something_else_takes_the_rest_of_the_disk() {
    let Some(cluster) = start("a large checkpoint on a full disk", 1, "") else { return };
    let script =
        "dcspool restore >/dev/null && exit; head -c 9M /dev/zero | dcspool save --step 1; echo >>saved
        until [ -e go ]; do sleep 0.05; done; echo | dcspool save --step 2";
    let running = dcrun(&cluster, &format!("-w {}", cluster.host(1).name()), script).start();
    wait_for_lines(&cluster, "saved", 1);
    DiskFault::Full.begin(&cluster, 1);
    write(&cluster, "go", "");
    let _ = running.finish().assert_status(125);
    DiskFault::Full.end(&cluster, 1);
    cluster.wait_until_up(&NODES);
    cluster.command(0, "dcrun").args("--resume 1").run().assert_status(0);
    assert_eq!(read(&cluster, "saved"), "\n");
}

#[test]
fn cached_files_of_bcast_make_room_on_a_full_disk() {
    let Some(cluster) = start("a cache on a full disk", 1, "health_interval = '1s'") else { return };
    write(&cluster, "data", &"x".repeat(4 << 20));
    let options = format!("-w {} --bcast data", cluster.host(1).name());
    dcrun(&cluster, &options, "true").run().assert_status(0);
    DiskFault::Full.begin(&cluster, 1);
    on_node(&cluster, 1, "until [ -z \"$(ls blobs)\" ]; do sleep 0.05; done");
    cluster.wait_until_up(&NODES);
}

#[test]
fn a_job_whose_file_of_bcast_fits_on_no_sound_node_fails() {
    let Some(cluster) = start("a file that is too large", 1, "") else { return };
    // A node's cache takes the file, and its spool does not.
    for node in NODES {
        on_node(&cluster, node, "mkdir -p jobs; mount -t tmpfs -o size=4m,mode=700 none jobs");
    }
    write(&cluster, "data", &"x".repeat(8 << 20));
    cluster.command(0, "dcrun").args("--detach -i none --bcast data true").run().assert_status(0);
    cluster.command(0, "dcctl").args("wait 1").run().assert_status(125);
    cluster.wait_until_up(&NODES);
}

#[test]
fn jobs_end_and_resume_on_a_read_only_disk() {
    let hooks = "prolog = '/bin/true'\nepilog = '/bin/true'";
    let Some(cluster) = start("a cancel on a read-only disk", 1, hooks) else { return };
    write_rows(&cluster, 4);
    let script =
        "echo >>ran; [ $DC_SUBTASK -lt 2 ] || until [ -e go ]; do sleep 0.05; done; echo $DC_SUBTASK";
    let running = dcrun(&cluster, "-n 2 --subtasks rows --result stdout --merge concat:all", script).start();
    wait_for_lines(&cluster, "ran", 4);
    DiskFault::ReadOnly.begin(&cluster, 1);
    cluster.kill_starters(1);
    DiskFault::ReadOnly.wait_for_drain(&cluster, 1);
    cluster.command(0, "dccancel").arg("1").run().assert_status(0);
    assert_ne!(running.finish().code, 0);
    write(&cluster, "go", "");
    cluster.command(0, "dcrun").args("--resume 1").run().assert_status(0);
    assert_eq!(read(&cluster, "all"), numbers(4));
    DiskFault::ReadOnly.end(&cluster, 1);
    cluster.wait_until_up(&NODES);
    cluster.assert_clean_shutdown();
}

#[test]
fn a_script_is_requeued_if_its_step_finds_a_bad_disk() {
    let Some(cluster) = start("a step on a bad disk", 1, "") else { return };
    let script = "hostname >>on; until [ -e go ]; do sleep 0.05; done; srun hostname >step";
    let job = cluster.command(0, "dcbatch").args("-W -o /dev/null --wrap").arg(script).start();
    wait_for_lines(&cluster, "on", 1);
    let (node, other) = if read(&cluster, "on") == "n2\n" { (1, "n3\n") } else { (2, "n2\n") };
    DiskFault::Full.begin(&cluster, node);
    write(&cluster, "go", "");
    job.finish().assert_status(0);
    assert_eq!(read(&cluster, "step"), other);
}

#[test]
fn a_script_whose_sweep_has_no_other_node_runs_elsewhere() {
    let Some(cluster) = start("a sweep in a script", 1, "") else { return };
    let row = "hostname >>ran; until [ -e go ]; do sleep 0.05; done; echo $DC_SUBTASK";
    let script = format!("dcrun -n 2 --merge concat:all sh -c '{row}'");
    let running = cluster.command(0, "dcbatch").args("-W --wrap").arg(script).start();
    wait_for_lines(&cluster, "ran", 1);
    DiskFault::Full.begin(&cluster, if read(&cluster, "ran") == "n2\n" { 1 } else { 2 });
    write(&cluster, "go", "");
    running.finish().assert_status(0);
    assert_eq!(read(&cluster, "all"), numbers(2));
}

#[test]
fn a_node_drains_while_its_directory_for_tmpdirs_is_read_only() {
    let spec = ClusterSpec {
        first_node: 1,
        scheduler: "job_tmp_dir = '/run/scratch'".to_owned(),
        node: "health_interval = '1s'".to_owned(),
        ..ClusterSpec::new(2, 1)
    };
    let Some(cluster) = TestCluster::start("a read-only job_tmp_dir", spec) else { return };
    on_node(&cluster, 1, "mkdir /run/scratch; mount -t tmpfs -o ro none /run/scratch");
    DiskFault::ReadOnly.wait_for_drain(&cluster, 1);
    on_node(&cluster, 1, "mount -o remount,rw /run/scratch");
    cluster.wait_until_up(&[1]);
    cluster.assert_clean_shutdown();
}
