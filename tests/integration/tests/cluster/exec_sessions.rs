//! Exec sessions into a hung job, `dcctl stacks` and `dcrun --overlap`: on one machine, on a cluster and inside Slurm.
//! Also an address exchange that is sent in pieces.

use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{
    ClusterSpec, PtySession, RunningCommand, TestCluster, TestCommand, TestDir, built_path, fixture, until,
};
use nix::sys::signal::Signal;
use std::fs;
use std::path::PathBuf;

/// Returns the path of a debugger. Reports a skip if it is not installed.
fn debugger(name: &str) -> Option<PathBuf> {
    let path = Some(PathBuf::from("/usr/bin").join(name)).filter(|path| path.exists());
    if path.is_none() {
        dc_test_support::skip!("{name} is not installed");
    }
    path
}

/// The header above the only line with this function, up to the hosts.
#[track_caller]
fn ranks_in(stacks: &str, function: &str) -> String {
    let lines: Vec<&str> = stacks.lines().map(str::trim).collect();
    let found: Vec<usize> = (0..lines.len()).filter(|at| lines[*at].starts_with(function)).collect();
    let [at] = found[..] else { panic!("{function} is not there once:\n{stacks}") };
    let header = lines[..at].iter().rfind(|line| line.starts_with("rank")).unwrap();
    header.split(" on ").next().unwrap().to_owned()
}

#[track_caller]
fn assert_four_ranks_shown(stacks: &str) {
    let found = ["in_barrier", "in_receive", "in_thread"].map(|function| ranks_in(stacks, function));
    assert_eq!(found, ["ranks 0,2-3", "rank 1", "ranks 0-3"], "{stacks}");
}

fn wait_until_hung(ranks: usize, out: impl Fn() -> String) {
    until("all ranks to hang", || (out().matches("hangs").count() == ranks).then_some(()));
}

fn start_hung_job(ranks: usize, job: TestCommand) -> RunningCommand {
    let job = job.start();
    wait_until_hung(ranks, || String::from_utf8_lossy(&job.stdout.bytes()).into_owned());
    job
}

#[test]
fn stacks_are_grouped_with_either_debugger_and_ranks_continue() {
    for name in ["eu-stack", "gdb"] {
        let Some(debugger) = debugger(name) else { continue };
        let scratch = TestDir::new();
        fs::create_dir(scratch.path("bin")).unwrap();
        let dcrun = scratch.dcrun("-n 4 --oversubscribe --spool job").env("PATH", scratch.path("bin"));
        let job = start_hung_job(4, dcrun.arg(fixture("stuck")));
        let stacks = |words: &str| scratch.command(built_path("dcctl")).arg("stacks").args(words).run();
        let _ = stacks("job").assert_status(1).assert_stderr(&["neither eu-stack nor gdb"]);
        std::os::unix::fs::symlink(debugger, scratch.path("bin").join(name)).unwrap();
        assert_four_ranks_shown(
            &stacks(if name == "gdb" { "job" } else { "" }).assert_status(0).stdout_text(),
        );
        scratch.write("go", "");
        let _ = job.finish().assert_status(0);
        let _ = stacks("").assert_status(1).assert_stderr(&["no job that you have started"]);
        let _ = stacks("job").assert_status(1).assert_stderr(&["does not run"]);
        scratch.assert_no_processes();
    }
}

#[test]
fn overlap_command_has_its_streams_signals_and_status() {
    let scratch = TestDir::new();
    let job = start_hung_job(
        2,
        scratch.dcrun("-n 2 --oversubscribe --spool job").env("OF", "job").arg(fixture("stuck")),
    );
    let beside = |script: &str| scratch.dcrun("--overlap job").env("OF", "visitor").shell_kernel(script);

    let ended = beside("echo $OF; for pid in $DC_PIDS; do cat /proc/$pid/comm; done; echo bad >&2; exit 7");
    let ended = ended.run().assert_status(7);
    assert_eq!([ended.stdout_text(), ended.stderr_text()], ["job\nstuck\nstuck\n", "bad\n"]);
    let bytes: Vec<u8> = (0..1_000_000u32).map(|at| (at % 251) as u8).collect();
    assert!(beside("cat").run_with_stdin(&bytes).assert_status(0).stdout == bytes);
    let _ = beside("sleep 1000 & kill -9 $$").run().assert_status(137);
    let _ = scratch
        .dcrun("--overlap job ./missing")
        .run()
        .assert_status(127)
        .assert_stderr(&["cannot run ./missing"]);
    let _ = scratch
        .dcrun("--overlap job -n 2 true")
        .run()
        .assert_status(125)
        .assert_stderr(&["-n does not work with --overlap"]);
    let _ = scratch
        .dcrun("--overlap job -w elsewhere true")
        .run()
        .assert_status(125)
        .assert_stderr(&["no running rank on"]);

    let trapping = beside("trap 'exit 9' INT; echo ready; sleep 1000 & wait").start();
    trapping.wait_for_stdout("ready");
    trapping.signal(Signal::SIGINT);
    let _ = trapping.finish().assert_status(9);
    let left = beside("setsid sleep 1000 & echo ready; wait").start();
    left.wait_for_stdout("ready");
    left.kill();
    let is_gone =
        || scratch.live_processes().iter().all(|it| !["sleep", "sh", "dc-visit"].contains(&&*it.name));
    until("the end of the commands", || is_gone().then_some(()));

    let mut terminal = PtySession::start(&scratch.dcrun("--overlap job --pty sh"));
    terminal.type_keys("test -t 0 && echo in the $OF; exit 3\n");
    terminal.wait_for_text("in the job");
    assert_eq!(terminal.wait_for_exit(), 3);

    let staying = beside("echo ready; sleep 1000").start();
    staying.wait_for_stdout("ready");
    scratch.write("go", "");
    let _ = job.finish().assert_status(0);
    let _ = staying.finish().assert_status(125).assert_stderr(&["the job has ended"]);
    scratch.assert_no_processes();
}

