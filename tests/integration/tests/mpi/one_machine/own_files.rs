//! An MPI program that knows nothing of dc is not run again over the files that it has written.

use dc_integration::wait::until;
use dc_integration::{Cluster, Plan, Scratch, mpi_fixture};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs;

const REFUSED: [&str; 2] = ["not started again", "--restarts"];
const QUEUES: &str = "[[queues]]\nname = 'main'\n[[queues]]\nname = 'urgent'\npreempts = ['main']\n";

/// A directory with the program, compiled by this `mpicc`, and a script `wrapper` that runs it without exec.
pub fn place_with(mpicc: &str) -> Option<Scratch> {
    let place = Scratch::new();
    fs::copy(mpi_fixture("unaware", mpicc)?, place.path("unaware")).unwrap();
    place.write("wrapper", "#!/bin/sh\n./unaware \"$@\"\nexit $?\n");
    let _ = place.ask("chmod").words("+x wrapper").run().ends_with(0);
    Some(place)
}

/// Two hosts of two cores with the same two files in their shared directory, and a queue that preempts.
pub fn cluster(what: &str, lease_ms: u64) -> Option<Cluster> {
    let place = place_with("mpicc.mpich")?;
    let cluster =
        Cluster::start(what, Plan { tables: QUEUES.to_owned(), ..Plan::new(2, 2).lease_ms(lease_ms) })?;
    for name in ["unaware", "wrapper"] {
        fs::copy(place.path(name), cluster.net.shared().join(name)).unwrap();
    }
    Some(cluster)
}

#[test]
fn any_change_of_a_file_ends_the_job() {
    let Some(place) = place_with("mpicc.mpich") else { return };
    let in_memory = dc_test_support::dir_in_memory();
    let in_memory = format!("echo 1 >{}/state", in_memory.path().display());
    place.write("old", "0\n");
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
    ] {
        let dcrun = place.dcrun(&format!("-n 2 --oversubscribe {command} dies")).arg(writes);
        let done = dcrun.run().ends_with(137).says_in_a_line(&REFUSED);
        assert!(!done.out().contains("attempt 2"), "{command}: {writes}");
    }
    place.nothing_runs();
}

#[test]
fn a_plain_job_that_starts_an_mpi_program_is_protected_too() {
    let Some(place) = place_with("mpicc.mpich") else { return };
    place.script("outer", "./wrapper \"$@\"");
    place.script("assigned", "MODEL=./unaware\n\"$MODEL\" \"$@\"");
    place.script("exported", "${PROGRAM} \"$@\"");
    for script in ["./wrapper", "./outer", "./assigned", "./exported"] {
        let dcrun = place.dcrun(&format!("{script} dies")).arg("echo 1 >state").env("PROGRAM", "./unaware");
        let _ = dcrun.run().ends_with(137).says_in_a_line(&REFUSED);
    }
}

#[test]
fn lists_and_scripts_that_only_hand_over_a_result_are_protected_too() {
    let Some(place) = place_with("mpicc.mpich") else { return };
    place.script("model", "./unaware dies 'echo 1 >state'");
    place.script("reports", "./model && echo 1 | dcspool result");
    place.script("pipes", "./unaware dies 'echo 1 >state' | dcspool result; exit 137");
    place.script("progress", "dcspool progress 1; ./model");
    place.script("inner", "dcrun -q --oversubscribe -n 2 ./unaware dies 'echo 1 >state' 2>/dev/null");
    place.write("list", "a 1\n");
    place.write("direct", "true\n./unaware dies 'echo 1 >state'\n");
    place.write("nested", "./model\n");
    for options in [
        "--subtasks list ./model",
        "--commands direct",
        "--commands nested",
        "--merge concat:all ./reports",
        "-n 2 --oversubscribe --mpi=native ./reports",
        "-n 2 --oversubscribe --mpi=native ./pipes",
        "./progress",
        "./inner",
    ] {
        let done = place.dcrun(options).run().ends_with(137).says_in_a_line(&REFUSED);
        assert!(!done.out().contains("attempt 2"), "{options}");
    }

    place.script("saves", "./model && echo 1 | dcspool save --step 1");
    place.write("serial", "echo 1 >state; [ $DC_ATTEMPT = 2 ] || kill -9 $$; echo attempt 2 runs\n");
    for options in ["./saves", "--commands serial", "--restarts 1 --commands direct"] {
        assert!(place.dcrun(options).run().ends_with(0).out().contains("attempt 2 runs"), "{options}");
    }
}

