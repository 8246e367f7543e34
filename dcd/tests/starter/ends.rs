//! Ends of attempts: stops with grace, ignored signals, escaped processes, fork loops, the starter's end.

use crate::harness::{StarterHarness, proc, shell_launch};
use dc_model::Outcome;
use dc_model::wire::ToStarter;
use dc_test_support::process;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Compiles a kernel in C, for what a shell cannot do.
fn compile_c_kernel(job: &StarterHarness, source: &str) -> PathBuf {
    let c = job.dir.path().join("kernel.c");
    let program = job.dir.path().join("kernel");
    std::fs::write(&c, source).unwrap();
    let status =
        std::process::Command::new("cc").arg("-O1").arg("-o").arg(&program).arg(&c).status().unwrap();
    assert!(status.success());
    program
}

/// Starts an orphan in another session, and writes its process id to a file.
const ESCAPE_SCRIPT: &str = "setsid sh -c '(sh -c \"echo \\$\\$ > escaped; exec sleep 600\") & exit 0' & wait; \
                      while ! test -s escaped; do sleep 0.01; done;";

#[test]
fn stop_signals_only_the_named_attempt() {
    let mut job = StarterHarness::shell();
    job.run(0, "trap 'echo caught; exit 5' TERM; echo ready; while :; do sleep 0.01; done");
    assert_eq!(job.next_stdout(), "ready\n");
    job.stop(0, 2, 15);
    job.stop(1, 1, 15);
    job.stop(0, 1, 15);
    assert_eq!(job.text(0, false), "caught\n");
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Exited(5), true));
}

#[test]
fn a_stopped_process_is_continued_to_take_its_signal() {
    let mut job = StarterHarness::shell();
    job.run(0, "trap 'exit 6' TERM; kill -STOP $$; while :; do sleep 0.01; done");
    let pid = job.wait_for_start(0) as i32;
    proc::until("the rank to be stopped", || process::state(pid) == Some('T'));
    job.stop(0, 1, 15);
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Exited(6), true));
}

#[test]
fn rank_ignoring_the_signal_is_killed_after_the_grace() {
    let mut job = StarterHarness::with(|hello| hello.grace_ms = 200);
    job.run(0, "trap '' TERM INT; echo ready; while :; do sleep 0.01; done");
    assert_eq!(job.next_stdout(), "ready\n");
    let start_time = Instant::now();
    job.stop(0, 1, 15);
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Signalled(9), true));
    assert!(start_time.elapsed() >= Duration::from_millis(200), "the grace is its own");
}

#[test]
fn second_stop_is_delivered_and_sigkill_is_immediate() {
    let mut job = StarterHarness::shell();
    job.run(0, "trap 'echo int' INT; trap 'exit 7' TERM; echo ready; while :; do sleep 0.01; done");
    assert_eq!(job.next_stdout(), "ready\n");
    job.stop(0, 1, 2);
    assert_eq!(job.next_stdout(), "int\n");
    job.stop(0, 1, 15);
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Exited(7), true));
    job.run(1, "trap '' TERM; echo ready; exec sleep 600");
    assert_eq!(job.next_stdout(), "ready\n");
    job.stop(1, 1, 15);
    job.stop(1, 1, 9);
    assert_eq!(job.wait_for_end_and_stopped(1), (Outcome::Signalled(9), true));
}

#[test]
fn rank_that_exited_first_is_not_reported_as_stopped() {
    let mut job = StarterHarness::shell();
    job.run(0, "exit 9");
    let pid = job.wait_for_start(0) as i32;
    proc::until("its end", || !process::is_alive(pid));
    job.stop(0, 1, 15);
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Exited(9), false));
}

#[test]
fn process_group_is_killed_with_its_leader() {
    let mut job = StarterHarness::shell();
    job.run(0, "sleep 600 & sleep 600 | cat & exit 0");
    assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
    proc::until("no process of the job but its starter", || proc::job_pids(job.uuid).len() == 1);
    // No process holds the pipes open any more: the streams end at once.
    assert_eq!(job.text(0, false), "");
}

