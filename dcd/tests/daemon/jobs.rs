//! A node's daemon and its scheduler: jobs from their opening to their closing.

use crate::cluster::*;
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::wire::{EndReport, FromStarter, ToStarter};
use dc_model::{Attempt, Outcome, SubtaskId};
use dc_test_support::process::is_alive;

#[test]
fn job_opens_runs_and_closes() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::quiet(tmp.path());
    session.open(&job);
    // Opened twice, and given orders before the node has confirmed the opening.
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "test -d \"$DC_SPOOL/ckpt\" && exit 3"), shell(1, 1, "exit 0")]);
    let mut seen = Vec::new();
    while seen.len() < 2 {
        let (starter, seq, report) = session.report(job.uuid);
        if let FromStarter::Ended(EndReport { subtask, outcome, .. }) = report {
            seen.push((subtask.0, outcome));
        }
        session.send(&ToNode::Acknowledge { job: job.uuid, starter, seq });
    }
    seen.sort_unstable_by_key(|(subtask, _)| *subtask);
    assert_eq!(seen, [(0, Outcome::Exited(3)), (1, Outcome::Exited(0))]);
    let dir = node.job_dir(job.uuid);
    for name in ["job", "ckpt", "result", "starter.sock"] {
        assert!(dir.join(name).exists(), "{name}");
    }
    use std::os::unix::fs::PermissionsExt;
    assert_eq!(dir.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    let starter = starter_of(&dir);
    session.close(job.uuid, true);
    assert!(!dir.exists());
    until("the starter's end", || !is_alive(starter));
    // Closing it again changes nothing.
    session.close(job.uuid, true);
}

#[test]
fn a_launch_that_waits_for_its_starter_can_be_stopped() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "exec sleep 1000")]);
    session.wait_for_start(job.uuid, 0, 1);
    // The next starter has to wait for the end of this one, as it does for a disk that hangs.
    session.send(&ToNode::Close { job: job.uuid, remove: false, is_removed_later: false });
    session.open(&job);
    session.order(job.uuid, &[shell(1, 1, "exit 0")]);
    let stop = |subtask| ToStarter::Stop { subtask: SubtaskId(subtask), attempt: Attempt(1), signal: 15 };
    session.order(job.uuid, &[stop(1)]);
    assert_eq!(session.wait_for_end(job.uuid, 1, 1).2, Outcome::Signalled(15));
    node.signal(nix::sys::signal::Signal::SIGUSR1);
    node.wait();
}

#[test]
fn reopened_job_keeps_its_files() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::quiet(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "mkdir $DC_SPOOL/ckpt/00000007")]);
    let (first, seq, outcome) = session.wait_for_end(job.uuid, 0, 1);
    assert_eq!(outcome, Outcome::Exited(0));
    session.send(&ToNode::Acknowledge { job: job.uuid, starter: first, seq });
    session.close(job.uuid, false);
    assert!(node.job_dir(job.uuid).join("job").exists());
    // Closed and reopened immediately.
    session.send(&ToNode::Close { job: job.uuid, remove: false, is_removed_later: false });
    session.open(&job);
    session.order(job.uuid, &[shell(0, 2, "test -d $DC_SPOOL/ckpt/00000007")]);
    assert_eq!(session.next(), FromNode::Closed { job: job.uuid, asked: true, is_unused: false });
    let (second, _, outcome) = session.wait_for_end(job.uuid, 0, 2);
    assert_eq!(outcome, Outcome::Exited(0));
    assert!(second > first, "starters' numbers rise");
}

#[test]
fn failed_open_is_reported_and_leaves_no_files() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let cannot = |session: &mut FakeSchedulerSession| match session.next() {
        FromNode::CannotOpen { why, .. } => why,
        other => panic!("{other:?}"),
    };
    // A job of another user.
    let mut job = NodeTestJob::quiet(tmp.path());
    job.uid += 1;
    session.open(&job);
    assert!(cannot(&mut session).contains("runs everything as user"));
    // An invalid job record, and the record of another job.
    let job = NodeTestJob::quiet(tmp.path());
    let ToNode::Open { job: uuid, id, uid, hello, .. } = job.open() else { panic!() };
    session.send(&ToNode::Open { job: uuid, id, uid, record: vec![1, 2, 3], hello: hello.clone() });
    assert!(cannot(&mut session).contains("job record cannot be used"));
    let record = dc_spool::job::encode(&NodeTestJob::quiet(tmp.path()).record());
    session.send(&ToNode::Open { job: uuid, id, uid, record, hello });
    assert!(cannot(&mut session).contains("another job's"));
    assert_eq!(std::fs::read_dir(node.state.join("jobs")).unwrap().count(), 0);
    // The job can still be opened after these failures.
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "exit 0")]);
    assert_eq!(session.wait_for_end(job.uuid, 0, 1).2, Outcome::Exited(0));
}

