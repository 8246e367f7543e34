//! The daemon is killed, or its disk fails: everything acknowledged is there, and what was not kept was not
//! acknowledged.

use crate::harness::*;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::{FromClient, ToClient};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Job ids of acknowledged submissions, by the number in their UUID.
type AcknowledgedJobs = BTreeMap<u64, u64>;

fn rounds(usual: u64) -> u64 {
    std::env::var("DC_TEST_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(usual)
}

/// Checks that each of these jobs is there once, under its number.
fn assert_jobs_present(daemon: &TestScheduler, acknowledged: &AcknowledgedJobs) {
    let mut client = daemon.client();
    let request = client.next_request_id();
    client.send(&FromClient::ListJobs { request, ids: Vec::new(), ended: true }).unwrap();
    let mut found = BTreeMap::new();
    loop {
        let ToClient::Jobs { jobs, last, .. } = client.next_reply().unwrap() else { panic!() };
        for job in jobs {
            assert!(found.insert(job.uuid, job.id).is_none(), "twice");
        }
        if last {
            break;
        }
    }
    for (n, id) in acknowledged {
        assert_eq!(found.get(&uuid(*n)), Some(id), "job {n} was acknowledged as {id}");
    }
    let mut ids: Vec<_> = found.values().collect();
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), found.len());
}

/// Submits until the daemon is gone; unanswered jobs are submitted again with the same key next time.
fn submit_until_gone(socket: &Path, acknowledged: &mut AcknowledgedJobs, next: &mut u64, stop: &AtomicBool) {
    let Ok(mut client) = TestSchedulerClient::connect(socket) else { return };
    while !stop.load(Ordering::SeqCst) {
        match client.submit(uuid(*next).0, &record(*next, 2)) {
            Ok(ToClient::Accepted { id, .. }) => {
                assert_eq!(*acknowledged.entry(*next).or_insert(id), id);
                *next += 2;
            }
            Ok(other) => panic!("{other:?}"),
            Err(_) => return,
        }
    }
}

#[test]
fn acknowledged_jobs_survive_kill_at_any_moment() {
    let mut daemon = TestScheduler::configured("");
    let (mut acknowledged, mut next) = ([AcknowledgedJobs::new(), AcknowledgedJobs::new()], [1, 2]);
    let mut all = AcknowledgedJobs::new();
    for round in 0..rounds(12) {
        daemon.start();
        assert_jobs_present(&daemon, &all);
        let socket = daemon.socket();
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            for (acknowledged, next) in acknowledged.iter_mut().zip(&mut next) {
                let (socket, stop) = (&socket, &stop);
                scope.spawn(move || submit_until_gone(socket, acknowledged, next, stop));
            }
            // A moment that differs from round to round; the test must pass for any.
            let at = Instant::now() + Duration::from_micros(3_000 + (round * 7919) % 60_000);
            while Instant::now() < at {
                std::hint::spin_loop();
            }
            daemon.kill();
            stop.store(true, Ordering::SeqCst);
        });
        acknowledged.iter().for_each(|acknowledged| all.extend(acknowledged));
    }
    daemon.start();
    assert_jobs_present(&daemon, &all);
    assert!(!all.is_empty());
    daemon.shut_down();
}

fn has_strace() -> bool {
    let asked = Command::new("strace").args(["-qq", "-e", "trace=none", "-o", "/dev/null", "true"]).status();
    let there = asked.is_ok_and(|status| status.success());
    if !there {
        dc_test_support::skip!("strace(1) is not there, or may not trace");
    }
    there
}

fn strace(what: &str) -> Vec<String> {
    ["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", what].map(str::to_owned).to_vec()
}

/// Submits jobs, runs some on a node, and cancels one. Fails when the daemon dies.
fn run_workload(
    daemon: &TestScheduler,
    acknowledged: &mut AcknowledgedJobs,
    cancelled: &mut bool,
) -> Result<(), String> {
    let mut client = TestSchedulerClient::connect(&daemon.socket())?;
    let mut submit = |n| {
        client.submit(uuid(n).0, &record(n, 2)).map(|answer| match answer {
            ToClient::Accepted { id, .. } => assert_eq!(*acknowledged.entry(n).or_insert(id), id),
            other => panic!("{other:?}"),
        })
    };
    (1..=2).try_for_each(&mut submit)?;
    let mut node = FakeClusterNode::try_connect(&daemon.socket(), registration("a", 1, 2), &[])?;
    node.send_heartbeat()?;
    node.run_subtasks(2)?;
    // The node works no more, so this job cannot complete before it is stopped.
    submit(3)?;
    let request = client.next_request_id();
    client.send(&FromClient::Stop { request, job: JobRef::Uuid(uuid(3)), reason: 6, signal: 0 })?;
    if matches!(client.next_reply()?, ToClient::Text { .. }) {
        *cancelled = true;
    }
    Ok(())
}