#[test]
fn escaped_processes_die_with_their_rank() {
    let mut job = StarterHarness::shell();
    job.run(0, &format!("{ESCAPE_SCRIPT} echo escaped; read x < wait"));
    nix::unistd::mkfifo(&job.dir.path().join("wait"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    assert_eq!(job.next_stdout(), "escaped\n");
    let escaped = proc::number_in(&job.dir.path().join("escaped"));
    // The end of another rank does not kill it.
    job.run(1, "true");
    assert_eq!(job.wait_for_end(1), Outcome::Exited(0));
    assert!(process::is_alive(escaped));
    job.stop(0, 1, 15);
    job.wait_for_end(0);
    proc::until("the escapee's end", || !process::is_alive(escaped));
}

#[test]
fn escaped_process_without_dc_variables_is_killed() {
    let mut job = StarterHarness::shell();
    let script = "env -i /usr/bin/setsid /bin/sh -c '(/bin/sh -c \"echo \\$\\$ > bare; exec sleep 600\") & exit 0' & \
                  wait; while ! test -s bare; do sleep 0.01; done; exit 3";
    job.run(0, script);
    assert_eq!(job.wait_for_end(0), Outcome::Exited(3));
    let bare = proc::number_in(&job.dir.path().join("bare"));
    proc::until("the escapee's end", || !process::is_alive(bare));
}

#[test]
fn losing_dcrun_kills_all_processes() {
    let mut job = StarterHarness::shell();
    for subtask in 0..4 {
        job.run(
            subtask,
            &format!(
                "trap '' TERM HUP INT; {} read x < wait",
                ESCAPE_SCRIPT.replace("escaped", &format!("e{subtask}"))
            ),
        );
    }
    nix::unistd::mkfifo(&job.dir.path().join("wait"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let escaped: Vec<i32> =
        (0..4).map(|subtask| proc::number_in(&job.dir.path().join(format!("e{subtask}")))).collect();
    let start_time = Instant::now();
    job.starter.control.shutdown(std::net::Shutdown::Both).unwrap();
    job.wait_end();
    assert!(start_time.elapsed() < Duration::from_secs(5), "about a second, on a loaded machine too");
    assert!(escaped.iter().all(|pid| !process::is_alive(*pid)));
    assert_eq!(proc::job_pids(job.uuid), [0; 0]);
}

/// Forks in a loop, each child in a session of its own and each parent ending at once, so that no pid lives
/// for long. Bounded by a count, so that it ends even if the starter fails to kill it.
const FORK_LOOP_SOURCE: &str = r#"
#include <stdlib.h>
#include <unistd.h>
int main(int argc, char **argv) {
    int chains = 4;
    for (int c = 0; c < chains; c++) {
        if (fork() == 0) {
            for (long hop = 0; hop < 2000000; hop++) {
                setsid();
                if (fork() != 0) _exit(0);
            }
            _exit(0);
        }
    }
    write(1, "hopping\n", 8);
    for (;;) pause();
}
"#;

#[test]
fn fork_loops_are_killed_when_dcrun_is_gone() {
    let mut job = StarterHarness::shell();
    let kernel = compile_c_kernel(&job, FORK_LOOP_SOURCE);
    job.run(0, &format!("exec {}", kernel.display()));
    assert_eq!(job.next_stdout(), "hopping\n");
    job.starter.control.shutdown(std::net::Shutdown::Both).unwrap();
    job.wait_end();
    assert_eq!(proc::job_pids(job.uuid), [0; 0]);
}

#[test]
fn fork_loops_are_killed_when_their_rank_ends() {
    let mut job = StarterHarness::shell();
    let kernel = compile_c_kernel(&job, FORK_LOOP_SOURCE);
    job.run(0, &format!("exec {}", kernel.display()));
    assert_eq!(job.next_stdout(), "hopping\n");
    job.stop(0, 1, 9);
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Signalled(9), true));
    proc::until("the hoppers' end", || proc::job_pids(job.uuid).len() == 1);
    // The starter still works.
    job.run(1, "exit 4");
    assert_eq!(job.wait_for_end(1), Outcome::Exited(4));
}

/// A process tree that grows at every leaf, each process in its own session; bounded in depth.
const FORK_TREE_SOURCE: &str = r#"
#include <stdlib.h>
#include <unistd.h>
static void grow(int depth) {
    setsid();
    if (depth == 0) for (;;) pause();
    for (int i = 0; i < 2; i++)
        if (fork() == 0) grow(depth - 1);
    for (;;) pause();
}
int main(void) {
    write(1, "growing\n", 8);
    for (int i = 0; i < 2; i++)
        if (fork() == 0) grow(7);
    for (;;) pause();
}
"#;

#[test]
fn growing_process_tree_is_killed() {
    let mut job = StarterHarness::shell();
    let kernel = compile_c_kernel(&job, FORK_TREE_SOURCE);
    job.run(0, &format!("exec {}", kernel.display()));
    assert_eq!(job.next_stdout(), "growing\n");
    job.starter.control.shutdown(std::net::Shutdown::Both).unwrap();
    job.wait_end();
    assert_eq!(proc::job_pids(job.uuid), [0; 0]);
}

#[test]
fn kill_all_kills_and_reports_every_rank() {
    let mut job = StarterHarness::shell();
    for subtask in 0..3 {
        job.run(subtask, "trap '' TERM; echo here; exec sleep 600");
        job.wait_for_start(subtask);
    }
    job.send(&ToStarter::KillAll);
    for subtask in 0..3 {
        assert_eq!(job.wait_for_end_and_stopped(subtask), (Outcome::Signalled(9), true));
    }
    job.wait_for_control_close();
    job.wait_end();
}

#[test]
fn ranks_die_when_the_starter_is_killed() {
    let mut job = StarterHarness::shell();
    for subtask in 0..4 {
        job.run(subtask, "trap '' TERM HUP; exec sleep 600");
    }
    let pids: Vec<i32> = (0..4).map(|subtask| job.wait_for_start(subtask) as i32).collect();
    job.starter.kill().unwrap();
    proc::until("the ranks' end", || pids.iter().all(|pid| !process::is_alive(*pid)));
}

#[test]
fn starter_survives_common_signals() {
    let mut job = StarterHarness::shell();
    for signal in [1, 2, 3, 13, 15] {
        dc_host::process::syscalls::signal_process(job.starter.pid, signal).unwrap();
    }
    assert_eq!(job.output_of("echo alive"), "alive\n");
}

#[test]
fn attempts_of_one_subtask_never_overlap() {
    let mut job = StarterHarness::shell();
    job.run(0, "exec sleep 600");
    job.wait_for_start(0);
    let mut again = shell_launch(0, "echo twice");
    again.attempt = dc_model::Attempt(2);
    job.launch(again);
    let first = job.wait_for(|m| match m {
        dc_model::wire::FromStarter::Started { .. } => Some(None),
        dc_model::wire::FromStarter::Ended(dc_model::wire::EndReport { attempt, outcome, .. }) => {
            Some(Some((attempt.0, *outcome)))
        }
        _ => None,
    });
    assert_eq!(first, Some((1, Outcome::Signalled(9))), "the older attempt ends before the newer one starts");
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Exited(0), false));
}

#[test]
fn invalid_message_ends_the_starter_and_its_ranks() {
    use std::io::Write;
    let mut job = StarterHarness::shell();
    job.run(0, "exec sleep 600");
    let pid = job.wait_for_start(0) as i32;
    job.starter.control.write_all(&[1, 0, 0, 0, 99]).unwrap();
    job.wait_end();
    assert!(!process::is_alive(pid));
}
