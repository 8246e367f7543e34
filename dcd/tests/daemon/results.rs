//! Results fetched from a node: whole, many, damaged, missing, from nodes that are unreachable or malicious.

use crate::cluster::*;
use dc_model::cluster::data::{CHUNK_BYTES_MAX, DATA_REQUEST_KINDS, DataReply, DataRequest, ResultRequest};
use dc_model::cluster::peer::FROM_PEER_KINDS;
use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_net::{
    FrameSender, KeyPair, LinkConn, LinkEvent, LinkSession, LocalListener, LocalSocketPolicy, StreamSocket,
    TlsEndpoint,
};
use dc_node_client::client::NodeDialTarget;
use dc_node_client::fetch::{FetchRetryTimeout, ResultFetchOutcome, ResultToFetch, fetch_results};
use dc_spool::result::{Dtype, Layout, ResultStore};
use dc_sys::files::OpenDir;
use dc_test_support::sample::unique_job_uuid;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

const PATIENCE: FetchRetryTimeout = FetchRetryTimeout(Duration::from_secs(20));
const SHORT: FetchRetryTimeout = FetchRetryTimeout(Duration::from_millis(300));

fn tls(sched: &FakeNodeScheduler, address: &str) -> NodeDialTarget {
    let endpoint = TlsEndpoint::new(&KeyPair::read(&sched.dir.path().join("client.key")).unwrap()).unwrap();
    let to = address.to_socket_addrs().unwrap().next().unwrap();
    NodeDialTarget::Tls { to, endpoint, key: sched.node_key() }
}

/// A directory with results of a job.
fn results_in(dir: &Path, job: JobUuid) -> ResultStore {
    std::fs::create_dir_all(dir.join("result")).unwrap();
    ResultStore::open(&OpenDir::open(dir).unwrap(), job).unwrap()
}

fn write(results: &ResultStore, subtask: u32, bytes: &[u8]) -> ResultToFetch {
    let (subtask, attempt) = (SubtaskId(subtask), Attempt(1));
    let mut writer = results.writer(subtask, attempt, Dtype::U1, Layout::Bytes, 1).unwrap();
    writer.append(bytes).unwrap();
    let meta = writer.meta();
    writer.finish_unsynced().unwrap();
    ResultToFetch { node: 1, subtask, attempt, meta }
}

fn fetch(
    job: JobUuid,
    wanted: &[ResultToFetch],
    node: NodeDialTarget,
    into: &ResultStore,
    patience: FetchRetryTimeout,
) -> BTreeMap<u32, ResultFetchOutcome> {
    let mut outcomes = BTreeMap::new();
    fetch_results(job, wanted, &BTreeMap::from([(1, node)]), into, patience, |one, outcome| {
        assert_eq!(outcomes.insert(one.subtask.0, outcome), None, "one outcome each");
    })
    .unwrap();
    outcomes
}

fn why(outcome: &ResultFetchOutcome) -> &str {
    match outcome {
        ResultFetchOutcome::Fetched => "fetched",
        ResultFetchOutcome::Lost(why) => why,
    }
}

