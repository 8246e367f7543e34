//! dcrun with a scripted scheduler: what it submits, and what it shows of the answers.

use dc_integration::fake_scheduler::{
    FakeScheduler, ScriptedReply, accepted_reply, attached_reply, decode_submission, node, records,
};
use dc_integration::{DEADLINE, TestCommand, TestDir};
use dc_model::cluster::client::{FromClient, ToClient};
use dc_model::job::RunInputs;
use dc_model::wire::FromStarter;
use dc_model::{Attempt, CpuSet, JobUuid, Outcome, Rank, Record, StopReason, SubtaskId};
use nix::sys::signal::Signal;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

fn dcrun_command(scratch: &TestDir, scheduler: &FakeScheduler) -> TestCommand {
    // The fake scheduler has no nodes that could deliver output.
    scratch.dcrun("-o none -e none").env("DC_SCHED", scheduler.address())
}

fn granted(subtask: u32, attempt: u32) -> Record {
    Record::Granted { subtask: SubtaskId(subtask), attempt: Attempt(attempt) }
}

fn launched(subtask: u32, attempt: u32, node: u32) -> Record {
    Record::Launched {
        subtask: SubtaskId(subtask),
        attempt: Attempt(attempt),
        rank: Rank(subtask),
        cpus: CpuSet::from_iter([subtask]),
        node,
    }
}

fn done(subtask: u32, attempt: u32) -> Record {
    Record::Done { subtask: SubtaskId(subtask), attempt: Attempt(attempt), result: None }
}

fn failed(subtask: u32, attempt: u32, status: u8) -> Record {
    Record::AttemptFailed {
        subtask: SubtaskId(subtask),
        attempt: Attempt(attempt),
        outcome: Outcome::Exited(status),
        checkpoint: None,
        advanced: false,
        retry: false,
    }
}

fn report(job: JobUuid, node: u32, message: &FromStarter) -> ToClient {
    let mut frame = Vec::new();
    message.encode(&mut frame);
    ToClient::Report { job, node, frame }
}

/// The records of one rank on n2, from its grant to the job's end with this status.
fn one_rank_records(end: Record, status: u8) -> Vec<Record> {
    let mut all = vec![Record::Epoch { epoch: 1 }, granted(0, 1), launched(0, 1, 2), end];
    if status != 0 {
        all.push(Record::Stopping { reason: StopReason::SubtaskFailed });
    }
    all.push(Record::Ended { status });
    all
}

/// Returns a script that accepts the job and sends all these records at once.
fn replay_records(all: Vec<Record>) -> impl FnMut(usize, &FromClient, &mut ScriptedReply) + Send + 'static {
    move |_, message, answer| match message {
        FromClient::Submit { .. } => answer.send(accepted_reply(message)),
        FromClient::Attach { .. } => {
            let (attached, job, after) = attached_reply(message);
            answer.send(attached);
            answer.send(ToClient::Nodes { request: 0, nodes: vec![node(1), node(2)] });
            let first = after + 1;
            answer.send(records(job, first, &all[after as usize..], all.len() as u64));
        }
        _ => {}
    }
}

#[test]
fn submitted_job_record_matches_local_one() {
    let scratch = TestDir::new();
    let (sender, seen) = channel();
    let mut script = replay_records(one_rank_records(done(0, 1), 0));
    let scheduler = FakeScheduler::start(&scratch.path(""), move |connection, message, answer| {
        if matches!(message, FromClient::Submit { .. }) {
            sender.send(decode_submission(message)).unwrap();
        }
        script(connection, message, answer);
    });
    let line = "-n 1 -N 1-2 --ntasks-per-node 3 -w n[1-2] --exclusive -t 90s -l -J name --mem 5 -- true a";
    let _ = dcrun_command(&scratch, &scheduler).env("GIVEN", "on").args(line).run().assert_status(0);
    let job = seen.recv_timeout(Duration::from_secs(1)).unwrap();
    let record = &job.record;
    assert_eq!((record.name.as_str(), record.options.ranks, record.subtasks.len()), ("name", 1, 1));
    assert_eq!(record.argv, [b"true".to_vec(), b"a".to_vec()]);
    assert!(record.kernel.path.is_absolute() && record.kernel.path.ends_with("true"));
    assert_eq!(record.cwd, scratch.path("").canonicalize().unwrap());
    assert!(record.env.contains(&b"GIVEN=on".to_vec()));
    assert!(record.limits.is_some());
    assert_eq!(record.subtasks.get(SubtaskId(0)).unwrap().mem_bytes, 5 << 20);
    let nodes = &job.resource_request.nodes;
    assert_eq!((nodes.nodes_min, nodes.nodes_max, nodes.ranks_per_node), (1, 2, 3));
    assert_eq!((nodes.only.as_slice(), nodes.exclusive), (&["n1".to_owned(), "n2".to_owned()][..], true));
    assert_eq!(
        (job.resource_request.time_limit_ns, job.resource_request.detached),
        (Some(90_000_000_000), false)
    );
    let inputs = RunInputs::decode(&job.resource_request.inputs).unwrap();
    assert!(record.options.label && inputs.launcher.is_none());
}

