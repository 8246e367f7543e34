//! Work that a killed dcd leaves half done does not block the next dcd.
#![allow(clippy::unwrap_used)]

use crate::cluster::*;
use dc_model::Outcome;
use dc_model::cluster::node::ToNode;
use dc_node_client::client::{NodeAt, Stream, StreamEvent};
use dc_test_support::process::lives;
use std::process::Command;

/// Takes the 20 s for which output waits for a command that was attached.
#[test]
fn only_output_that_no_command_has_seen_keeps_a_starter() {
    let mut sched = Sched::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = Node::start(&sched, tmp.path());
    let (mut talk, register, _) = sched.settle(1);
    let [unread, read] = [(); 2].map(|()| {
        let job = TestJob::new(tmp.path());
        talk.open(&job);
        talk.order(job.uuid, &[shell(0, 1, "echo out")]);
        talk.ended(job.uuid, 0, 1);
        job.uuid
    });
    let mut stream = Stream::dial(&NodeAt::Local(register.address.into(), Vec::new()), read, None).unwrap();
    while !matches!(stream.wait(DEADLINE).unwrap().unwrap(), StreamEvent::Output { .. }) {}
    let note = node.state.join(format!("starters/{read}.read"));
    until("the attachment is noted", || note.exists());
    node.kill();
    drop((stream, talk));

    node.again();
    let (mut talk, ..) = sched.settle(1);
    let starters = [unread, read].map(|job| starter_of(&node.job(job)));
    talk.send(&ToNode::Close { job: unread, remove: true });
    talk.close(read, true);
    until("the starter and the note are gone", || !lives(starters[1]) && !note.exists());
    assert!(lives(starters[0]));
}

#[test]
fn a_starter_that_wins_the_lock_serves_the_job() {
    let mut sched = Sched::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = Node::start_with(&sched, tmp.path(), "n", "");
    let _first = sched.settle(1);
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

    let (mut talk, ..) = sched.settle(1);
    let job = TestJob::quiet(tmp.path());
    talk.open(&job);
    talk.order(job.uuid, &[shell(0, 1, "exit 7")]);
    assert_eq!(talk.ended(job.uuid, 0, 1).2, Outcome::Exited(7));
}