#[test]
fn acknowledged_jobs_survive_kill_at_every_syscall() {
    if !has_strace() {
        return;
    }
    // First counts the system calls.
    let counted = {
        let mut daemon = TestScheduler::configured("");
        let out = daemon.dir.join("calls");
        daemon.wrapper_command = ["strace", "-D", "-f", "-qq", "-o"].map(str::to_owned).to_vec();
        daemon.wrapper_command.push(out.display().to_string());
        daemon.start();
        run_workload(&daemon, &mut AcknowledgedJobs::new(), &mut false).unwrap();
        daemon.kill();
        std::fs::read_to_string(out).unwrap().lines().count() as u64
    };
    let points = rounds(40).min(counted);
    for point in 0..points {
        let at = 1 + point * counted / points;
        let mut daemon = TestScheduler::configured("");
        daemon.wrapper_command = strace(&format!("inject=all:signal=KILL:when={at}"));
        let (mut acknowledged, mut cancelled) = (AcknowledgedJobs::new(), false);
        if daemon.try_start() {
            let _ = run_workload(&daemon, &mut acknowledged, &mut cancelled);
        }
        daemon.kill();
        // A daemon killed while it made its directory has acknowledged nothing; the directory is made by
        // hand.
        daemon.wrapper_command = Vec::new();
        let state = daemon.dir.join("state");
        if !state.join("cluster").exists() {
            assert!(acknowledged.is_empty());
            let out = Command::new(env!("CARGO_BIN_EXE_dcsched")).arg("init").arg(&state).output().unwrap();
            assert!(out.status.success(), "call {at}: {}", String::from_utf8_lossy(&out.stderr));
        }
        daemon.start();
        assert_jobs_present(&daemon, &acknowledged);
        if cancelled {
            let mut client = daemon.client();
            let request = client.next_request_id();
            client.send(&FromClient::ListJobs { request, ids: vec![acknowledged[&3]], ended: true }).unwrap();
            let ToClient::Jobs { jobs, .. } = client.next_reply().unwrap() else { panic!() };
            assert!(["stopping", "cancelled"].contains(&jobs[0].state.word()), "call {at}: {:?}", jobs[0]);
        }
        let mut client = daemon.client();
        assert!(
            matches!(client.submit(uuid(9).0, &record(9, 1)), Ok(ToClient::Accepted { .. })),
            "call {at}"
        );
    }
}

#[test]
fn failed_sync_stops_daemon_without_acknowledging() {
    if !has_strace() {
        return;
    }
    for at in [4, 6, 9] {
        let mut daemon = TestScheduler::configured("");
        daemon.wrapper_command = strace(&format!("inject=fdatasync:error=EIO:when={at}+"));
        if !daemon.try_start() {
            continue;
        }
        let mut acknowledged = AcknowledgedJobs::new();
        let mut client = daemon.client();
        for n in 1.. {
            match client.submit(uuid(n).0, &record(n, 1)) {
                Ok(ToClient::Accepted { id, .. }) => {
                    acknowledged.insert(n, id);
                }
                Ok(other) => panic!("{other:?}"),
                Err(_) => break,
            }
        }
        assert_eq!(daemon.wait(), Some(1));
        let printed = daemon.wait_log("the journal has stopped");
        assert!(printed.starts_with("dcsched: "), "{printed}");
        daemon.wrapper_command = Vec::new();
        daemon.start();
        assert_jobs_present(&daemon, &acknowledged);
        assert!(
            TestSchedulerClient::connect(&daemon.socket())
                .unwrap()
                .submit(uuid(999).0, &record(999, 1))
                .is_ok()
        );
    }
}

/// A small disk; unmounted at the end.
struct TmpfsMount(std::path::PathBuf);

impl TmpfsMount {
    fn mount(at: &Path, size: &str) -> Option<Self> {
        std::fs::create_dir_all(at).unwrap();
        let options = format!("size={size},mode=0700");
        let done = Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(at).status();
        done.is_ok_and(|status| status.success()).then(|| Self(at.to_owned()))
    }
}

