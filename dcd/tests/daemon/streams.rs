//! A node's peer port: the streams of its jobs, over TLS and locally; slow, dead and misbehaving commands.

use crate::cluster::*;
use dc_model::Outcome;
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::job::StdinSource;
use dc_model::wire::{FromStarter, InputContinuation, OutputPosition, ToStarter};
use dc_net::{KeyPair, LinkError, PeerRole, PeersFile, TlsEndpoint};
use dc_node_client::client::{JobStreamClient, JobStreamError, JobStreamEvent, NodeDialTarget};
use dc_test_support::process::is_alive;
use dc_test_support::sample::unique_job_uuid;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

fn local(address: &str) -> NodeDialTarget {
    assert!(address.starts_with('/'), "{address}");
    NodeDialTarget::Local(PathBuf::from(address))
}

fn tls(sched: &FakeNodeScheduler, address: &str, key: &str) -> NodeDialTarget {
    let pair = KeyPair::read(&sched.dir.path().join(key)).unwrap();
    let (_, port) = address.rsplit_once(':').unwrap();
    let to = format!("127.0.0.1:{port}").parse().unwrap();
    NodeDialTarget::Tls { to, endpoint: TlsEndpoint::new(&pair).unwrap(), key: sched.node_key() }
}

/// Collects text by rank until `ends` streams have ended.
fn collect(stream: &mut JobStreamClient, ends: usize) -> BTreeMap<(u32, bool), String> {
    let (mut text, mut ended) = (BTreeMap::<_, String>::new(), 0);
    let end = Instant::now() + DEADLINE;
    while ended < ends {
        match stream.wait(DEADLINE).unwrap() {
            Some(JobStreamEvent::Output { frame, at }) => {
                let chunk = String::from_utf8(frame.bytes).unwrap();
                text.entry((frame.subtask.0, frame.is_stderr)).or_default().push_str(&chunk);
                ended += usize::from(frame.is_last);
                stream.mark_consumed(at).unwrap();
            }
            Some(_) => {}
            None => panic!("output was to come"),
        }
        assert!(Instant::now() < end);
    }
    // The last acknowledgement is sent when the stream is polled again.
    assert!(!matches!(stream.wait(Duration::ZERO), Ok(Some(JobStreamEvent::Output { .. }))));
    text
}

#[test]
fn output_is_served_over_tls_to_a_trusted_key() {
    let mut sched = FakeNodeScheduler::tls();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    assert!(!register.address.is_empty());
    let job = NodeTestJob::new(tmp.path());
    // Attached before the job is opened.
    let mut stream =
        JobStreamClient::dial(&tls(&sched, &register.address, "client.key"), job.uuid, None).unwrap();
    assert_eq!(stream.wait(Duration::from_millis(100)).unwrap(), None);
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "echo out; echo err >&2"), shell(1, 1, "echo $DC_RANK")]);
    let text = collect(&mut stream, 4);
    assert_eq!(text[&(0, false)], "out\n");
    assert_eq!(text[&(0, true)], "err\n");
    assert_eq!(text[&(1, false)], "1\n");
    for _ in 0..2 {
        while !matches!(session.report(job.uuid).2, FromStarter::Ended(_)) {}
    }
    // All output is acknowledged: the job closes at once, and the node says that there is no more output.
    let started_at = Instant::now();
    stream.wait(Duration::from_millis(50)).unwrap();
    session.close(job.uuid, true);
    assert!(started_at.elapsed() < Duration::from_secs(8), "it did not wait for output to be taken");
    stream.notify_job_ended().unwrap();
    assert_eq!(stream.wait(DEADLINE).unwrap(), Some(JobStreamEvent::Exhausted));
}