#[test]
fn rank_count_defaults_to_cluster_core_count() {
    let scratch = TestDir::new();
    let (sender, seen) = channel();
    let scheduler = FakeScheduler::start(&scratch.path(""), move |_, message, answer| {
        if let FromClient::Submit { request, .. } = message {
            sender.send(decode_submission(message)).unwrap();
            answer.send(ToClient::Refused { request: *request, status: 125, text: "seen enough".to_owned() });
        }
    });
    std::fs::write(scratch.path("mask.pbm"), "P1 8 8\n".to_owned() + &"1 ".repeat(64)).unwrap();
    let asks = |line: &str| {
        let finished = dcrun_command(&scratch, &scheduler).args(line).run();
        let finished = finished.assert_status(125);
        assert!(finished.stderr_text().contains("dcrun: seen enough\n"), "{}", finished.stderr_text());
        seen.recv_timeout(Duration::from_secs(1)).unwrap()
    };
    let job = asks("--domain mask.pbm -- true");
    assert_eq!((job.record.options.ranks, job.record.subtasks.len() % 8), (8, 0));
    assert_eq!(asks("-c 2 --domain mask.pbm -- true").record.options.ranks, 4);
    for (options, ranks) in [("-c 3", 2), ("--mem 300M", 6)] {
        let job = asks(&format!("--mpi=native {options} --domain mask.pbm -- true"));
        assert_eq!((job.record.options.ranks, job.record.subtasks.len()), (ranks, ranks), "{options}");
    }
    assert_eq!(asks("-N 2 -- true").record.options.ranks, 2, "as srun: one on each node");
    assert_eq!(asks("-N 2 --ppn 3 -- true").record.options.ranks, 6);
    assert_eq!(asks("-- true").record.options.ranks, 1);
}

#[test]
fn job_that_fits_no_node_is_refused_before_submission() {
    let scratch = TestDir::new();
    let scheduler = FakeScheduler::start(&scratch.path(""), |_, message, _| panic!("submitted: {message:?}"));
    for (line, says) in [
        ("-c 5 -- true", "a subtask needs 5 cores, and no node for this job has more than 4"),
        ("-c 9 -- true", "a subtask needs 9 cores, and no node for this job has more than 4"),
        ("--mem 2G -- true", "no node for this job has more than 1G"),
        ("-N 3 -- true", "-N 3: this job can have only 2 nodes: lower -N; it counts nodes"),
        ("-w n9 -- true", "-w: there is no node n9"),
        ("-x n1,n2 -- true", "no node may run this job"),
        ("-- ./not-there", "not-there"),
    ] {
        let finished = dcrun_command(&scratch, &scheduler).args(line).run();
        assert!(finished.stderr_text().contains(says), "{line}: {}", finished.stderr_text());
        assert_eq!(finished.stderr_text().lines().count(), 1, "{}", finished.stderr_text());
    }
}

#[test]
fn failure_names_its_node_and_passes_on_rank_status() {
    let scratch = TestDir::new();
    let scheduler =
        FakeScheduler::start(&scratch.path(""), replay_records(one_rank_records(failed(0, 1, 3), 3)));
    let finished = dcrun_command(&scratch, &scheduler).args("-- true").run();
    let finished = finished.assert_status(3);
    let line = "dcrun: subtask 0 on n2: exit status 3\n";
    assert_eq!(finished.stderr_text(), line);
}

