//! An MPI program that knows nothing of dc is not run again over the files that it has written.

use dc_integration::wait::until;
use dc_integration::{ClusterSpec, TestCluster, TestDir, mpi_fixture};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;

const REFUSED: [&str; 2] = ["not started again", "--restarts"];
const QUEUES: &str = "[[queues]]\nname = 'main'\n[[queues]]\nname = 'urgent'\npreempts = ['main']\n";

/// A directory with the program, compiled by this `mpicc`, and a script `wrapper` that runs it without exec.
pub fn test_dir_with_program(mpicc: &str) -> Option<TestDir> {
    let test_dir = TestDir::new();
    fs::copy(mpi_fixture("unaware", mpicc)?, test_dir.path("unaware")).unwrap();
    test_dir.write("wrapper", "#!/bin/sh\n./unaware \"$@\"\nexit $?\n");
    let _ = test_dir.command("chmod").args("+x wrapper").run().assert_status(0);
    Some(test_dir)
}

/// Two hosts of two cores with the same two files in their shared directory, and a queue that preempts.
pub fn cluster(what: &str, lease_ms: u64) -> Option<TestCluster> {
    let test_dir = test_dir_with_program("mpicc.mpich")?;
    let cluster = TestCluster::start(
        what,
        ClusterSpec { tables: QUEUES.to_owned(), ..ClusterSpec::new(2, 2).lease_ms(lease_ms) },
    )?;
    for name in ["unaware", "wrapper"] {
        fs::copy(test_dir.path(name), cluster.net.shared_dir().join(name)).unwrap();
    }
    Some(cluster)
}

#[test]
fn file_change_by_unaware_mpi_program_prevents_restart() {
    let Some(test_dir) = test_dir_with_program("mpicc.mpich") else { return };
    let in_memory = dc_test_support::tempdir_in_memory();
    let in_memory = format!("echo 1 >{}/state", in_memory.path().display());
    test_dir.write("old", "0\n");
    for (command, writes) in [
        ("./unaware", "echo 1 >../elsewhere"),
        ("./unaware", &in_memory),
        ("./unaware", "echo 1 >>old"),
        ("./unaware", "mv old older"),
        // Linux counts neither a write into a page that is not on disk yet, nor a renaming.
        ("./unaware", "echo 2 >>../elsewhere"),
        ("./unaware", "mv ../elsewhere ../renamed"),
        ("--restarts 0 ./unaware", "rm older"),
        ("-o out.%t ./unaware", "echo 1 >../beside"),
        ("--mpi=native ./wrapper", "echo 1 >../wrapped"),
        ("--mpi=exec ./unaware", "echo 1 >../launched"),
        ("./unaware", "dcspool progress 1; echo 1 >progressed"),
    ] {
        let dcrun = test_dir.dcrun(&format!("-n 2 --oversubscribe {command} dies")).arg(writes);
        let done = dcrun.run().assert_status(137).assert_stderr_line(&REFUSED);
        assert!(!done.stdout_text().contains("attempt 2"), "{command}: {writes}");
    }
    test_dir.assert_no_processes();
}

#[test]
fn mpi_job_that_only_hands_over_a_result_or_has_printed_is_not_restarted() {
    let Some(test_dir) = test_dir_with_program("mpicc.mpich") else { return };
    test_dir.write_script("model", "./unaware dies 'echo 1 >state'");
    test_dir.write_script("reports", "./model && echo 1 | dcspool result");
    test_dir.write_script("progress", "dcspool progress 1; ./model");
    test_dir.write_script("prints", "echo begins; ./unaware dies");
    for options in
        ["--merge concat:all ./reports", "./progress", "./prints", "-o out ./prints", "-o out.%t ./prints"]
    {
        let dcrun = test_dir.dcrun(&format!("-n 2 --oversubscribe --mpi=native {options}"));
        let done = dcrun.run().assert_status(137).assert_stderr_line(&REFUSED);
        assert!(!done.stdout_text().contains("attempt 2"), "{options}");
    }
}