/// The node's own peers file is used until dcsched sends the keys; connections of revoked keys are closed.
#[test]
fn trusted_keys_follow_dcscheds_announcements() {
    let mut sched = FakeNodeScheduler::tls();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    assert_eq!(register.keys_digest, [0; 32], "it was told of none");
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    let dial = |sched: &FakeNodeScheduler| {
        let node = tls(sched, &register.address, "client.key");
        let mut stream = JobStreamClient::dial(&node, job.uuid, None).unwrap();
        stream.wait(DEADLINE).map(|event| {
            assert!(matches!(event, Some(JobStreamEvent::OutputStart(_))), "{event:?}");
            stream
        })
    };
    let refused = |error: JobStreamError| matches!(error, JobStreamError::Link(LinkError::Alert { .. }));
    let mut stream = dial(&sched).unwrap();
    session.send(&ToNode::Keys { all: true, revoked: vec![], lines: vec![] });
    assert!(stream.wait(DEADLINE).is_err());
    assert!(dial(&sched).err().is_some_and(refused));
    let peers = PeersFile::open(&sched.dir.path().join("peers")).unwrap().peers();
    let clients = peers.with_roles(&[PeerRole::Client]);
    let lines = clients.iter().map(ToString::to_string).collect();
    // A command that is faster than the message with its key waits for it.
    let mut early =
        JobStreamClient::dial(&tls(&sched, &register.address, "client.key"), job.uuid, None).unwrap();
    assert_eq!(early.wait(Duration::from_millis(200)).unwrap(), None);
    session.send(&ToNode::Keys { all: false, revoked: vec![], lines });
    assert!(matches!(early.wait(DEADLINE), Ok(Some(JobStreamEvent::OutputStart(_)))));
    drop((early, session));
    // The node keeps the keys, and reports their digest when it registers again.
    assert_eq!(sched.accept().1.keys_digest, clients.digest());
}

#[test]
fn untrusted_connections_are_refused() {
    let mut sched = FakeNodeScheduler::tls();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (_session, register, _) = sched.accept_and_settle(1);
    KeyPair::generate().unwrap().write_new(&sched.dir.path().join("stranger.key")).unwrap();
    let node = tls(&sched, &register.address, "stranger.key");
    let mut stream = JobStreamClient::dial(&node, unique_job_uuid(), None).unwrap();
    assert!(matches!(stream.wait(DEADLINE), Err(JobStreamError::Link(_))));
    // Connections that do not speak TLS, and connections that send nothing.
    let (_, port) = register.address.rsplit_once(':').unwrap();
    let port: u16 = port.parse().unwrap();
    let mut plain = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    std::io::Write::write_all(&mut plain, &[0xff; 64]).unwrap();
    let mut rest = Vec::new();
    plain.set_read_timeout(Some(DEADLINE)).unwrap();
    let _ = std::io::Read::read_to_end(&mut plain, &mut rest);
    let silent: Vec<_> =
        (0..40).map(|_| std::net::TcpStream::connect(("127.0.0.1", port)).unwrap()).collect();
    drop(silent);
    let mut good =
        JobStreamClient::dial(&tls(&sched, &register.address, "client.key"), unique_job_uuid(), None)
            .unwrap();
    assert_eq!(good.wait(Duration::from_millis(200)).unwrap(), None);
}

/// A job with a rank that prints `lines` lines.
fn start_printing_job(session: &mut FakeSchedulerSession, dir: &Path, lines: u32) -> NodeTestJob {
    let job = NodeTestJob::new(dir);
    session.open(&job);
    session.order(
        job.uuid,
        &[shell(0, 1, &format!("i=0; while test $i -lt {lines}; do echo $i; i=$((i+1)); done"))],
    );
    job
}

#[test]
fn nothing_is_lost_or_doubled_over_cut_connections_and_a_killed_dcd() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    // More than all buffers on the way hold together.
    let lines = 200_000;
    let job = start_printing_job(&mut session, tmp.path(), lines);
    let mut text = String::new();
    let (mut have, mut is_over) = (None::<OutputPosition>, false);
    let mut round = 0;
    while !is_over {
        round += 1;
        let mut stream = match JobStreamClient::dial(&local(&register.address), job.uuid, have) {
            Ok(stream) => stream,
            Err(JobStreamError::Local(_)) => continue,
            Err(error) => panic!("{error}"),
        };
        // Reads a part, then closes the connection; sometimes dcd is killed too.
        let part = 50_000;
        let before = text.len();
        while text.len() < before + part && !is_over {
            match stream.wait(DEADLINE) {
                Ok(Some(JobStreamEvent::Output { frame, at })) => {
                    is_over = frame.is_last && !frame.is_stderr;
                    text.push_str(std::str::from_utf8(&frame.bytes).unwrap());
                    stream.mark_consumed(at).unwrap();
                }
                Ok(Some(_)) => {}
                Ok(None) => panic!("output was to come"),
                Err(error) => panic!("{error}"),
            }
        }
        have = stream.consumed_until();
        if round % 3 == 0 {
            drop(stream);
            node.kill();
            drop(session);
            node.restart();
            (session, ..) = sched.accept_and_settle(1);
        }
    }
    assert!(round > 5);
    let expected: String = (0..lines).map(|i| format!("{i}\n")).collect();
    assert_eq!(text.len(), expected.len());
    assert!(text == expected);
}