#[test]
fn events_name_the_node() {
    let scratch = TestDir::new();
    let scheduler = FakeScheduler::start(&scratch.path(""), |_, message, answer| match message {
        FromClient::Submit { .. } => answer.send(accepted_reply(message)),
        FromClient::Attach { .. } => {
            let (attached, job, _) = attached_reply(message);
            answer.send(attached);
            let all = one_rank_records(done(0, 1), 0);
            answer.send(records(job, 1, &all[..3], 3));
            let (subtask, attempt) = (SubtaskId(0), Attempt(1));
            answer.send(report(job, 2, &FromStarter::Started { subtask, attempt, pid: 4711, from: None }));
            answer.send(records(job, 4, &all[3..], 5));
        }
        _ => {}
    });
    let finished = dcrun_command(&scratch, &scheduler).args("--json -- true").run();
    let finished = finished.assert_status(0);
    let events: Vec<serde_json::Value> =
        finished.stderr_text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let words: Vec<&str> = events.iter().map(|event| event["event"].as_str().unwrap()).collect();
    assert_eq!(words, ["plan", "subtask", "job", "started", "ended", "end"]);
    assert_eq!(events[2]["id"], 7);
    assert_eq!((&events[3]["pid"], &events[3]["node"]), (&4711.into(), &"n2".into()));
    assert_eq!((&events[4]["status"], &events[4]["node"]), (&0.into(), &"n2".into()));
}

#[test]
fn records_are_shown_only_once_durable() {
    let scratch = TestDir::new();
    let scheduler = FakeScheduler::start(&scratch.path(""), |connection, message, answer| match message {
        FromClient::Submit { .. } => answer.send(accepted_reply(message)),
        FromClient::Attach { .. } => {
            let (attached, job, after) = attached_reply(message);
            answer.send(attached);
            if connection == 0 {
                // The failure is not yet on disk: this scheduler dies, and the next one does not know of it.
                answer.send(records(job, 1, &one_rank_records(failed(0, 1, 9), 9), 3));
            } else {
                assert_eq!(after, 3);
                answer.send(records(job, 4, &one_rank_records(done(0, 1), 0)[3..], 5));
            }
        }
        FromClient::AckRecords { seq: 3, .. } => answer.hang_up(),
        _ => {}
    });
    let finished = dcrun_command(&scratch, &scheduler).args("-- true").run();
    let finished = finished.assert_status(0);
    assert_eq!(finished.stderr_text(), "");
}

#[test]
fn dcrun_reconnects_without_repeating_records() {
    let scratch = TestDir::new();
    let afters = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&afters);
    let all = [
        Record::Epoch { epoch: 1 },
        granted(0, 1),
        granted(1, 1),
        launched(0, 1, 1),
        launched(1, 1, 2),
        failed(0, 1, 5),
        done(1, 1),
        Record::Ended { status: 5 },
    ];
    let scheduler =
        FakeScheduler::start(&scratch.path(""), move |connection, message, answer| match message {
            FromClient::Submit { .. } => answer.send(accepted_reply(message)),
            FromClient::Attach { .. } => {
                let (attached, job, after) = attached_reply(message);
                seen.lock().unwrap().push(after);
                answer.send(attached);
                let rest = &all[after as usize..];
                let rest = if connection < 3 { &rest[..2] } else { rest };
                let last = after + rest.len() as u64;
                answer.send(records(job, after + 1, rest, last));
            }
            // dcrun has processed the records: the connection is closed.
            FromClient::AckRecords { seq, .. } if *seq < 8 => answer.hang_up(),
            _ => {}
        });
    let finished = dcrun_command(&scratch, &scheduler).args("-n 2 --keep-going -- true").run();
    let finished = finished.assert_status(5);
    assert_eq!(*afters.lock().unwrap(), [0, 2, 4, 6]);
    assert_eq!(finished.stderr_text().matches("subtask 0 on").count(), 1, "{}", finished.stderr_text());
}

#[test]
fn resubmission_after_lost_reply_is_the_same_job() {
    let scratch = TestDir::new();
    let keys = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&keys);
    let mut script = replay_records(one_rank_records(done(0, 1), 0));
    let scheduler = FakeScheduler::start(&scratch.path(""), move |connection, message, answer| {
        if matches!(message, FromClient::Submit { .. }) {
            seen.lock().unwrap().push(decode_submission(message).key);
            if connection == 0 {
                return answer.hang_up();
            }
        }
        script(connection, message, answer);
    });
    let _ = dcrun_command(&scratch, &scheduler).args("-- true").run().assert_status(0);
    let keys = keys.lock().unwrap();
    assert!(keys.len() == 2 && keys[0] == keys[1], "{keys:?}");
}