#[test]
fn a_launcher_that_no_file_names_is_noticed_while_it_runs() {
    let Some(place) = place_with("mpicc.mpich") else { return };
    // The starter's first search comes after 0.1 s.
    place.write("hidden", "mpiexec.hydra -n 2 ./unaware dies 'echo 1 >state; sleep 2'");
    place.script("k", "eval \"$(cat hidden)\" || exit 137");
    let done = place.dcrun("./k").run().ends_with(137).says_in_a_line(&REFUSED);
    assert!(!done.out().contains("attempt 2"));
    assert!(place.dcrun("--restarts 1 ./k").run().ends_with(0).out().contains("attempt 2 runs"));
}

#[test]
fn the_user_and_a_kernel_that_uses_dc_get_restarts() {
    let Some(place) = place_with("mpicc.mpich") else { return };
    // No file shows that this wrapper uses dcspool.
    let hidden = r#"echo 1 >state; "dcsp""ool" progress 0"#;
    for (options, command) in
        [("--restarts 3", "echo 1 >state"), ("--restart-on signal", "echo 1 >state"), ("", hidden)]
    {
        let dcrun = place.dcrun(&format!("-n 2 --oversubscribe {options} ./unaware dies")).arg(command);
        assert!(dcrun.run().ends_with(0).out().contains("attempt 2 runs"), "{options} {command}");
    }
}

#[test]
fn a_dead_starter_is_doubt() {
    let Some(place) = place_with("mpicc.mpich") else { return };
    let dcrun = place.dcrun("-n 2 --oversubscribe ./unaware saves").start();
    dcrun.prints("attempt 1 runs");
    kill(Pid::from_raw(dcrun.child_called("dc-starter").pid), Signal::SIGKILL).unwrap();
    let done = dcrun.finish().ends_with(125).says_in_a_line(&["its starter died", "--restarts"]);
    assert!(!done.err().contains("restarting"), "{}", done.err());
    place.nothing_runs();
}

/// Hosts have a /dev/shm of their own, in which no other test writes.
#[test]
fn in_a_cluster_only_an_attempt_without_files_is_repeated() {
    let Some(mut cluster) = cluster("an MPI program's own files", 3000) else { return };
    let sh = |cluster: &Cluster, line: &str| cluster.ask(0, "sh").arg("-c").arg(line).run();
    let books = |cluster: &Cluster, job: &str| {
        let columns = format!("dcacct -nPX -j {} -o state,exitcode,restarts", job.trim());
        until("the job's end", || sh(cluster, "dcqueue -h").out.is_empty().then_some(()));
        sh(cluster, &columns).out
    };
    let begun = |cluster: &Cluster, name: &str| {
        until(name, || cluster.net.shared().join(name).exists().then_some(()));
    };

    // On some file systems a first read of a library counts as a write, for its access time.
    for options in ["--local --oversubscribe -n 2", "-n 4", "-n 2 -o all.out"] {
        let line = format!("mkdir -p empty && cd empty && dcrun {options} ../unaware dies");
        let _ = sh(&cluster, &line);
        let done = sh(&cluster, &line).ends_with(0);
        assert!(done.err.contains("starts again from the beginning"), "{options}: {}", done.err);
    }
    // The rank that writes and the one that dies are on different nodes.
    let done = sh(&cluster, "dcrun -n 4 ./unaware dies 'echo 1 >state'").ends_with(137);
    assert!(REFUSED.iter().all(|part| done.err.contains(part)), "{}", done.err);

    let job = sh(&cluster, "dcrun --detach -n 4 --mpi=native ./wrapper saves 'touch low'").ends_with(0).out;
    begun(&cluster, "low");
    let _ = sh(&cluster, "dcrun -p urgent -n 1 true").ends_with(0);
    assert!(books(&cluster, &job).starts_with("preempted|0:15"), "{}", books(&cluster, &job));
    assert!(cluster.net.shared().join("saved.3").exists(), "the slowest rank had its grace");

    let job = sh(&cluster, "dcrun --detach -n 4 ./unaware saves 'touch lost'").ends_with(0).out;
    begun(&cluster, "lost");
    cluster.net.cut(1);
    assert!(books(&cluster, &job).starts_with("node-failed|125"), "{}", books(&cluster, &job));
    let explained = sh(&cluster, &format!("dcctl explain {job}")).out;
    assert!(REFUSED.iter().all(|part| explained.contains(part)), "{explained}");
}