#[test]
fn slow_reader_blocks_only_its_own_job() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle_with(1, 2000);
    let flood = NodeTestJob::new(tmp.path());
    session.open(&flood);
    session.order(flood.uuid, &[shell(0, 1, "exec yes")]);
    let pid = session.wait_for_start(flood.uuid, 0, 1);
    let mut slow = JobStreamClient::dial(&local(&register.address), flood.uuid, None).unwrap();
    // The reader takes a little, then stops reading from its socket altogether.
    let mut got = 0;
    while got < 100_000 {
        if let Some(JobStreamEvent::Output { frame, at }) = slow.wait(DEADLINE).unwrap() {
            got += frame.bytes.len();
            slow.mark_consumed(at).unwrap();
        }
    }
    let rss_kib = || dc_test_support::process::resident_kib(node.pid().as_raw()).unwrap();
    // Heartbeats continue for longer than a lease, and so do another job's streams.
    let before = session.heartbeats;
    session.idle(Duration::from_millis(2500));
    assert!(session.heartbeats > before + 5);
    assert!(is_alive(pid));
    let other = start_printing_job(&mut session, tmp.path(), 100);
    let mut stream = JobStreamClient::dial(&local(&register.address), other.uuid, None).unwrap();
    assert_eq!(collect(&mut stream, 2)[&(0, false)].lines().count(), 100);
    assert!(rss_kib() < 64 << 10, "{} KiB", rss_kib());
    // The output continues when the reader does.
    let before = got;
    while got < before + 1_000_000 {
        if let Some(JobStreamEvent::Output { frame, at }) = slow.wait(DEADLINE).unwrap() {
            got += frame.bytes.len();
            slow.mark_consumed(at).unwrap();
        }
    }
}

#[test]
fn last_attached_command_has_the_streams_until_it_leaves() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "read x < fifo; echo $x")]);
    nix::unistd::mkfifo(&tmp.path().join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let mut first = JobStreamClient::dial(&local(&register.address), job.uuid, None).unwrap();
    assert!(matches!(first.wait(DEADLINE).unwrap(), Some(JobStreamEvent::OutputStart(_))));
    let mut second = JobStreamClient::dial(&local(&register.address), job.uuid, None).unwrap();
    assert!(matches!(second.wait(DEADLINE).unwrap(), Some(JobStreamEvent::OutputStart(_))));
    // `first` may attach to the output again before it learns that another command has it.
    let mut reported = std::iter::repeat_with(|| first.wait(DEADLINE).unwrap());
    let other = reported.find(|reported| !matches!(reported, Some(JobStreamEvent::OutputStart(_))));
    assert_eq!(other, Some(Some(JobStreamEvent::AttachedElsewhere)));
    drop(second);
    assert!(matches!(first.wait(DEADLINE).unwrap(), Some(JobStreamEvent::OutputStart(_))));
    std::fs::write(tmp.path().join("fifo"), "through\n").unwrap();
    assert_eq!(collect(&mut first, 2)[&(0, false)], "through\n");
}

#[test]
fn absent_job_is_reported_only_after_its_end() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    let mut stream = JobStreamClient::dial(&local(&register.address), job.uuid, None).unwrap();
    assert_eq!(stream.wait(Duration::from_millis(300)).unwrap(), None, "it may still come");
    session.open(&job);
    assert!(matches!(stream.wait(DEADLINE).unwrap(), Some(JobStreamEvent::OutputStart(_))));
    let mut other = JobStreamClient::dial(&local(&register.address), unique_job_uuid(), None).unwrap();
    other.notify_job_ended().unwrap();
    assert_eq!(other.wait(DEADLINE).unwrap(), Some(JobStreamEvent::Exhausted));
}

