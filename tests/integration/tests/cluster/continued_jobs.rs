//! `dcrun --continue` in a cluster: the job resumes from its directory, however its last run ended.

use dc_integration::hosts::Inside;
use dc_integration::wait::until;
use dc_integration::{Cluster, Job, Ledger, Plan};
use nix::sys::signal::Signal;
use std::time::Duration;

const SUBTASKS: u32 = 12;

/// The subtasks of all attempts that have computed to the end.
fn computed(ledger: &Ledger) -> Vec<u32> {
    ledger.entries().iter().filter(|entry| entry.has_ended).map(|entry| entry.subtask).collect()
}

fn until_more(ledger: &Ledger) {
    let before = computed(ledger).len();
    until("a computed subtask and a running one", || {
        let entries = ledger.entries();
        (computed(ledger).len() > before && entries.iter().any(|entry| !entry.has_ended)).then_some(())
    });
}

#[test]
fn a_job_goes_on_from_its_directory() {
    let Some(cluster) = Cluster::start("a job that goes on from its directory", Plan::new(2, 2)) else {
        return;
    };
    let ledger = Ledger::new(cluster.net.shared().join("ledger"));
    let job = Job::new("ocean", SUBTASKS, 100);
    let directory = cluster.net.shared().join("ocean.job");
    let start = |options: &str| -> Inside {
        job.start(&cluster, 0, &format!("-n 4 {options} --continue {}", directory.display()))
    };

    let first = start("");
    until_more(&ledger);
    let second = start("").finish().ends_with(75);
    assert!(second.err.contains("in use"), "{second:?}");
    first.signal(Signal::SIGTERM);
    let first = first.finish().ends_with(143);
    assert!(first.err.contains("ocean.job"), "{first:?}");

    let kept = computed(&ledger);

    // dcrun is killed: the scheduler has the job until it is cancelled.
    let killed = start("");
    until_more(&ledger);
    killed.signal(Signal::SIGKILL);
    let _ = killed.finish();
    let files = || std::fs::read_dir(&directory).unwrap().count();
    let before = files();
    let refused = start("").finish().ends_with(75);
    assert_eq!(files(), before, "no segment of the journal is begun");
    assert!(refused.err.contains("--attach"), "{refused:?}");
    let _ = cluster.ask(0, "dccancel").words("--me").run().ends_with(0);
    cluster.all_end(1, Duration::from_secs(30));

    // On one machine, and back.
    let here = start("--local");
    until_more(&ledger);
    here.signal(Signal::SIGTERM);
    let _ = here.finish().ends_with(143);

    job.is_done(&cluster, start(""));
    assert!(!directory.exists());
    ledger.is_right();
    let all = computed(&ledger);
    let is_once = |subtask: &u32| all.iter().filter(|other| *other == subtask).count() == 1;
    assert!(kept.iter().all(is_once), "{kept:?} are computed again: {all:?}");
    cluster.ends_clean();
}
