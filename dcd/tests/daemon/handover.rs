//! Work that a killed dcd leaves half done does not block the next dcd.

use crate::cluster::*;
use dc_model::Outcome;
use dc_model::cluster::node::ToNode;
use dc_node_client::client::{JobStreamClient, JobStreamEvent, NodeDialTarget};
use dc_test_support::process::is_alive;
use std::process::Command;

/// Takes the 20 s for which output waits for a command that was attached.
#[test]
fn only_unread_output_keeps_a_starter_alive() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    let [unread, read] = [(); 2].map(|()| {
        let job = NodeTestJob::new(tmp.path());
        session.open(&job);
        session.order(job.uuid, &[shell(0, 1, "echo out")]);
        session.wait_for_end(job.uuid, 0, 1);
        job.uuid
    });
    let mut stream =
        JobStreamClient::dial(&NodeDialTarget::Local(register.address.into()), read, None).unwrap();
    while !matches!(stream.wait(DEADLINE).unwrap().unwrap(), JobStreamEvent::Output { .. }) {}
    let marker = node.state.join(format!("starters/{read}.read"));
    until("the attachment is noted", || marker.exists());
    node.kill();
    drop((stream, session));

    node.restart();
    let (mut session, ..) = sched.accept_and_settle(1);
    let starters = [unread, read].map(|job| starter_of(&node.job_dir(job)));
    session.send(&ToNode::Close { job: unread, remove: true, is_removed_later: false });
    session.close(read, true);
    until("the starter and the note are gone", || !is_alive(starters[1]) && !marker.exists());
    assert!(is_alive(starters[0]));
}

#[test]
fn a_starter_that_wins_the_lock_serves_the_job() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start_with(&sched, tmp.path(), "n", "");
    let _first = sched.accept_and_settle(1);
    node.kill();
    // The first of the two starters stands for that of a dcd that has died.
    let (text, twice) = (tmp.path().join("text"), tmp.path().join("twice"));
    let start = format!("'{}' \"$@\"\n", env!("CARGO_BIN_EXE_dc-starter"));
    std::fs::write(&text, format!("#!/bin/sh\n{start}{start}")).unwrap();
    assert!(Command::new("install").args([&text, &twice]).status().unwrap().success());
    node.child = Command::new(env!("CARGO_BIN_EXE_dcd"))
        .args(["run", "--name", "n", "--config"])
        .arg(tmp.path().join("n.toml"))
        .env("DC_STARTER", twice)
        .spawn()
        .unwrap();

    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::quiet(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "exit 7")]);
    assert_eq!(session.wait_for_end(job.uuid, 0, 1).2, Outcome::Exited(7));
}
