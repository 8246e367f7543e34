//! A node's daemon and its scheduler: registration, and messages that are refused.

use crate::cluster::*;
use dc_model::cluster::node::FromNode;
use dc_model::wire::ToStarter;
use nix::sys::signal::Signal;
use std::time::Duration;

#[test]
fn node_registers_and_sends_heartbeats() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, reported) = sched.accept_and_settle(3);
    assert_eq!(reported, Vec::<FromNode>::new());
    assert_eq!((register.name.as_str(), register.incarnation.start_count, register.epoch_seen), ("a", 1, 0));
    assert!(!register.topology.cores.is_empty() && register.total_threads >= 1 && register.packages >= 1);
    assert_ne!(register.incarnation.boot_id, [0; 16]);
    while session.heartbeats < 3 {
        session.idle(Duration::from_millis(50));
    }
    node.signal(Signal::SIGTERM);
    assert_eq!(node.wait().code(), Some(0));
    node.restart();
    let (_, register) = sched.accept();
    assert_eq!((register.incarnation.start_count, register.epoch_seen), (2, 3));
}

#[test]
fn an_older_scheduler_is_refused() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    drop(sched.accept_and_settle(5));
    let (mut session, register) = sched.accept();
    assert_eq!(register.epoch_seen, 5);
    session.epoch = 4;
    session.welcome();
    assert!(session.wait_for_close().contains("epoch is 4"));
    node.wait_for_log("runs from an old copy of its state");
    // Orders that arrive together with the refused welcome are not executed either.
    let (mut session, _) = sched.accept();
    session.epoch = 4;
    session.welcome();
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    session.wait_for_close();
    assert!(!node.job_dir(job.uuid).exists());
    let _ = sched.accept_and_settle(5);
}

#[test]
fn invalid_scheduler_messages_are_rejected_without_effect() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let job = NodeTestJob::new(tmp.path());
    let open = job.open();
    let refused = |sched: &mut FakeNodeScheduler, kind: u8, body: &[u8], why: &str| {
        let (mut session, ..) = sched.accept_and_settle(1);
        session.send_raw(kind, body);
        session.wait_for_close();
        node.wait_for_log(why);
        assert!(!node.job_dir(job.uuid).exists());
    };
    // An unknown kind, a kind that only nodes send, an unknown message, a truncated body.
    refused(&mut sched, 0x2f, &[], "unknown kind 0x2f");
    refused(&mut sched, 0x10, &[0; 32], "unknown kind 0x10");
    refused(&mut sched, open.kind(), &[0x7f], "has an invalid field");
    refused(&mut sched, open.kind(), &open.body()[..9], "ends too early");
    // A message that only the node may send to its starter.
    let (mut session, ..) = sched.accept_and_settle(1);
    session.order(job.uuid, &[shell(0, 1, "exit 0"), ToStarter::Lease { until_boottime_ns: u64::MAX }]);
    session.wait_for_close();
    node.wait_for_log("only its own node may give");
    // An order before the welcome.
    let (mut session, _) = sched.accept();
    session.open(&job);
    session.wait_for_close();
    node.wait_for_log("before accepting this node");
    assert!(!node.job_dir(job.uuid).exists());
}

#[test]
fn second_dcd_cannot_use_the_same_state_directory() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let _session = sched.accept_and_settle(1);
    let mut other = DcdProcess::start(&sched, tmp.path());
    assert_eq!(other.wait().code(), Some(125));
    other.wait_for_log(&format!("in use by another dcd (process {})", node.pid()));
    // Dropping the second dcd ends nothing of the first one's.
}

#[test]
fn sighup_applies_reloadable_settings() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start_with(&sched, tmp.path(), "a", "memory = \"1G\"");
    let (_session, register, _) = sched.accept_and_settle(1);
    assert_eq!(register.memory_max_bytes, 1 << 30);
    let config = tmp.path().join("a.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, text.replace("1G", "oops")).unwrap();
    node.signal(Signal::SIGHUP);
    node.wait_for_log("the configuration was not reloaded");
    std::fs::write(&config, text.replace("1G", "2G") + "cpus = \"0\"\n").unwrap();
    node.signal(Signal::SIGHUP);
    node.wait_for_log("to take effect when dcd is started again: node.cpus");
    let (_session, register, _) = sched.accept_and_settle(1);
    assert_eq!(register.memory_max_bytes, 2 << 30);
}