#[test]
fn many_small_results_and_a_large_one_are_fetched() {
    let mut sched = FakeNodeScheduler::tls();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (_session, register, _) = sched.accept_and_settle(1);
    let job = unique_job_uuid();
    let there = results_in(&node.job_dir(job), job);
    let large: Vec<u8> = (0..5 << 20).map(|i: u32| (i.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    let mut wanted: Vec<ResultToFetch> =
        (0..5000).map(|i| write(&there, i, &i.to_le_bytes().repeat(25))).collect();
    wanted.push(write(&there, 5000, &large));
    wanted.push(write(&there, 5001, &[]));
    // One result is missing, and one differs from what the journal says.
    let one = wanted[0];
    wanted.push(ResultToFetch { subtask: SubtaskId(9000), ..one });
    let other = ResultMeta { crc: one.meta.crc ^ 1, ..one.meta };
    wanted.push(ResultToFetch { subtask: SubtaskId(5002), meta: other, ..write(&there, 5002, &[1; 100]) });
    let here = tempfile::tempdir().unwrap();
    let into = results_in(here.path(), job);
    let started_at = Instant::now();
    let outcomes = fetch(job, &wanted, tls(&sched, &register.address), &into, PATIENCE);
    eprintln!("fetched {} results in {:?}", outcomes.len(), started_at.elapsed());
    assert_eq!(outcomes.len(), wanted.len());
    for one in wanted.iter().filter(|one| one.subtask.0 <= 5001) {
        assert_eq!(outcomes[&one.subtask.0], ResultFetchOutcome::Fetched);
        assert_eq!(into.open_verified(one.subtask, one.attempt).unwrap().meta(), one.meta);
    }
    assert!(matches!(outcomes[&9000], ResultFetchOutcome::Lost(_)));
    assert!(why(&outcomes[&5002]).contains("not match the journal"), "{:?}", outcomes[&5002]);
    // Results that are already here are not requested again: no node is contacted.
    let nobody = NodeDialTarget::Local("/nonexistent/socket".into());
    let again = fetch(job, &wanted[..5000], nobody, &into, SHORT);
    assert!(again.values().all(|outcome| *outcome == ResultFetchOutcome::Fetched));
}

#[test]
fn symlinked_and_foreign_results_are_not_served() {
    let mut sched = FakeNodeScheduler::tls();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (_session, register, _) = sched.accept_and_settle(1);
    let (job, other) = (unique_job_uuid(), unique_job_uuid());
    let there = results_in(&node.job_dir(job), job);
    let secret = results_in(&tmp.path().join("elsewhere"), job);
    let one = write(&secret, 1, b"secret");
    let name = dc_spool::layout::result(one.subtask, one.attempt);
    let target = tmp.path().join("elsewhere/result").join(&name);
    std::os::unix::fs::symlink(&target, node.job_dir(job).join("result").join(&name)).unwrap();
    // The job's directory is a symbolic link.
    std::fs::create_dir(node.job_dir(other)).unwrap();
    std::os::unix::fs::symlink(tmp.path().join("elsewhere/result"), node.job_dir(other).join("result"))
        .unwrap();
    // A result of another job under this one's name.
    let stray = results_in(&tmp.path().join("stray"), other);
    let two = write(&stray, 2, b"stray");
    let name = dc_spool::layout::result(two.subtask, two.attempt);
    std::fs::copy(tmp.path().join("stray/result").join(&name), node.job_dir(job).join("result").join(&name))
        .unwrap();
    // A truncated result.
    let three = write(&there, 3, b"cut off");
    let name = dc_spool::layout::result(three.subtask, three.attempt);
    let file =
        std::fs::File::options().write(true).open(node.job_dir(job).join("result").join(&name)).unwrap();
    file.set_len(file.metadata().unwrap().len() - 1).unwrap();
    let here = tempfile::tempdir().unwrap();
    let into = results_in(here.path(), job);
    let at = || tls(&sched, &register.address);
    let outcomes = fetch(job, &[one, two, three], at(), &into, PATIENCE);
    assert!(
        outcomes.len() == 3
            && outcomes.values().all(|outcome| matches!(outcome, ResultFetchOutcome::Lost(_)))
    );
    let outcomes = fetch(other, &[one], at(), &into, PATIENCE);
    assert!(matches!(outcomes[&1], ResultFetchOutcome::Lost(_)));
    let outcomes = fetch(unique_job_uuid(), &[one], at(), &into, PATIENCE);
    assert_eq!(why(&outcomes[&1]), "the job is not on this node");
    assert!(into.list().unwrap().is_empty());
}

#[test]
fn unreachable_node_loses_only_its_own_results() {
    let mut sched = FakeNodeScheduler::tls();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (_session, register, _) = sched.accept_and_settle(1);
    let job = unique_job_uuid();
    let there = results_in(&node.job_dir(job), job);
    let one = write(&there, 1, b"one");
    let here = tempfile::tempdir().unwrap();
    let into = results_in(here.path(), job);
    let gone = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let nodes = BTreeMap::from([(1, tls(&sched, &register.address)), (2, tls(&sched, &gone.to_string()))]);
    let lost = ResultToFetch { node: 2, subtask: SubtaskId(2), ..one };
    let nobody = ResultToFetch { node: 3, subtask: SubtaskId(3), ..one };
    let mut outcomes = BTreeMap::new();
    fetch_results(job, &[lost, one, nobody], &nodes, &into, SHORT, |one, outcome| {
        outcomes.insert(one.subtask.0, outcome);
    })
    .unwrap();
    assert_eq!(outcomes[&1], ResultFetchOutcome::Fetched);
    assert!(
        matches!(outcomes[&2], ResultFetchOutcome::Lost(_))
            && matches!(outcomes[&3], ResultFetchOutcome::Lost(_))
    );
}

/// A fake node with scripted answers; `answer` is called once for each connection.
struct FakeResultNode {
    dir: tempfile::TempDir,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl FakeResultNode {
    fn new(
        connections: u32,
        mut answer: impl FnMut(u32, &[ResultRequest]) -> Vec<DataReply> + Send + 'static,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = LocalListener::bind(&dir.path().join("node.sock"), LocalSocketPolicy::Own).unwrap();
        let thread = std::thread::spawn(move || {
            for number in 0..connections {
                let (stream, who) = loop {
                    let mut fds = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
                    assert_eq!(poll(&mut fds, PollTimeout::from(20_000u16)), Ok(1), "a connection in time");
                    if let Some(taken) = listener.accept().unwrap() {
                        break taken;
                    }
                };
                let settings = dc_test_support::link::settings(
                    &[FrameSender::Local],
                    &[DATA_REQUEST_KINDS, FROM_PEER_KINDS],
                );
                let mut conn =
                    LinkConn::new(StreamSocket::Unix(stream), LinkSession::local(who, settings, 1));
                serve(&mut conn, |wanted| answer(number, wanted));
            }
        });
        Self { dir, thread: Some(thread) }
    }

    fn at(&self) -> NodeDialTarget {
        NodeDialTarget::Local(self.dir.path().join("node.sock"))
    }

    fn end(mut self) {
        self.thread.take().unwrap().join().unwrap();
    }
}

/// Answers requests until the other side closes the connection, or `answer` returns nothing.
fn serve(conn: &mut LinkConn, mut answer: impl FnMut(&[ResultRequest]) -> Vec<DataReply>) {
    loop {
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, conn.want_write());
        poll(&mut [PollFd::new(conn.as_fd(), flags)], PollTimeout::from(20_000u16)).unwrap();
        if conn.on_writable(1).is_err() || conn.on_readable(1).is_err() {
            return;
        }
        loop {
            let results = match conn.next_event() {
                Ok(Some(LinkEvent::Frame { kind, body })) => match DataRequest::decode(kind, body) {
                    Ok(DataRequest::FetchResults { results, .. }) => results,
                    other => panic!("{other:?}"),
                },
                Ok(Some(LinkEvent::Up(_))) => continue,
                Ok(None) => break,
                Ok(Some(_)) | Err(_) => return,
            };
            let answers = answer(&results);
            for message in &answers {
                conn.send(message.kind(), &message.body()).unwrap();
            }
            let is_last = !matches!(answers.last(), Some(DataReply::Done));
            while conn.want_write() {
                poll(&mut [PollFd::new(conn.as_fd(), PollFlags::POLLOUT)], PollTimeout::from(20_000u16))
                    .unwrap();
                if conn.on_writable(1).is_err() {
                    return;
                }
            }
            if is_last {
                return;
            }
        }
    }
}

fn result(bytes: u64, chunk: &[u8]) -> DataReply {
    let (dtype, layout) = (Dtype::U1 as u8, Layout::Bytes as u8);
    DataReply::Result { index: 0, dtype, layout, values_per_cell: 1, bytes, chunk: chunk.to_vec() }
}

/// A result to request from a fake node, and the store to receive it.
fn prepare_fetch(content: &[u8]) -> (tempfile::TempDir, JobUuid, ResultStore, ResultToFetch) {
    let here = tempfile::tempdir().unwrap();
    let job = unique_job_uuid();
    let wanted = write(&results_in(&here.path().join("model"), job), 0, content);
    let into = results_in(&here.path().join("into"), job);
    (here, job, into, wanted)
}

#[test]
fn interrupted_fetch_resumes_at_its_offset() {
    let content: Vec<u8> = (0..200_000u32).map(|i| (i % 251) as u8).collect();
    let (_here, job, into, wanted) = prepare_fetch(&content);
    let fake = FakeResultNode::new(2, move |number, wanted| match number {
        0 => vec![result(200_000, &content[..1000]), DataReply::Chunk(content[1000..70_000].to_vec())],
        _ => {
            assert_eq!(wanted[0].offset, 70_000);
            vec![
                result(130_000, &content[70_000..150_000]),
                DataReply::Chunk(content[150_000..].to_vec()),
                DataReply::Done,
            ]
        }
    });
    let outcomes = fetch(job, &[wanted], fake.at(), &into, PATIENCE);
    assert_eq!(outcomes[&0], ResultFetchOutcome::Fetched);
    into.open_verified(wanted.subtask, wanted.attempt).unwrap();
    fake.end();
}

#[test]
fn damaged_result_is_retried_once_then_lost() {
    let (_here, job, into, wanted) = prepare_fetch(b"the right bytes");
    let fake = FakeResultNode::new(2, |_, _| vec![result(15, b"the wrong bytes"), DataReply::Done]);
    let outcomes = fetch(job, &[wanted], fake.at(), &into, PATIENCE);
    assert!(why(&outcomes[&0]).contains("damaged"), "{outcomes:?}");
    assert!(into.list().unwrap().is_empty());
    fake.end();
    // The second answer is correct.
    let fake = FakeResultNode::new(2, |number, _| {
        vec![result(15, if number == 0 { b"the wrong bytes" } else { b"the right bytes" }), DataReply::Done]
    });
    assert_eq!(fetch(job, &[wanted], fake.at(), &into, PATIENCE)[&0], ResultFetchOutcome::Fetched);
    fake.end();
}

#[test]
fn malformed_answers_store_no_result() {
    let answers: [fn() -> Vec<DataReply>; 8] = [
        || vec![result(16, b"one byte too many")],
        || vec![result(15, b"more than was said")],
        || vec![result(15, b""), DataReply::Chunk(Vec::new())],
        || vec![result(15, b"the"), DataReply::Chunk(vec![7; CHUNK_BYTES_MAX])],
        || vec![result(15, b"the"), DataReply::Done],
        || vec![DataReply::Chunk(b"of nothing".to_vec())],
        || vec![DataReply::Length(Some(3))],
        || match result(15, b"the right bytes") {
            DataReply::Result { bytes, chunk, .. } => {
                vec![DataReply::Result { index: 0, dtype: 99, layout: 99, values_per_cell: 0, bytes, chunk }]
            }
            other => vec![other],
        },
    ];
    for answer in answers {
        let (_here, job, into, wanted) = prepare_fetch(b"the right bytes");
        let fake = FakeResultNode::new(1, move |_, _| answer());
        let outcomes = fetch(job, &[wanted], fake.at(), &into, SHORT);
        assert!(matches!(outcomes[&0], ResultFetchOutcome::Lost(_)), "{outcomes:?}");
        assert!(into.list().unwrap().is_empty());
    }
}