#[test]
fn ctrl_c_stops_the_job_by_message() {
    let scratch = TestDir::new();
    let all = one_rank_records(done(0, 1), 0);
    let scheduler = FakeScheduler::start(&scratch.path(""), move |_, message, answer| match message {
        FromClient::Submit { .. } => answer.send(accepted_reply(message)),
        FromClient::Attach { .. } => {
            let (attached, job, _) = attached_reply(message);
            answer.send(attached);
            answer.send(records(job, 1, &all[..3], 3));
        }
        FromClient::Stop { job: dc_model::cluster::client::JobRef::Uuid(job), reason, signal, .. } => {
            assert_eq!((*reason, *signal), (3, 15));
            let ends = [
                Record::Stopping { reason: StopReason::Signal(15) },
                Record::GivenUp {
                    subtask: SubtaskId(0),
                    attempt: Attempt(1),
                    why: dc_model::GiveUp::Stopped,
                },
                Record::Ended { status: 143 },
            ];
            answer.send(records(*job, 4, &ends, 6));
        }
        _ => {}
    });
    let running = dcrun_command(&scratch, &scheduler).args("-v -- true").start();
    let _ = running.wait_for_stderr("of the scheduler at");
    running.signal(Signal::SIGTERM);
    let finished = running.finish();
    let finished = finished.assert_status(143);
    assert!(
        finished.stderr_text().contains("signal 15 (SIGTERM): the job is stopped"),
        "{}",
        finished.stderr_text()
    );
}

#[test]
fn signal_during_submission_leaves_no_untracked_job() {
    for is_answered in [true, false] {
        let scratch = TestDir::new();
        let ((on_submit, has_arrived), (on_signal, was_signalled)) = (channel(), channel());
        let scheduler = FakeScheduler::start(&scratch.path(""), move |_, message, answer| match message {
            FromClient::Submit { .. } => {
                on_submit.send(()).unwrap();
                was_signalled.recv_timeout(DEADLINE).unwrap();
                if is_answered {
                    answer.send(accepted_reply(message));
                }
            }
            FromClient::Attach { .. } if is_answered => answer.send(attached_reply(message).0),
            FromClient::Stop { job: dc_model::cluster::client::JobRef::Uuid(job), .. } => {
                let stopping = Record::Stopping { reason: StopReason::Signal(15) };
                answer.send(records(
                    *job,
                    1,
                    &[Record::Epoch { epoch: 1 }, stopping, Record::Ended { status: 143 }],
                    3,
                ));
            }
            _ => {}
        });
        let running = dcrun_command(&scratch, &scheduler).args("-- true").start();
        has_arrived.recv_timeout(DEADLINE).unwrap();
        running.signal(Signal::SIGTERM);
        on_signal.send(()).unwrap();
        let finished = running.finish().assert_status(143);
        let says = if is_answered { "the job is stopped" } else { "may have taken the job" };
        assert!(finished.stderr_text().contains(says), "{}", finished.stderr_text());
    }
}

#[test]
fn pending_reason_is_printed() {
    let scratch = TestDir::new();
    let all = one_rank_records(done(0, 1), 0);
    let job = Arc::new(Mutex::new(None));
    let scheduler = FakeScheduler::start(&scratch.path(""), move |_, message, answer| match message {
        FromClient::Submit { .. } => answer.send(accepted_reply(message)),
        FromClient::Attach { .. } => {
            let (attached, uuid, _) = attached_reply(message);
            *job.lock().unwrap() = Some(uuid);
            answer.send(attached);
        }
        FromClient::ListJobs { request, ids, .. } => {
            assert_eq!(ids, &[7]);
            let uuid = job.lock().unwrap().unwrap();
            let row = dc_model::cluster::JobRow {
                requested: [0; 2],
                id: 7,
                uuid,
                name: "true".to_owned(),
                uid: 0,
                state: dc_model::cluster::JobState::Waiting,
                reason: "8 cores are in use".to_owned(),
                status: None,
                ranks: 1,
                cores: 0,
                nodes: 0,
                subtasks: 1,
                subtasks_done: 0,
                cells: 1,
                cells_done: 0,
                ran_ms: None,
                left_ms: None,
            };
            answer.send(ToClient::Jobs { request: *request, jobs: vec![row], last: true });
            answer.send(records(uuid, 1, &all, all.len() as u64));
        }
        _ => {}
    });
    let finished = dcrun_command(&scratch, &scheduler).args("-- true").run();
    let finished = finished.assert_status(0);
    assert_eq!(finished.stderr_text(), "dcrun: job 7 waits: 8 cores are in use\n");
}

