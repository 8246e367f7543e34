//! `dcrun --continue` in a cluster: the job resumes from its directory, however its last run ended.

use dc_integration::hosts::HostProcess;
use dc_integration::wait::until;
use dc_integration::{ClusterSpec, Ledger, LedgerJob, TestCluster};
use nix::sys::signal::Signal;
use std::time::Duration;

/// So many that three interrupted runs on a busy machine do not finish the job, after which it would begin anew.
const SUBTASKS: u32 = 28;
const STEPS: u64 = 100;

/// The subtasks of all attempts that have computed to the end.
fn completed_subtasks(ledger: &Ledger) -> Vec<u32> {
    ledger.entries().iter().filter(|entry| entry.has_ended).map(|entry| entry.subtask).collect()
}

fn wait_for_progress(ledger: &Ledger) {
    let before = completed_subtasks(ledger).len();
    until("a computed subtask and a running one", || {
        let entries = ledger.entries();
        (completed_subtasks(ledger).len() > before && entries.iter().any(|entry| !entry.has_ended))
            .then_some(())
    });
}

#[test]
fn cluster_job_continues_from_its_directory() {
    let Some(cluster) = TestCluster::start("a job that goes on from its directory", ClusterSpec::new(2, 2))
    else {
        return;
    };
    let ledger = Ledger::new(cluster.net.shared_dir().join("ledger"));
    let job = LedgerJob::new("ocean", SUBTASKS, STEPS);
    let directory = cluster.net.shared_dir().join("ocean.job");
    let start = |options: &str| -> HostProcess {
        job.start(&cluster, 0, &format!("-n 4 {options} --continue {}", directory.display()))
    };

    let first = start("");
    until("a rank's second subtask", || (ledger.entries().len() > 4).then_some(()));
    let second = start("").finish().assert_status(75);
    assert!(second.stderr.contains("in use"), "{second:?}");
    first.signal(Signal::SIGTERM);
    let first = first.finish().assert_status(143);
    assert!(first.stderr.contains("ocean.job"), "{first:?}");

    let (kept, stopped_ns) = (completed_subtasks(&ledger), Ledger::now_ns());

    // dcrun is killed: the scheduler has the job until it is cancelled.
    let killed = start("");
    wait_for_progress(&ledger);
    killed.signal(Signal::SIGKILL);
    let _ = killed.finish();
    let files = || std::fs::read_dir(&directory).unwrap().count();
    let before = files();
    let refused = start("").finish().assert_status(75);
    assert_eq!(files(), before, "no segment of the journal is begun");
    assert!(refused.stderr.contains("--attach"), "{refused:?}");
    let _ = cluster.command(0, "dccancel").args("--me").run().assert_status(0);
    cluster.wait_for_all_jobs(1, Duration::from_secs(30));

    // On one machine, and back.
    let here = start("--local");
    wait_for_progress(&ledger);
    here.signal(Signal::SIGTERM);
    let _ = here.finish().assert_status(143);

    job.assert_completes(&cluster, start(""));
    assert!(!directory.exists());
    ledger.assert_consistent();
    // A kernel that is stopped between its last step and its exit starts again, from its last checkpoint.
    let mut again = ledger.entries();
    again.retain(|entry| entry.start_ns > stopped_ns && kept.contains(&entry.subtask));
    assert!(again.iter().all(|entry| entry.restart_step == STEPS), "computed again: {again:?}");
    assert!(kept.iter().any(|subtask| again.iter().all(|entry| entry.subtask != *subtask)), "{again:?}");
    cluster.assert_clean_shutdown();
}
