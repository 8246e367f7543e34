//! Launches: what ran, with which arguments, how it ended, and at which stage a failed launch failed.

use crate::harness::{StarterHarness, shell_launch};
use dc_model::{LaunchStage, Outcome};

#[test]
fn rank_runs_and_its_outcome_is_reported() {
    let mut job = StarterHarness::shell();
    job.run(3, "echo out; echo err >&2; exit 7");
    assert!(job.wait_for_start(3) > 1);
    assert_eq!(job.wait_for_end(3), Outcome::Exited(7));
    assert_eq!(job.text(3, false), "out\n");
    job.run(4, "kill -9 $$");
    assert_eq!(job.wait_for_end(4), Outcome::Signalled(9));
    job.run(5, "kill -34 $$");
    assert_eq!(job.wait_for_end(5), Outcome::Signalled(34));
}

#[test]
fn launch_failure_reports_stage_and_errno() {
    let refused = |program: &str| {
        let mut job = StarterHarness::with(|hello| hello.program = program.as_bytes().to_vec());
        job.run(0, "");
        job.wait_for_end(0)
    };
    let at = |stage, errno| Outcome::NotLaunched { stage, errno };
    assert_eq!(refused("/nowhere/kernel"), at(LaunchStage::Exec, nix::libc::ENOENT));
    assert_eq!(refused("/nowhere/kernel").exit_status(), 127);
    assert_eq!(refused("/etc/passwd"), at(LaunchStage::Exec, nix::libc::EACCES));
    assert_eq!(refused("/etc").exit_status(), 126);
    let mut job = StarterHarness::with(|hello| hello.cwd = b"/nowhere".to_vec());
    job.run(0, "");
    assert_eq!(job.wait_for_end(0), at(LaunchStage::Directory, nix::libc::ENOENT));
    job.launch(shell_launch(1, ""));
    assert_eq!(job.wait_for_end(1), at(LaunchStage::Directory, nix::libc::ENOENT));
}
