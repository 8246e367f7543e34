//! A scripted scheduler: a thread on a Unix socket that speaks the cluster's protocol, and decides nothing.

use dc_model::cluster::client::{EncodedRecord, FROM_CLIENT_KINDS, FromClient, JobRef, ToClient};
use dc_model::cluster::{NodeRow, NodeState};
use dc_model::job::JobRecord;
use dc_model::{JobUuid, Record};
use dc_net::{FrameSender, LinkConn, LinkEvent, LinkSession, LocalListener, LocalSocketPolicy, StreamSocket};
use dc_test_support::link::settings;
use nix::poll::{PollFd, PollFlags, poll};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

/// The scripted scheduler's reply to one client message.
#[derive(Default)]
pub struct ScriptedReply {
    send: Vec<ToClient>,
    hang_up: bool,
    sends_close: bool,
}

impl ScriptedReply {
    pub fn send(&mut self, message: ToClient) {
        self.send.push(message);
    }

    /// Closes the connection after the messages of this reply.
    pub fn hang_up(&mut self) {
        self.hang_up = true;
    }

    /// Like [`ScriptedReply::hang_up`], but first sends the close message of a scheduler that shuts down.
    pub fn shut_down(&mut self) {
        (self.hang_up, self.sends_close) = (true, true);
    }
}

/// A scripted scheduler running in a thread. Dropping it stops the thread.
pub struct FakeScheduler {
    path: PathBuf,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// The decoded contents of a `Submit` message.
pub struct SubmittedJob {
    pub key: [u8; 16],
    pub record: JobRecord,
    pub resource_request: dc_model::cluster::ResourceRequest,
}

impl FakeScheduler {
    /// Listens at `socket` in this directory. `script` is called with each message and the number of its
    /// connection, from 0. Queries for nodes are answered with two nodes of four cores, n1 and n2.
    pub fn start(
        dir: &Path,
        script: impl FnMut(usize, &FromClient, &mut ScriptedReply) + Send + 'static,
    ) -> Self {
        Self::start_with(dir, vec![node(1), node(2)], script)
    }

    /// Like [`FakeScheduler::start`], but reports the given nodes.
    pub fn start_with(
        dir: &Path,
        nodes: Vec<NodeRow>,
        mut script: impl FnMut(usize, &FromClient, &mut ScriptedReply) + Send + 'static,
    ) -> Self {
        let path = dir.join("sched");
        let listener = LocalListener::bind(&path, LocalSocketPolicy::Own).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let thread_stop = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut connection = 0;
            while !thread_stop.load(Ordering::Relaxed) {
                let _ = poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], 50u16);
                if let Some((stream, credentials)) = listener.accept().unwrap() {
                    let session = LinkSession::local(
                        credentials,
                        settings(&[FrameSender::Local], &[FROM_CLIENT_KINDS]),
                        0,
                    );
                    serve_connection(
                        LinkConn::new(StreamSocket::Unix(stream), session),
                        &nodes,
                        &thread_stop,
                        |message, answer| {
                            script(connection, message, answer);
                        },
                    );
                    connection += 1;
                }
            }
        });
        Self { path, stop, thread: Some(thread) }
    }

    #[must_use]
    pub fn address(&self) -> &Path {
        &self.path
    }
}

impl Drop for FakeScheduler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        // A script that failed fails the test.
        if matches!(ended, Some(Err(_))) && !std::thread::panicking() {
            panic!("the script of the fake scheduler failed");
        }
    }
}

fn serve_connection(
    mut conn: LinkConn,
    nodes: &[NodeRow],
    stop: &AtomicBool,
    mut script: impl FnMut(&FromClient, &mut ScriptedReply),
) {
    let start_time = Instant::now();
    loop {
        let now_ns = start_time.elapsed().as_nanos() as u64;
        let mut messages = Vec::new();
        let read = conn.on_readable(now_ns);
        loop {
            match conn.next_event() {
                Ok(Some(LinkEvent::Frame { kind, body })) => {
                    messages.push(FromClient::decode(kind, body).unwrap());
                }
                Ok(Some(LinkEvent::Ended { .. })) | Err(_) => return,
                Ok(Some(_)) => {}
                Ok(None) => break,
            }
        }
        for message in messages {
            let mut answer = ScriptedReply::default();
            if let FromClient::ListNodes { request } | FromClient::Query { request, .. } = message {
                answer.send(ToClient::Nodes { request, nodes: nodes.to_vec() });
            } else {
                script(&message, &mut answer);
            }
            for message in answer.send {
                conn.send(message.kind(), &message.body()).unwrap();
            }
            if answer.sends_close {
                conn.session().close("dcsched stops");
            }
            if answer.hang_up {
                let _ = conn.on_writable(now_ns);
                return;
            }
        }
        if read.is_err() || conn.on_writable(now_ns).is_err() || stop.load(Ordering::Relaxed) {
            return;
        }
        let out = if conn.want_write() { PollFlags::POLLOUT } else { PollFlags::empty() };
        let _ = poll(&mut [PollFd::new(conn.as_fd(), PollFlags::POLLIN | out)], 50u16);
    }
}

/// Returns the row of a node with four cores.
#[must_use]
pub fn node(number: u32) -> NodeRow {
    NodeRow {
        number,
        name: format!("n{number}"),
        state: NodeState::Up,
        cores: 4,
        memory_bytes: 1 << 30,
        ..NodeRow::default()
    }
}

#[must_use]
pub fn decode_submission(message: &FromClient) -> SubmittedJob {
    let FromClient::Submit { key, resource_request, record, .. } = message else {
        panic!("no submission: {message:?}")
    };
    let record = dc_spool::job::decode(record).unwrap();
    SubmittedJob { key: *key, record, resource_request: (**resource_request).clone() }
}

/// Builds the reply that accepts a submission as job 7.
#[must_use]
pub fn accepted_reply(message: &FromClient) -> ToClient {
    let FromClient::Submit { request, .. } = message else { panic!("no submission: {message:?}") };
    ToClient::Accepted { request: *request, id: 7, uuid: decode_submission(message).record.uuid }
}

/// Returns the reply to a request to attach to job 7, the job's UUID, and the sequence number to resume after.
#[must_use]
pub fn attached_reply(message: &FromClient) -> (ToClient, JobUuid, u64) {
    let FromClient::Attach { request, job: JobRef::Uuid(uuid), after } = message else {
        panic!("no attachment: {message:?}")
    };
    let answer = ToClient::Attached {
        request: *request,
        id: 7,
        resource_request: Box::default(),
        record: Vec::new(),
        seq: 0,
        state: Vec::new(),
    };
    (answer, *uuid, *after)
}

/// Builds the message in which the scheduler sends journal records to subscribers.
#[must_use]
pub fn records(job: JobUuid, first_seq: u64, records: &[Record], durable_seq: u64) -> ToClient {
    let records = records.iter().map(|record| {
        let (kind, payload) = dc_spool::journal::to_payload(record);
        EncodedRecord { kind, payload }
    });
    ToClient::Records { job, first_seq, records: records.collect(), durable_seq }
}