#[test]
fn exec_session_reaches_batch_script_and_step_on_two_nodes() {
    let Some(_) = debugger("eu-stack") else { return };
    let Some(cluster) = TestCluster::start("visits on a cluster", ClusterSpec::new(2, 2).lease_ms(15_000))
    else {
        return;
    };
    let shared = cluster.net.shared_dir();
    let script = format!("#!/bin/sh\ndcrun -n 4 {}\n", fixture("stuck").display());
    fs::write(shared.join("script"), script).unwrap();
    // The variable hides the private schedulers of other tests, which have a job 1 too.
    let run = |program, words: &str| cluster.command(1, program).env("SLURM_JOB_ID", "0").args(words).run();
    let _ = run("dcctl", "stacks 1").assert_status(1);
    let _ = run("dcbatch", "-n 4 -o out script").assert_status(0);
    wait_until_hung(4, || fs::read_to_string(shared.join("out")).unwrap_or_default());

    let stacks = run("dcctl", "stacks 1").assert_status(0).stdout;
    let (script, step) =
        stacks.split_once("job 2 (stuck): 4 ranks on n1,n2").unwrap_or_else(|| panic!("{stacks}"));
    assert!(script.starts_with("job 1 (script): 1 rank") && script.contains(": dcrun\n"), "{stacks}");
    assert_four_ranks_shown(step);
    assert_eq!(run("dcrun", "--overlap 1 -w n2,n1 hostname").assert_status(0).stdout, "n2\nn1\n");
    let bytes: String = (0..100_000).map(|line| format!("{line}\n")).collect();
    fs::write(shared.join("in"), &bytes).unwrap();
    let copy =
        cluster.command(0, "dcrun").args("--overlap 2 sh -c").arg("cat; exit 4").stdin(shared.join("in"));
    assert!(copy.run().assert_status(4).stdout == bytes);

    fs::write(shared.join("go"), "").unwrap();
    assert!(cluster.wait_for_all_jobs(2, dc_integration::DEADLINE).is_empty());
    cluster.assert_clean_shutdown();
}

/// The reply of the address exchange takes 16 pieces.
#[test]
fn long_pmi_addresses_are_exchanged_across_nodes() {
    let Some(cluster) = TestCluster::start("a long exchange", ClusterSpec::new(2, 1).lease_ms(15_000)) else {
        return;
    };
    let script = r#"ask() { echo "cmd=$*" >&$PMI_FD; read -r line <&$PMI_FD; }
        ask init pmi_version=1 pmi_subversion=1
        for key in {1..500}; do printf -v value %01000d $((10#$DC_RANK$key)); ask put kvsname=k key=$DC_RANK-$key value=$value; done
        ask barrier_in
        for key in 1 250 500; do ask get kvsname=k key=$((1 - DC_RANK))-$key; echo $DC_RANK $((10#${line##*=})); done
        ask finalize"#;
    let out = cluster
        .command(0, "dcrun")
        .args("-n 2 --mpi=native bash -c")
        .arg(script)
        .run()
        .assert_status(0)
        .stdout;
    let mut lines: Vec<&str> = out.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["0 11", "0 1250", "0 1500", "1 1", "1 250", "1 500"]);
    cluster.assert_clean_shutdown();
}

#[test]
fn exec_session_in_slurm_allocation_uses_srun() {
    let Some(_) = debugger("eu-stack") else { return };
    let Some(slurm) = SlurmCluster::start("visits inside Slurm", SlurmProctrack::Parents, 2, "") else {
        return;
    };
    slurm.write_script("job", &format!("dcrun -n 4 {}", fixture("stuck").display()));
    let job = slurm.submit("-N2 -n4 job");
    slurm.retry_until_ok(&format!("test $(grep -c hangs {job}.out) = 4"));
    let beside = |command| slurm.run(&format!("srun --jobid {job} --overlap -N1 -n1 {command}"));
    assert_four_ranks_shown(&beside("dcctl stacks"));
    assert_eq!(beside("dcrun --overlap 1 -w n3 hostname"), "n3\n");
    slurm.run("touch go");
    slurm.wait_for_output(&job);
    slurm.assert_clean();
}