impl Drop for TmpfsMount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn full_disk_refuses_submissions_but_records_ends() {
    let mut daemon = TestScheduler::configured("");
    let state = daemon.dir.join("state");
    let Some(disk) = TmpfsMount::mount(&state, "80m") else {
        dc_test_support::skip!("a small disk cannot be mounted here (root can)");
        return;
    };
    daemon.start();
    let mut client = daemon.client();
    let first = client.submit_ok(&record(1, 2));
    // Another file takes nearly all of the space.
    let filler = state.join("..").canonicalize().unwrap().join("state/filler");
    {
        use std::io::Write;
        let mut file = std::fs::File::create(&filler).unwrap();
        let piece = vec![1; 1 << 20];
        while file.write_all(&piece).is_ok() {}
    }
    let mut big = record(2, 1);
    big.env = (0..8).map(|i| format!("V{i}={}", "x".repeat(100_000)).into_bytes()).collect();
    let mut taken = AcknowledgedJobs::from([(1, first)]);
    let refused = loop {
        big.uuid = uuid(100 + taken.len() as u64);
        match client.submit(big.uuid.0, &big).unwrap() {
            ToClient::Accepted { id, .. } => drop(taken.insert(100 + taken.len() as u64, id)),
            ToClient::Refused { text, .. } => break text,
            other => panic!("{other:?}"),
        }
        assert!(taken.len() < 200, "the disk is never full");
    };
    assert!(refused.contains("disk is full"), "{refused}");
    assert_eq!(client.submit_ok(&record(1, 2)), first, "what was taken is answered all the same");
    // Running work can end, and a cancel is accepted.
    let request = client.next_request_id();
    client.send(&FromClient::Stop { request, job: JobRef::Uuid(uuid(101)), reason: 6, signal: 0 }).unwrap();
    assert!(matches!(client.next_reply().unwrap(), ToClient::Text { .. }));
    std::fs::remove_file(&filler).unwrap();
    daemon.wait_log("space for the journal again");
    big.uuid = uuid(5000);
    taken.insert(5000, client.submit_ok(&big));
    daemon.kill();
    daemon.start();
    assert_jobs_present(&daemon, &taken);
    daemon.kill();
    drop(disk);
}

#[test]
fn daemon_writes_snapshot_and_restarts_from_it() {
    let mut daemon = TestScheduler::started("");
    let mut client = daemon.client();
    let mut acknowledged = AcknowledgedJobs::new();
    let mut big = record(1, 1);
    big.env = (0..8).map(|i| format!("V{i}={}", "x".repeat(100_000)).into_bytes()).collect();
    for n in 1..=40 {
        big.uuid = uuid(n);
        acknowledged.insert(n, client.submit_ok(&big));
    }
    daemon.wait_log("snapshot");
    daemon.kill();
    assert!(daemon.dump().starts_with("snapshot.000002"), "{}", &daemon.dump()[..100]);
    daemon.start();
    assert_jobs_present(&daemon, &acknowledged);
    // A submission longer than a record of the journal.
    big.uuid = uuid(99);
    big.env = (0..40).map(|i| format!("V{i}={}", "x".repeat(100_000)).into_bytes()).collect();
    acknowledged.insert(99, daemon.client().submit_ok(&big));
    daemon.kill();
    daemon.start();
    assert_jobs_present(&daemon, &acknowledged);
}

/// A client that kept an outdated address could fetch neither output nor results from that node.
#[test]
fn node_rows_reach_a_subscriber_in_order_on_a_slow_disk() {
    if !has_strace() {
        return;
    }
    let mut daemon = TestScheduler::configured("");
    let config = daemon.dir.join("dc.toml");
    let with_long_lease = std::fs::read_to_string(&config).unwrap().replace("\"2s\"", "\"60s\"");
    std::fs::write(config, with_long_lease).unwrap();
    daemon.wrapper_command = strace("inject=fdatasync:delay_enter=300000");
    daemon.start();
    let mut client = daemon.client();
    client.submit_ok(&record(1, 1));
    let _before = daemon.node("n1", 1);

    // The answer to the attach waits until the submission before it is on disk.
    let submit = FromClient::Submit {
        request: 2,
        key: uuid(2).0,
        resource_request: Box::new(resource_request()),
        record: dc_spool::job::encode(&record(2, 1)),
    };
    client.send(&submit).unwrap();
    client.send(&FromClient::Attach { request: 3, job: JobRef::Uuid(uuid(1)), after: 0 }).unwrap();
    client.send(&FromClient::ListNodes { request: 4 }).unwrap();
    let mut addresses = Vec::new();
    let mut _after = None;
    let until = Instant::now() + DEADLINE;
    while addresses.len() < 2 {
        assert!(Instant::now() < until, "the subscriber got only {addresses:?}");
        match client.receive().unwrap() {
            ToClient::Nodes { request: 4, .. } => {
                let mut moved = registration("n1", 1, 1);
                moved.address = "127.0.0.1:8".to_owned();
                _after = Some(FakeClusterNode::try_connect(&daemon.socket(), moved, &[]).unwrap());
            }
            ToClient::Nodes { nodes, .. } => addresses.push(nodes[0].address.clone()),
            _ => {}
        }
        addresses.dedup();
    }
    assert_eq!(addresses, ["127.0.0.1:7", "127.0.0.1:8"]);
}
