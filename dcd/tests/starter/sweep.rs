//! Cleanup of processes that are left when starter and dcrun were killed. Each test runs one of the parts below in a
//! process of its own, because orphans are adopted by whole processes.

use crate::harness::{StarterHarness, proc};
use dc_test_support::process;
use std::path::Path;
use std::process::{Command, Stdio};

const ESCAPE: &str = "setsid sh -c '(sh -c \"echo \\$\\$ > escaped; exec sleep 600\") & exit 0' & wait; \
                      while ! test -s escaped; do sleep 0.01; done; exec sleep 600";

fn part(name: &str, dir: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &format!("sweep::{name}"), "--ignored", "--nocapture"]);
    command.env("SWEEP_DIR", dir).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn sweep_dir() -> std::path::PathBuf {
    std::env::var_os("SWEEP_DIR").expect("run by another test").into()
}

fn escaped_rank(job: &mut StarterHarness) -> i32 {
    job.run(0, ESCAPE);
    proc::number_in(&job.dir.path().join("escaped"))
}

#[test]
#[ignore = "run by another test, in a process of its own"]
fn part_starter_shot() {
    dc_host::sweep::become_subreaper().unwrap();
    let mut keep = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let mut job = StarterHarness::shell();
    let escaped = escaped_rank(&mut job);
    job.starter.kill().unwrap();
    job.starter.wait().unwrap();
    let keep_pid = nix::unistd::Pid::from_raw(keep.id() as i32);
    let swept = dc_host::sweep::kill_descendants(&[keep_pid]).unwrap();
    assert!(swept >= 1 && !process::is_alive(escaped));
    assert!(process::is_alive(keep_pid.as_raw()), "what is to be kept is kept");
    drop(keep.stdin.take());
    keep.wait().unwrap();
    assert_eq!(dc_host::sweep::kill_descendants(&[]).unwrap(), 0);
}

#[test]
fn orphans_of_a_killed_starter_are_killed() {
    let dir = tempfile::tempdir().unwrap();
    let output = part("part_starter_shot", dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
#[ignore = "run by another test, in a process of its own"]
fn part_waits_to_be_shot() {
    let mut job = StarterHarness::shell();
    let escaped = escaped_rank(&mut job);
    let words = format!("{} {} {escaped}\n", job.uuid, job.starter.pid);
    std::fs::write(sweep_dir().join("words.new"), words).unwrap();
    std::fs::rename(sweep_dir().join("words.new"), sweep_dir().join("words")).unwrap();
    loop {
        std::thread::park();
    }
}

#[test]
fn processes_outliving_starter_and_dcrun_are_found_by_job_uuid() {
    let dir = tempfile::tempdir().unwrap();
    let mut dcrun = part("part_waits_to_be_shot", dir.path()).spawn().unwrap();
    let file = dir.path().join("words");
    proc::until("the other to be ready", || file.exists());
    let words = std::fs::read_to_string(file).unwrap();
    let words: Vec<&str> = words.split_whitespace().collect();
    let (starter, escaped): (i32, i32) = (words[1].parse().unwrap(), words[2].parse().unwrap());
    // Stopped first, so that it cannot notice the end of the other.
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(starter), nix::sys::signal::Signal::SIGSTOP).unwrap();
    proc::until("the starter to be stopped", || process::state(starter) == Some('T'));
    dcrun.kill().unwrap();
    dcrun.wait().unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(starter), nix::sys::signal::Signal::SIGKILL).unwrap();
    proc::until("the starter's end", || !process::is_alive(starter));
    assert!(process::is_alive(escaped), "nobody's child any more");
    let job = dc_model::JobUuid::parse(words[0]).unwrap();
    assert!(dc_host::sweep::kill_job_processes(job).unwrap() >= 1);
    assert!(!process::is_alive(escaped));
    assert_eq!(proc::job_pids(job), [0; 0]);
    assert_eq!(dc_host::sweep::kill_job_processes(job).unwrap(), 0);
}

#[test]
fn cleanup_searches_only_after_a_starter_crash() {
    let dir = tempfile::tempdir().unwrap();
    let job = dc_model::JobUuid(std::array::from_fn(|i| (std::process::id() >> (i % 4 * 8)) as u8 ^ 0x77));
    let mut left = Command::new("sleep");
    left.arg("600").env("DC_JOB_UUID", job.to_string()).env("DC_SPOOL", dir.path());
    let mut left = left.spawn().unwrap();
    // Without a lock file the starter ended regularly: no processes are searched for.
    assert_eq!(dc_starter::client::clean_up_dead_starter(job, dir.path()).unwrap(), 0);
    assert!(left.try_wait().unwrap().is_none());
    std::fs::write(dir.path().join(dc_starter::client::LOCK_FILE), "").unwrap();
    assert_eq!(dc_starter::client::clean_up_dead_starter(job, dir.path()).unwrap(), 1);
    left.wait().unwrap();
}