#[test]
fn input_reaches_the_requesting_rank() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    let mut job = NodeTestJob::new(tmp.path());
    job.streams.stdin = StdinSource::Relay { only: None };
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "wc -c; exit 6")]);
    let bytes = vec![b'x'; 1_000_000];
    let mut stream = JobStreamClient::dial(&local(&register.address), job.uuid, None).unwrap();
    let mut text = String::new();
    let mut cuts = 2;
    while !text.contains('\n') {
        match stream.wait(DEADLINE).unwrap() {
            Some(JobStreamEvent::WantInput(FromStarter::WantInput { subtask, attempt, at, room })) => {
                let rest = &bytes[at as usize..];
                let chunk = rest[..rest.len().min(room as usize)].to_vec();
                let then =
                    if chunk.len() == rest.len() { InputContinuation::End } else { InputContinuation::More };
                // Input that was not requested is dropped.
                let stray = ToStarter::Input {
                    subtask,
                    attempt,
                    at: at + 1,
                    bytes: vec![b'y'; 9],
                    then: InputContinuation::More,
                };
                stream.send_input(stray).unwrap();
                stream.send_input(ToStarter::Input { subtask, attempt, at, bytes: chunk, then }).unwrap();
                // The scheduler reconnects in the middle of the input.
                if at > 200_000 && cuts > 0 {
                    cuts -= 1;
                    drop(session);
                    (session, ..) = sched.accept_and_settle(1);
                }
            }
            Some(JobStreamEvent::Output { frame, at }) => {
                text.push_str(std::str::from_utf8(&frame.bytes).unwrap());
                stream.mark_consumed(at).unwrap();
            }
            Some(_) => {}
            None => panic!("something was to come: {text:?}"),
        }
    }
    assert_eq!(text.trim(), "1000000");
    assert_eq!(session.wait_for_end(job.uuid, 0, 1).2, Outcome::Exited(6));
}

#[test]
fn replacement_starter_streams_on_the_same_connection() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "echo one; exec sleep 1000")]);
    let mut stream = JobStreamClient::dial(&local(&register.address), job.uuid, None).unwrap();
    let line = |stream: &mut JobStreamClient| loop {
        if let Some(JobStreamEvent::Output { frame, at }) = stream.wait(DEADLINE).unwrap() {
            stream.mark_consumed(at).unwrap();
            return (String::from_utf8(frame.bytes).unwrap(), at.starter_incarnation);
        }
    };
    let (text, first) = line(&mut stream);
    assert_eq!(text, "one\n");
    kill(Pid::from_raw(starter_of(&node.job_dir(job.uuid))), Signal::SIGKILL).unwrap();
    while !matches!(session.next(), FromNode::Closed { .. }) {}
    session.open(&job);
    session.order(job.uuid, &[shell(0, 2, "echo two")]);
    let (text, second) = line(&mut stream);
    assert_eq!(text, "two\n");
    assert_ne!(first, second);
}

#[test]
fn unread_output_is_kept_after_the_job_ends() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (mut session, register, _) = sched.accept_and_settle(1);
    let job = start_printing_job(&mut session, tmp.path(), 3);
    let (starter, seq, _) = session.wait_for_end(job.uuid, 0, 1);
    session.send(&ToNode::Acknowledge { job: job.uuid, starter, seq });
    session.send(&ToNode::Close { job: job.uuid, remove: true, is_removed_later: false });
    // The job has ended long before a command fetches its output.
    session.idle(Duration::from_millis(500));
    let started_at = Instant::now();
    let mut stream = JobStreamClient::dial(&local(&register.address), job.uuid, None).unwrap();
    assert_eq!(collect(&mut stream, 2)[&(0, false)], "0\n1\n2\n");
    session.wait_for_job_closed(job.uuid);
    assert!(started_at.elapsed() < Duration::from_secs(8), "it ends when that is taken");
    assert!(!node.job_dir(job.uuid).exists());
}