#[test]
fn close_message_sent_with_a_reply_is_noticed() {
    let scratch = TestDir::new();
    let (mut later, mut is_first) = (replay_records(one_rank_records(done(0, 1), 0)), true);
    let scheduler = FakeScheduler::start(&scratch.path(""), move |number, message, answer| {
        if matches!(message, FromClient::Attach { .. }) && std::mem::take(&mut is_first) {
            answer.send(attached_reply(message).0);
            return answer.shut_down();
        }
        later(number, message, answer);
    });
    let _ = dcrun_command(&scratch, &scheduler).args("-- true").run().assert_status(0);
}

#[test]
fn detach_prints_job_id_and_exits() {
    let scratch = TestDir::new();
    let scheduler = FakeScheduler::start(&scratch.path(""), |_, message, answer| {
        assert!(decode_submission(message).resource_request.detached);
        answer.send(accepted_reply(message));
    });
    let finished = dcrun_command(&scratch, &scheduler).args("--detach -- true").run();
    let finished = finished.assert_status(0);
    assert_eq!(finished.stdout_text(), "7\n");
    assert!(finished.stderr_text().contains("dcrun --attach 7 follows it"), "{}", finished.stderr_text());
}

#[test]
fn missing_scheduler_is_reported_and_local_still_runs() {
    let scratch = TestDir::new();
    let nobody = scratch.path("nobody");
    let finished = scratch.dcrun("").env("DC_SCHED", &nobody).args("-- true").run();
    let finished = finished.assert_status(125);
    assert!(finished.stderr_text().contains("start dcsched"), "{}", finished.stderr_text());
    let _ = scratch.dcrun("").env("DC_SCHED", &nobody).args("--local -- true").run().assert_status(0);
    let finished = scratch.dcrun("").env("DC_SCHED", "nonsense").args("-- true").run();
    let finished = finished.assert_status(125);
    assert!(
        finished.stderr_text().contains("DC_SCHED nonsense: not an address"),
        "{}",
        finished.stderr_text()
    );
    let finished = scratch.dcrun("").args("--sched nonsense -- true").run();
    assert!(
        finished.stderr_text().contains("--sched nonsense: not an address"),
        "{}",
        finished.stderr_text()
    );
}

#[test]
fn dcrun_inside_a_rank_does_not_submit() {
    let scratch = TestDir::new();
    let inner =
        format!("DC_SCHED=/nowhere {} -n 2 -- echo inner", dc_integration::built_path("dcrun").display());
    let finished = scratch.dcrun("").shell_kernel(&inner).run();
    let finished = finished.assert_status(0);
    assert_eq!(finished.stdout_text(), "inner\ninner\n");
}

#[test]
fn options_of_nodes_on_one_machine() {
    let scratch = TestDir::new();
    let host = nix::unistd::gethostname().unwrap().into_string().unwrap();
    for line in ["-N 1", "-N 1-4", "--ntasks-per-node 2", "-x other", "--exclusive", "-w localhost"] {
        let finished = scratch.dcrun("").args(line).args("-- true").run();
        assert_eq!((finished.code(), finished.stderr_text()), (0, String::new()), "{line}");
    }
    let _ = scratch.dcrun("").arg("-w").arg(&host).args("-- true").run().assert_status(0);
    for (line, says) in [
        ("-N 4", "-N 4: there is one node here, this machine; -N counts nodes, -n ranks"),
        ("-w other", "which the list leaves out"),
        ("-x localhost", "which the list leaves out"),
        ("-n 3 --ppn 2", "--ntasks-per-node 2: 3 ranks (-n) do not fit on one node"),
        ("--detach", "--detach needs a scheduler, and none is named: dcctl personal start"),
        ("-x A=b", "ranks get the whole environment"),
    ] {
        let finished = scratch.dcrun("").args(line).args("-- true").run();
        let finished = finished.assert_status(125);
        assert!(finished.stderr_text().contains(says), "{line}: {}", finished.stderr_text());
    }
    let finished = scratch.dcrun("").args("--attach 3").run();
    let finished = finished.assert_status(125);
    assert!(finished.stderr_text().contains("--attach needs a scheduler"), "{}", finished.stderr_text());
}
