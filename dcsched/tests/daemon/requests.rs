//! The daemon as nodes and commands see it: the course of a job, permissions, restarts.

use crate::harness::*;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::node::HeldAttempt;
use dc_model::cluster::{FromClient, NodeState, ToClient, cron};
use dc_model::wire::{AttemptLaunch, FromStarter};
use dc_model::{Outcome, Record};
use std::time::{Duration, Instant};

/// Attaches to a job; returns the number of the first decision that will come.
fn attach(client: &mut TestSchedulerClient, id: u64) -> u64 {
    let request = client.next_request_id();
    client.send(&FromClient::Attach { request, job: JobRef::Id(id), after: 0 }).unwrap();
    match client.receive().unwrap() {
        ToClient::Attached { request: of, seq, .. } if of == request => seq + 1,
        other => panic!("{other:?}"),
    }
}

/// Follows a job to its end; returns its decisions and its status.
fn follow(client: &mut TestSchedulerClient, id: u64) -> (Vec<Record>, u8) {
    let next = attach(client, id);
    collect_until_end(client, next)
}

/// Follows an attached job to its end, from decision `next` on.
fn collect_until_end(client: &mut TestSchedulerClient, mut next: u64) -> (Vec<Record>, u8) {
    let mut records = Vec::new();
    loop {
        match client.receive().unwrap() {
            ToClient::Records { job, first_seq, records: batch, durable_seq } => {
                assert_eq!(first_seq, next, "decisions come in their order, none twice");
                next += batch.len() as u64;
                assert!(durable_seq < next);
                let decoded =
                    batch.iter().map(|it| dc_spool::journal::from_payload(it.kind, &it.payload).unwrap());
                records.extend(decoded);
                client.send(&FromClient::AckRecords { job, seq: next - 1 }).unwrap();
            }
            ToClient::Ended { status, .. } => return (records, status),
            ToClient::Report { .. } | ToClient::Nodes { .. } => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn job_completes_on_two_nodes() {
    let daemon = TestScheduler::started("");
    let mut client = daemon.client();
    let job = record(1, 6);
    let id = client.submit_ok(&job);
    // Attach before a node registers: a late subscriber gets a state instead of the first decisions.
    let next = attach(&mut client, id);
    let mut nodes: Vec<_> = ["a", "b"].into_iter().map(|name| daemon.node(name, 2)).collect();
    assert_eq!(nodes[0].lease_ms, 2000);
    let subscriber = std::thread::spawn(move || collect_until_end(&mut client, next));
    let ran = std::sync::atomic::AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for node in &mut nodes {
            let (ran, subscriber) = (&ran, &subscriber);
            scope.spawn(move || {
                // The other node may be so fast that nothing is left for this one.
                while !subscriber.is_finished() {
                    let until = Instant::now() + Duration::from_millis(200);
                    let Ok((kind, body)) = node.connection.receive(until) else {
                        node.send_heartbeat().unwrap();
                        continue;
                    };
                    for message in node.decode_messages(kind, &body) {
                        if let FakeNodeMessage::Launch(job, launch) = message {
                            ran.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                            node.complete_attempt(job, &launch).unwrap();
                        }
                    }
                }
            });
        }
    });
    let (records, status) = subscriber.join().unwrap();
    assert_eq!(status, 0);
    assert_eq!(ran.into_inner(), 6);
    let done = records.iter().filter(|record| matches!(record, Record::Done { .. })).count();
    assert_eq!(done, 6);
    assert!(matches!(records.last(), Some(Record::Ended { status: 0 })));
}

fn expect_refusal(answer: ToClient) -> String {
    match answer {
        ToClient::Refused { text, status, .. } => {
            assert!(!text.contains('\n') && status == 125, "{text}");
            text
        }
        other => panic!("{other:?}"),
    }
}

fn text(answer: ToClient) -> String {
    match answer {
        ToClient::Text { text, .. } => text,
        other => panic!("{other:?}"),
    }
}

#[test]
fn submission_key_is_idempotent_across_restart() {
    let mut daemon = TestScheduler::started("");
    let job = record(1, 2);
    let mut clients: Vec<_> = (0..4).map(|_| daemon.client()).collect();
    let ids: Vec<_> = std::thread::scope(|scope| {
        let all: Vec<_> = clients.iter_mut().map(|client| scope.spawn(|| client.submit_ok(&job))).collect();
        all.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(ids, [1, 1, 1, 1]);
    daemon.kill();
    daemon.start();
    let mut client = daemon.client();
    assert_eq!(client.submit_ok(&job), 1);
    assert_eq!(client.submit_ok(&record(2, 1)), 2);
    let other_key = client.submit([9; 16], &job).unwrap();
    assert!(expect_refusal(other_key).contains("another key"));
    assert!(daemon.dump().contains("submitted job=1"));
}

#[test]
fn reconnecting_node_keeps_its_running_attempts() {
    let mut daemon = TestScheduler::started("");
    let mut client = daemon.client();
    let mut node = daemon.node("a", 2);
    let job = record(1, 2);
    let id = client.submit_ok(&job);
    let mut launches = Vec::new();
    while launches.len() < 2 {
        for message in node.receive_messages().unwrap() {
            if let FakeNodeMessage::Launch(_, launch) = message {
                launches.push(launch);
            }
        }
    }
    for launch in &launches {
        let (subtask, attempt) = (launch.subtask, launch.attempt);
        node.report(job.uuid, &FromStarter::Started { subtask, attempt, pid: 1, from: None }).unwrap();
    }
    daemon.kill();
    daemon.start();
    // One still runs; the end of the other was not reported yet.
    let held = |launch: &AttemptLaunch, ended| HeldAttempt {
        subtask: launch.subtask,
        attempt: launch.attempt,
        rank: launch.rank,
        cpus: launch.cpus.clone(),
        ended,
        from: None,
        devices: Vec::new(),
    };
    let running = [(job.uuid, 1, vec![held(&launches[0], false), held(&launches[1], true)])];
    let mut register = registration("a", 2, 2);
    register.epoch_seen = 1;
    let mut node = FakeClusterNode::try_connect(&daemon.socket(), register, &running).unwrap();
    let mut last = 0;
    for launch in launches.iter().rev() {
        last = node.report(job.uuid, &ended_report(launch, Outcome::Exited(0))).unwrap();
    }
    let mut subscriber = daemon.client();
    let (_, status) = follow(&mut subscriber, id);
    assert_eq!(status, 0);
    let (mut acknowledged, mut closed) = (0, false);
    while acknowledged < last || !closed {
        for message in node.receive_messages().unwrap() {
            match message {
                FakeNodeMessage::Acknowledged(_, seq) => acknowledged = seq,
                FakeNodeMessage::Closed(_, remove) => closed = remove,
                other => panic!("nothing is started or killed again: {other:?}"),
            }
        }
    }
}

#[test]
fn cancel_is_durable_before_reply() {
    let mut daemon = TestScheduler::started("");
    let mut client = daemon.client();
    let id = client.submit_ok(&record(1, 2));
    let request = client.next_request_id();
    client.send(&FromClient::Stop { request, job: JobRef::Id(id), reason: 6, signal: 0 }).unwrap();
    assert!(text(client.next_reply().unwrap()).contains("stopped"));
    daemon.kill();
    daemon.start();
    let (_, status) = follow(&mut daemon.client(), id);
    assert_eq!(status, 143);
}

#[test]
fn listings_drain_and_explain_show_current_state() {
    let daemon = TestScheduler::started("");
    let mut client = daemon.client();
    let mut node = daemon.node("n1", 4);
    node.send_heartbeat().unwrap();
    let id = client.submit_ok(&record(1, 3));
    node.run_subtasks(3).unwrap();
    let waiting = client.submit_ok(&record(2, 2));
    let mut ask = |message: &dyn Fn(u64) -> FromClient| {
        let request = client.next_request_id();
        client.send(&message(request)).unwrap();
        client.next_reply().unwrap()
    };
    let ToClient::Nodes { nodes, .. } = ask(&|request| FromClient::ListNodes { request }) else { panic!() };
    assert_eq!((nodes.len(), &*nodes[0].name, nodes[0].cores, nodes[0].done), (1, "n1", 4, 3));
    assert_eq!((nodes[0].state, &*nodes[0].address), (NodeState::Up, "127.0.0.1:7"));
    let all = ask(&|request| FromClient::ListJobs { request, ids: vec![], ended: true });
    let ToClient::Jobs { jobs, last: true, .. } = all else { panic!() };
    assert_eq!(jobs.iter().map(|job| job.id).collect::<Vec<_>>(), [id, waiting]);
    assert_eq!((&*jobs[0].name, jobs[0].subtasks_done, jobs[0].cells_done), ("job-1", 3, 3));
    let list =
        |from| move |request| FromClient::ListSubtasks { request, job: JobRef::Id(id), from, count_max: 2 };
    let ToClient::Subtasks { subtasks, last: false, .. } = ask(&list(0)) else { panic!() };
    assert_eq!((subtasks.len(), &*subtasks[0].node, subtasks[0].attempt.0), (2, "n1", 1));
    let ToClient::Subtasks { subtasks, last: true, .. } = ask(&list(2)) else { panic!() };
    assert_eq!(subtasks.len(), 1);

    let drain = |nodes: &[&str], drain| {
        let nodes: Vec<_> = nodes.iter().map(|name| (*name).to_owned()).collect();
        move |request| FromClient::Drain {
            request,
            nodes: nodes.clone(),
            drain,
            reason: "disk\n".into(),
            moves_jobs: false,
        }
    };
    assert!(expect_refusal(ask(&drain(&["n1", "n\u{1b}2"], true))).contains("nothing was changed"));
    assert!(text(ask(&drain(&["n1"], true))).contains("n1"));
    let ToClient::Nodes { nodes, .. } = ask(&|request| FromClient::ListNodes { request }) else { panic!() };
    assert!(matches!(nodes[0].state, NodeState::Draining | NodeState::Drained));
    assert_eq!(nodes[0].reason, "disk ");
    let explain = |what: &str| {
        let what = what.to_owned();
        move |request| FromClient::Explain { request, what: what.clone() }
    };
    assert!(text(ask(&explain("n1"))).contains("disk"));
    assert!(text(ask(&explain("2"))).contains("job 2"));
    assert!(expect_refusal(ask(&explain("nobody"))).contains("nobody"));
    assert!(text(ask(&drain(&["n1"], false))).contains("again"));
    let attach = ask(&|request| FromClient::Attach { request, job: JobRef::Id(99), after: 0 });
    assert!(expect_refusal(attach).contains("99"));
    assert!(daemon.dump().contains("node-drain node=1"));
}

#[test]
fn node_can_be_forgotten_only_after_lease_ends() {
    let mut daemon = TestScheduler::started("");
    let mut client = daemon.client();
    let ask = |client: &mut TestSchedulerClient,
               message: &dyn Fn(u64, Vec<String>) -> FromClient,
               names: &[&str]| {
        let request = client.next_request_id();
        client.send(&message(request, names.iter().map(|name| (*name).to_owned()).collect())).unwrap();
        client.next_reply().unwrap()
    };
    let forget = |request, nodes| FromClient::ForgetNodes { request, nodes };
    let resume = |request, nodes| FromClient::Drain {
        request,
        nodes,
        drain: false,
        reason: String::new(),
        moves_jobs: false,
    };
    let (a, b) = (daemon.node("a", 1), daemon.node("b", 1));
    assert!(expect_refusal(ask(&mut client, &forget, &["a"])).contains("a is connected: stop its dcd first"));
    drop(a);
    daemon.wait_log("disconnected");
    assert!(expect_refusal(ask(&mut client, &forget, &["a"])).contains("until its lease ends"));
    let printed = text(ask(&mut client, &resume, &["a", "b"]));
    assert_eq!(printed, "jobs are started again on b\nnot connected, and used again when its dcd is back: a");
    daemon.wait_log("lost: its lease has ended");
    assert!(expect_refusal(ask(&mut client, &forget, &["a", "c"])).contains("no node is called c"));
    assert_eq!(text(ask(&mut client, &forget, &["a"])), "forgotten: a");
    drop((b, client));
    daemon.kill();
    daemon.start();
    let mut client = daemon.client();
    assert!(expect_refusal(ask(&mut client, &forget, &["a"])).contains("no node is called a"));
    assert_eq!(daemon.node("a", 1).number, 3, "a new one");
}

#[test]
fn merge_moves_to_other_subscriber_on_disconnect() {
    let daemon = TestScheduler::started("");
    let mut node = daemon.node("a", 2);
    let mut job = record(1, 2);
    job.options.merges = vec![dc_model::job::MergeTarget::concat("/tmp/out")];
    let mut first = daemon.client();
    let id = first.submit_ok(&job);
    let attach = |client: &mut TestSchedulerClient| {
        let request = client.next_request_id();
        client.send(&FromClient::Attach { request, job: JobRef::Id(id), after: 0 }).unwrap();
        assert!(matches!(client.next_reply().unwrap(), ToClient::Attached { .. }));
    };
    attach(&mut first);
    node.run_subtasks(2).unwrap();
    let merge = |client: &mut TestSchedulerClient| {
        let mut done = 0;
        loop {
            match client.receive().unwrap() {
                ToClient::Records { records, .. } => {
                    done += records.iter().filter(|record| record.kind == 5).count();
                }
                ToClient::Merge { job: of } => {
                    assert_eq!(of, job.uuid);
                    return done;
                }
                _ => {}
            }
        }
    };
    merge(&mut first);
    let mut second = daemon.client();
    attach(&mut second);
    drop(first);
    merge(&mut second);
    second.send(&FromClient::Merged { job: job.uuid, status: 0 }).unwrap();
    loop {
        if let ToClient::Ended { status, .. } = second.receive().unwrap() {
            assert_eq!(status, 0);
            break;
        }
    }
}

#[test]
fn second_dcsched_on_same_state_is_refused() {
    let daemon = TestScheduler::started("");
    let out = daemon.command().output().unwrap();
    assert_eq!(out.status.code(), Some(125));
    let error = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(error.contains("one dcsched at a time"), "{error}");
    daemon.client().submit_ok(&record(1, 1));
}

#[test]
fn sigterm_shuts_down_and_sighup_reloads_config() {
    let mut daemon = TestScheduler::started("");
    daemon.client().submit_ok(&record(1, 1));
    let path = daemon.dir.join("dc.toml");
    let old = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, old.replace("\"2s\"", "\"7s\"")).unwrap();
    daemon.signal(nix::sys::signal::Signal::SIGHUP);
    daemon.wait_log("changed: scheduler.lease");
    assert_eq!(daemon.node("a", 1).lease_ms, 7000);
    std::fs::write(&path, "[scheduler]\nnonsense = 1\n").unwrap();
    let mut client = daemon.client();
    let request = client.next_request_id();
    client.send(&FromClient::Reload { request }).unwrap();
    let printed = expect_refusal(client.next_reply().unwrap());
    assert!(printed.contains("dc.toml:2:1: ") && printed.contains("nonsense"), "{printed}");
    assert!(printed.contains("configuration was not reloaded"), "{printed}");
    assert_eq!(daemon.node("b", 1).lease_ms, 7000);
    std::fs::write(&path, old.replace("/state\"", "/state2\"")).unwrap();
    let request = client.next_request_id();
    client.send(&FromClient::Reload { request }).unwrap();
    let printed = text(client.next_reply().unwrap());
    assert!(printed.contains("started again") && printed.contains("scheduler.state"), "{printed}");
    std::fs::write(&path, old).unwrap();
    daemon.shut_down();
    assert!(!daemon.socket().exists());
    daemon.start();
    assert!(daemon.wait_log("jobs=1").contains("epoch=2"));
}

#[test]
fn work_of_lost_node_moves_to_another() {
    let daemon = TestScheduler::started("");
    let mut a = daemon.node("a", 1);
    let job = record(1, 1);
    let mut client = daemon.client();
    let id = client.submit_ok(&job);
    let launch = loop {
        let message = a.receive_messages().unwrap();
        if let Some(FakeNodeMessage::Launch(_, launch)) =
            message.into_iter().find(|message| matches!(message, FakeNodeMessage::Launch(..)))
        {
            break launch;
        }
    };
    let mut b = daemon.node("b", 1);
    // Node a falls silent: its lease of 2 s and a margin of 2 s must pass.
    let started = std::time::Instant::now();
    b.send_heartbeat().unwrap();
    b.run_subtasks(1).unwrap();
    let waited = started.elapsed().as_secs_f64();
    assert!((3.5..7.0).contains(&waited), "{waited}");
    daemon.wait_log("lost: its lease has ended");
    let (records, status) = follow(&mut client, id);
    assert_eq!(status, 0, "{records:?}");
    drop((a, launch));
}

#[test]
fn large_job_is_validated_in_background_and_listed_after_end() {
    let daemon = TestScheduler::started("");
    let mut client = daemon.client();
    let large = record(1, 20_000);
    let id = client.submit_ok(&large);
    assert_eq!(client.submit_ok(&large), id, "it is known already");
    assert!(client.submit_ok(&record(2, 1)) > id);
    let request = client.next_request_id();
    client.send(&FromClient::Stop { request, job: JobRef::Id(id), reason: 6, signal: 0 }).unwrap();
    client.next_reply().unwrap();
    let (_, status) = follow(&mut client, id);
    assert_eq!(status, 143);
    assert_eq!(follow(&mut client, id), (Vec::new(), 143), "a late follower gets its state");
    let request = client.next_request_id();
    client
        .send(&FromClient::ListSubtasks { request, job: JobRef::Id(id), from: 19_999, count_max: 10 })
        .unwrap();
    let ToClient::Subtasks { subtasks, last: true, .. } = client.next_reply().unwrap() else {
        panic!("rows")
    };
    assert_eq!(
        subtasks.iter().map(|row| (row.subtask.0, &*row.state)).collect::<Vec<_>>(),
        [(19_999, "split")]
    );
}

/// A subscriber that got the end first would leave without the job's output.
#[test]
fn job_end_is_never_sent_before_its_state() {
    let daemon = TestScheduler::started("");
    let mut client = daemon.client();
    let id = client.submit_ok(&record(1, 1));
    daemon.node("a", 1).run_subtasks(1).unwrap();
    follow(&mut client, id);
    for round in 0..20 {
        // A record that is no decision is on its way to the disk.
        let table = cron::CronTable { text: format!("# {round}"), entries: Vec::new() };
        client.send(&FromClient::Cron { request: 1, action: cron::CronRequest::Install(table) }).unwrap();
        client.send(&FromClient::Attach { request: 2, job: JobRef::Id(id), after: 0 }).unwrap();
        let answers = std::iter::repeat_with(|| client.receive().unwrap());
        let before: Vec<_> = answers.take_while(|answer| !matches!(answer, ToClient::Ended { .. })).collect();
        assert!(before.iter().any(|answer| matches!(answer, ToClient::Attached { .. })), "{before:?}");
    }
}