#[test]
fn launches_stay_within_the_nodes_cpus() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    let job = NodeTestJob::quiet(tmp.path());
    session.open(&job);
    let mut bad = shell(0, 1, "exit 0");
    let mut good = shell(1, 1, "exit 0");
    if let (ToStarter::Launch(bad), ToStarter::Launch(good)) = (&mut bad, &mut good) {
        bad.cpus = register.topology.cpus().iter().chain([9999]).collect();
        good.cpus = register.topology.cores[0].cpus.clone();
    }
    session.order(job.uuid, &[bad, good]);
    let (_, seq, outcome) = session.wait_for_end(job.uuid, 0, 1);
    assert!(matches!(outcome, Outcome::NotLaunched { .. }), "{outcome:?}");
    assert_eq!(seq, 0, "nobody keeps it");
    assert_eq!(session.wait_for_end(job.uuid, 1, 1).2, Outcome::Exited(0));
}

#[test]
fn job_runs_over_tls_with_pinned_keys() {
    let mut sched = FakeNodeScheduler::tls();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::quiet(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "exit 7")]);
    assert_eq!(session.wait_for_end(job.uuid, 0, 1).2, Outcome::Exited(7));
}

#[test]
fn synthetic_bindings_are_exported_but_not_applied() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let _node =
        DcdProcess::start_with(&sched, tmp.path(), "a", "topology = \"synthetic:package:2 core:32 pu:1\"");
    let (mut session, register, _) = sched.accept_and_settle(1);
    assert!(register.synthetic);
    assert_eq!((register.topology.cores.len(), register.packages), (64, 2));
    let job = NodeTestJob::quiet(tmp.path());
    session.open(&job);
    let mut launch = shell(0, 1, "echo $DC_CPUS > told; grep Cpus_allowed_list /proc/self/status > bound");
    if let ToStarter::Launch(launch) = &mut launch {
        launch.cpus = [40, 41].into_iter().collect();
    }
    session.order(job.uuid, &[launch]);
    loop {
        match session.report(job.uuid).2 {
            FromStarter::BindingChanged { .. } | FromStarter::Notice { .. } => {
                panic!("nothing was to be bound")
            }
            FromStarter::Ended(EndReport { outcome, .. }) => break assert_eq!(outcome, Outcome::Exited(0)),
            _ => {}
        }
    }
    let read = |file: &str| std::fs::read_to_string(tmp.path().join(file)).unwrap();
    assert_eq!(read("told").trim(), "40,41");
    let own = std::fs::read_to_string("/proc/self/status").unwrap();
    assert!(own.contains(read("bound").trim()), "{}", read("bound"));
}

/// Unmounts a file system when dropped.
struct TmpfsMountGuard(std::path::PathBuf);

impl Drop for TmpfsMountGuard {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

#[test]
fn full_disk_is_reported_and_leaves_no_files() {
    if !nix::unistd::geteuid().is_root() {
        dc_test_support::skip!("only root can mount a small file system for it");
        return;
    }
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let jobs = tmp.path().join("small");
    std::fs::create_dir(&jobs).unwrap();
    let flags = nix::mount::MsFlags::empty();
    let mounted = nix::mount::mount(Some("tmpfs"), &jobs, Some("tmpfs"), flags, Some("size=8m,mode=0700"));
    if let Err(errno) = mounted {
        dc_test_support::skip!("nothing can be mounted here: {errno}");
        return;
    }
    let _mounted = TmpfsMountGuard(jobs.clone());
    let _node = DcdProcess::start_with(&sched, tmp.path(), "a", &format!("spool = {jobs:?}"));
    let (mut session, ..) = sched.accept_and_settle(1);
    std::fs::write(jobs.join("filler"), vec![0; (8 << 20) - (40 << 10)]).unwrap();
    let job = NodeTestJob::quiet(tmp.path());
    session.open(&job);
    assert!(matches!(session.next(), FromNode::Unhealthy { reason } if reason.starts_with("disk full")));
    let why = match session.next() {
        FromNode::CannotOpen { why, .. } => why,
        other => panic!("{other:?}"),
    };
    assert!(why.to_lowercase().contains("space"), "{why}");
    let left: Vec<_> = std::fs::read_dir(&jobs).unwrap().map(|e| e.unwrap().file_name()).collect();
    assert_eq!(left, ["filler"]);
    // With free space the job opens.
    std::fs::remove_file(jobs.join("filler")).unwrap();
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "exit 0")]);
    assert_eq!(session.wait_for_end(job.uuid, 0, 1).2, Outcome::Exited(0));
    // `DcdProcess` ends only the starters in its default spool, and a starter does not notice the lazy unmount.
    let starter = starter_of(&jobs.join(job.uuid.to_string()));
    session.close(job.uuid, true);
    until("the starter's end", || !is_alive(starter));
}