#[test]
fn resume_from_the_beginning_needs_force() {
    let Some(test_dir) = test_dir_with_program("mpicc.mpich") else { return };
    let _ =
        test_dir.dcrun("-n 2 --oversubscribe --spool job ./unaware dies date>state").run().assert_status(137);
    let _ = test_dir
        .dcrun("--resume job")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["its own files", "--force"]);
    assert_eq!(
        test_dir.dcrun("--resume job --force").run().assert_status(0).stdout_text(),
        "attempt 2 runs\n"
    );
}

#[test]
fn explicit_option_or_dc_aware_kernel_enables_restarts() {
    let Some(test_dir) = test_dir_with_program("mpicc.mpich") else { return };
    // No file shows that this wrapper uses dcspool.
    let hidden = r#"echo 1 >state; echo | "dcsp""ool" save --step 1"#;
    for (options, command) in
        [("--restarts 3", "echo 1 >state"), ("--restart-on signal", "echo 1 >state"), ("", hidden)]
    {
        let dcrun = test_dir.dcrun(&format!("-n 2 --oversubscribe {options} ./unaware dies")).arg(command);
        assert!(dcrun.run().assert_status(0).stdout_text().contains("attempt 2 runs"), "{options} {command}");
    }
}

#[test]
fn starter_death_prevents_restart_of_unaware_program() {
    let Some(test_dir) = test_dir_with_program("mpicc.mpich") else { return };
    let dcrun = test_dir.dcrun("-n 2 --oversubscribe ./unaware saves").start();
    dcrun.wait_for_stdout("attempt 1 runs");
    kill(Pid::from_raw(dcrun.wait_for_child("dc-starter").pid), Signal::SIGKILL).unwrap();
    let done = dcrun.finish().assert_status(125).assert_stderr_line(&["its starter died", "--restarts"]);
    assert!(!done.stderr_text().contains("restarting"), "{}", done.stderr_text());
    test_dir.assert_no_processes();
}

/// Hosts have a /dev/shm of their own, in which no other test writes.
#[test]
fn in_a_cluster_only_an_attempt_without_files_is_repeated() {
    let Some(mut cluster) = cluster("an MPI program's own files", 3000) else { return };
    let sh = |cluster: &TestCluster, line: &str| cluster.command(0, "sh").arg("-c").arg(line).run();
    let books = |cluster: &TestCluster, job: &str| {
        let columns = format!("dcacct -nPX -j {} -o state,exitcode,restarts", job.trim());
        until("the job's end", || sh(cluster, "dcqueue -h").stdout.is_empty().then_some(()));
        sh(cluster, &columns).stdout
    };
    let begun = |cluster: &TestCluster, name: &str| {
        until(name, || cluster.net.shared_dir().join(name).exists().then_some(()));
    };

    // On some file systems a first read of a library counts as a write, for its access time.
    for options in ["--local --oversubscribe -n 2", "-n 4", "-n 2 -o all.out"] {
        let line = format!("mkdir -p empty && cd empty && dcrun {options} ../unaware dies");
        let _ = sh(&cluster, &line);
        let done = sh(&cluster, &line).assert_status(0);
        assert!(done.stderr.contains("starts again from the beginning"), "{options}: {}", done.stderr);
    }
    // The rank that writes and the one that dies are on different nodes.
    let done = sh(&cluster, "dcrun -n 4 ./unaware dies 'echo 1 >state'").assert_status(137);
    assert!(REFUSED.iter().all(|part| done.stderr.contains(part)), "{}", done.stderr);

    let job =
        sh(&cluster, "dcrun --detach -n 4 --mpi=native ./wrapper saves 'touch low'").assert_status(0).stdout;
    begun(&cluster, "low");
    let _ = sh(&cluster, "dcrun -p urgent -n 1 true").assert_status(0);
    assert!(books(&cluster, &job).starts_with("preempted|0:15"), "{}", books(&cluster, &job));
    assert!(cluster.net.shared_dir().join("saved.3").exists(), "the slowest rank had its grace");

    let job = sh(&cluster, "dcrun --detach -n 4 ./unaware saves 'touch lost'").assert_status(0).stdout;
    begun(&cluster, "lost");
    cluster.net.isolate(1);
    assert!(books(&cluster, &job).starts_with("node-failed|125"), "{}", books(&cluster, &job));
    let explained = sh(&cluster, &format!("dcctl explain {job}")).stdout;
    assert!(REFUSED.iter().all(|part| explained.contains(part)), "{explained}");
}
