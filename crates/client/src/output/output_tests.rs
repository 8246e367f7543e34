//! Tests that node output is neither lost nor duplicated, whatever happens to connections and nodes. The nodes are
//! fakes that speak dcd's protocol.

use super::*;
use crate::nodes::NodeUnreachable;
use crate::output::MissingOutput;
use crate::output::OutputReaderHandle;
use crate::replica::PlacedAttempt;
use dc_model::cluster::NodeState;
use dc_model::cluster::peer::{FROM_PEER_KINDS, FromPeer, StreamEnd, ToPeer};
use dc_model::wire::{FrameBuffer, OutputPosition, ToStarter};
use dc_model::{Attempt, JobUuid, Rank};
use dc_net::{
    FrameRule, FrameRules, FrameSender, FrameSenderSet, LinkConn, LinkEvent, LinkSession, LinkSettings,
    LocalListener, LocalSocketPolicy, StreamSocket,
};
use dc_node_client::client::JobStreamClient;
use std::io::Read;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The node's end of a connection.
struct FakeOutputNode {
    number: u32,
    conn: LinkConn,
    sent: u64,
}

impl FakeOutputNode {
    /// Receives dcrun's next message. Returns `None` if dcrun has closed the connection.
    fn receive(&mut self) -> Option<FromPeer> {
        let end = Instant::now() + TEST_TIMEOUT;
        loop {
            match self.conn.next_event() {
                Ok(Some(LinkEvent::Frame { kind, body })) => match FromPeer::decode(kind, body).unwrap() {
                    FromPeer::KeepAlive => {}
                    message => return Some(message),
                },
                Ok(Some(LinkEvent::Up(_))) => {}
                Ok(None) => {
                    assert!(Instant::now() < end, "dcrun was to say something");
                    let mut flags = PollFlags::POLLIN;
                    flags.set(PollFlags::POLLOUT, self.conn.want_write());
                    let _ = poll(&mut [PollFd::new(self.conn.as_fd(), flags)], PollTimeout::from(100u8));
                    let _ = self.conn.on_writable(0);
                    let _ = self.conn.on_readable(0);
                }
                _ => return None,
            }
        }
    }

    /// Receives the attach request, and returns the position up to which dcrun has all output.
    fn expect_attach(&mut self) -> Option<OutputPosition> {
        match self.receive() {
            Some(FromPeer::Attach { received, .. }) => received,
            other => panic!("{other:?}"),
        }
    }

    fn send(&mut self, message: &ToPeer) {
        self.conn.send(message.kind(), &message.body()).unwrap();
        self.conn.on_writable(0).unwrap();
    }

    fn start_at(&mut self, offset: u64) {
        self.sent = offset;
        self.send(&ToPeer::OutputStart(OutputPosition { starter_incarnation: 9, offset }));
    }

    /// Sends output of subtask 0.
    fn print(&mut self, text: &str, is_last: bool) {
        let (subtask, attempt, rank) = (SubtaskId(0), Attempt(1), Rank(0));
        let bytes = text.as_bytes().to_vec();
        let frame = OutputFrame { subtask, attempt, rank, is_stderr: false, is_last, bytes };
        let mut encoded = Vec::new();
        frame.encode(&mut encoded);
        self.sent += encoded.len() as u64;
        self.send(&ToPeer::Output { end: self.sent, frame });
    }

    fn wait_for_message(&mut self, what: &FromPeer) {
        while self.receive().expect("it is still connected") != *what {}
    }
}

struct FakeNodeConnector {
    dir: tempfile::TempDir,
    new_nodes: Mutex<Sender<FakeOutputNode>>,
    fails: Arc<Mutex<Option<String>>>,
    tries: Arc<Mutex<u32>>,
}

impl NodeConnector for FakeNodeConnector {
    fn open_streams(
        &self,
        node: &NodeRow,
        job: JobUuid,
        have: Option<OutputPosition>,
    ) -> Result<JobStreamClient, NodeUnreachable> {
        let number = {
            let mut tries = self.tries.lock().unwrap();
            *tries += 1;
            *tries
        };
        if let Some(why) = self.fails.lock().unwrap().clone() {
            return Err(NodeUnreachable(why));
        }
        let path = self.dir.path().join(number.to_string());
        let listener = LocalListener::bind(&path, LocalSocketPolicy::Own).unwrap();
        let stream =
            JobStreamClient::dial(&dc_node_client::client::NodeDialTarget::Local(path), job, have).unwrap();
        let (socket, who) = listener.accept().unwrap().unwrap();
        let from = FrameSenderSet::new(&[FrameSender::Local]);
        let rule = |(kind, bytes): &(u8, usize)| FrameRule { kind: *kind, from, body_bytes_max: *bytes };
        let rules: Vec<FrameRule> = FROM_PEER_KINDS.iter().map(rule).collect();
        let settings = LinkSettings::new(Arc::new(FrameRules::new(&rules).unwrap()));
        let conn = LinkConn::new(StreamSocket::Unix(socket), LinkSession::local(who, settings, 0));
        self.new_nodes.lock().unwrap().send(FakeOutputNode { number: node.number, conn, sent: 0 }).unwrap();
        Ok(stream)
    }

    fn resolve_address(
        &self,
        _: &NodeRow,
    ) -> Result<dc_node_client::client::NodeDialTarget, NodeUnreachable> {
        Err(NodeUnreachable("nobody asks".to_owned()))
    }
}

struct OutputFixture {
    streams: OutputReaderHandle,
    new_nodes: Receiver<FakeOutputNode>,
    events: Receiver<OutputReaderEvent>,
    console: UnixStream,
    fails: Arc<Mutex<Option<String>>>,
    tries: Arc<Mutex<u32>>,
}

fn fixture(connections_max: usize) -> OutputFixture {
    fixture_with(plan(connections_max))
}

fn plan(connections_max: usize) -> OutputReaderConfig {
    OutputReaderConfig {
        job: JobUuid([1; 16]),
        streams_per_attempt: 1,
        has_input: false,
        is_gang: false,
        connections_max,
        has_submitted: true,
        may_have_run_before: false,
    }
}

fn fixture_with(plan: OutputReaderConfig) -> OutputFixture {
    let (sender, new_nodes) = channel();
    let (fails, tries) = (Arc::new(Mutex::new(None)), Arc::new(Mutex::new(0)));
    let dir = tempfile::tempdir().unwrap();
    let made_by = FakeNodeConnector {
        dir,
        new_nodes: Mutex::new(sender),
        fails: Arc::clone(&fails),
        tries: Arc::clone(&tries),
    };
    let (ours, console) = UnixStream::pair().unwrap();
    console.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let (event_sender, events) = channel();
    let streams =
        OutputReaderHandle::start(Arc::new(made_by), plan, ours, move |what| drop(event_sender.send(what)))
            .unwrap();
    OutputFixture { streams, new_nodes, events, console, fails, tries }
}

fn row(number: u32) -> NodeRow {
    let address = format!("host{number}:7701");
    NodeRow { number, name: format!("n{number}"), address, state: NodeState::Up, ..NodeRow::default() }
}

fn placed(node: u32) -> PlacedAttempt {
    PlacedAttempt { subtask: SubtaskId(0), attempt: Attempt(1), rank: Rank(0), node }
}

/// Returns the next text that the console would show, or `None` at the end.
fn next_console_text(console: &mut UnixStream) -> Option<String> {
    let mut frames = FrameBuffer::default();
    loop {
        if let Some((kind, body)) = frames.next_frame().unwrap() {
            return Some(String::from_utf8(OutputFrame::decode(kind, body).unwrap().bytes).unwrap());
        }
        let mut byte = [0];
        match console.read(&mut byte) {
            Ok(0) => return None,
            Ok(_) => frames.push(&byte),
            Err(error) => panic!("nothing is shown: {error}"),
        }
    }
}

fn wait<T>(receiver: &Receiver<T>) -> T {
    receiver.recv_timeout(TEST_TIMEOUT).unwrap()
}

#[test]
fn reconnect_resumes_after_acknowledged_output() {
    let mut fixture = fixture_with(OutputReaderConfig { has_submitted: false, ..plan(9) });
    fixture.streams.on_launched(row(3), placed(3));
    let mut node = wait(&fixture.new_nodes);
    assert_eq!((node.number, node.expect_attach()), (3, None));
    node.start_at(100);
    node.print("a\n", false);
    assert_eq!(next_console_text(&mut fixture.console).as_deref(), Some("a\n"));
    let end = node.sent;
    drop(node);
    let mut node = wait(&fixture.new_nodes);
    assert_eq!(node.expect_attach(), Some(OutputPosition { starter_incarnation: 9, offset: end }));
    node.start_at(end);
    node.print("b\n", true);
    assert_eq!(next_console_text(&mut fixture.console).as_deref(), Some("b\n"));
    node.wait_for_message(&FromPeer::AckOutput {
        at: OutputPosition { starter_incarnation: 9, offset: node.sent },
    });
    fixture.streams.on_attempt_ended(placed(3));
    fixture.streams.on_job_ended();
    node.wait_for_message(&FromPeer::JobEnded);
    node.send(&ToPeer::NoMoreOutput);
    assert_eq!(next_console_text(&mut fixture.console), None, "all was had");
    assert!(fixture.events.try_recv().is_err(), "nothing is missing");
}

#[test]
fn silent_node_is_awaited_after_job_end() {
    let mut output_fixture = fixture(9);
    output_fixture.streams.on_launched(row(1), placed(1));
    let mut node = wait(&output_fixture.new_nodes);
    output_fixture.streams.on_attempt_ended(placed(1));
    output_fixture.streams.on_job_ended();
    // Keep the node silent until the user is told of the wait.
    assert_eq!(
        wait(&output_fixture.events),
        OutputReaderEvent::WaitingForNodes(vec!["n1 (host1:7701)".to_owned()])
    );
    assert_eq!(node.expect_attach(), None);
    node.start_at(0);
    node.print("late\n", true);
    assert_eq!(next_console_text(&mut output_fixture.console).as_deref(), Some("late\n"));
    assert_eq!(next_console_text(&mut output_fixture.console), None);
    assert!(output_fixture.events.try_recv().is_err(), "nothing is missing");
}

#[test]
fn node_that_lost_output_is_reported() {
    let mut output_fixture = fixture(9);
    output_fixture.streams.on_launched(row(1), placed(1));
    let mut node = wait(&output_fixture.new_nodes);
    output_fixture.streams.on_attempt_ended(placed(1));
    output_fixture.streams.on_job_ended();
    node.wait_for_message(&FromPeer::JobEnded);
    node.send(&ToPeer::NoMoreOutput);
    assert_eq!(next_console_text(&mut output_fixture.console), None);
    let OutputReaderEvent::OutputMissing(nodes) = wait(&output_fixture.events) else {
        panic!("it was to be missed")
    };
    assert_eq!(nodes[0].0, "n1 (host1:7701)");
}

#[test]
fn lost_node_without_outstanding_output_is_not_awaited() {
    let mut output_fixture = fixture(9);
    *output_fixture.fails.lock().unwrap() = Some("no route to host".to_owned());
    for (number, is_repeated) in [(1, true), (2, false)] {
        output_fixture.streams.on_launched(row(number), placed(number));
        match is_repeated {
            true => output_fixture.streams.on_attempt_abandoned(placed(number)),
            false => output_fixture.streams.on_attempt_ended(placed(number)),
        }
        output_fixture.streams.update_node(&NodeRow { state: NodeState::Lost, ..row(number) });
    }
    output_fixture.streams.on_job_ended();
    assert_eq!(next_console_text(&mut output_fixture.console), None);
    let missing =
        MissingOutput { reason: "the node is lost".to_owned(), is_still_on_node: false, is_certain: true };
    let missing_output = OutputReaderEvent::OutputMissing(vec![("n2 (host2:7701)".to_owned(), missing)]);
    assert_eq!(
        wait(&output_fixture.events),
        missing_output,
        "the other node's attempt is repeated elsewhere"
    );
}

#[test]
fn unreachable_node_is_retried_with_backoff_and_reported() {
    let mut output_fixture = fixture(9);
    *output_fixture.fails.lock().unwrap() = Some("no such host".to_owned());
    output_fixture.streams.on_launched(row(1), placed(1));
    output_fixture.streams.on_attempt_ended(placed(1));
    output_fixture.streams.on_job_ended();
    let missing =
        MissingOutput { reason: "no such host".to_owned(), is_still_on_node: true, is_certain: true };
    let missing_output = vec![("n1 (host1:7701)".to_owned(), missing)];
    let events = std::iter::repeat_with(|| wait(&output_fixture.events))
        .find(|events| !matches!(events, OutputReaderEvent::WaitingForNodes(_)));
    assert_eq!(events, Some(OutputReaderEvent::OutputMissing(missing_output)));
    assert_eq!(next_console_text(&mut output_fixture.console), None);
    let tries = *output_fixture.tries.lock().unwrap();
    assert!((3..30).contains(&tries), "{tries} tries");
}

#[test]
fn nodes_take_turns_when_descriptors_are_scarce() {
    let mut output_fixture = fixture(2);
    let nodes = 7;
    (0..nodes).for_each(|number| output_fixture.streams.on_launched(row(number), placed(number)));
    let mut others = BTreeMap::new();
    let mut left: BTreeSet<u32> = (0..nodes).collect();
    // Each node sends its line on its second connection at the earliest, so that all have to wait for their turns.
    while !left.is_empty() {
        let mut node = wait(&output_fixture.new_nodes);
        let number = node.number;
        if others.insert(number, ()).is_none() {
            assert_eq!(node.expect_attach(), None);
            node.start_at(0);
            while node.receive().is_some() {}
            continue;
        }
        node.expect_attach();
        node.start_at(0);
        node.print(&format!("{number}\n"), true);
        assert_eq!(next_console_text(&mut output_fixture.console), Some(format!("{number}\n")));
        left.remove(&number);
    }
}

#[test]
fn output_goes_to_the_dcrun_that_attached_last() {
    let mut output_fixture = fixture(9);
    output_fixture.streams.on_launched(row(1), placed(1));
    let mut node = wait(&output_fixture.new_nodes);
    node.expect_attach();
    node.send(&ToPeer::Superseded);
    assert_eq!(wait(&output_fixture.events), OutputReaderEvent::TakenByOtherClient);
    output_fixture.streams.on_attempt_ended(placed(1));
    output_fixture.streams.on_job_ended();
    assert_eq!(next_console_text(&mut output_fixture.console), None);
    assert!(missing_output(&output_fixture).reason.contains("another dcrun"));
}

/// Returns the missing output reported for the only node.
fn missing_output(fixture: &OutputFixture) -> MissingOutput {
    let OutputReaderEvent::OutputMissing(mut nodes) = wait(&fixture.events) else {
        panic!("it was to be missed")
    };
    nodes.remove(0).1
}

#[test]
fn output_taken_by_another_dcrun_is_reported_missing() {
    let mut output_fixture = fixture(9);
    output_fixture.streams.on_launched(row(1), placed(1));
    let mut node = wait(&output_fixture.new_nodes);
    node.expect_attach();
    node.start_at(0);
    node.start_at(50);
    node.print("rest\n", true);
    assert_eq!(next_console_text(&mut output_fixture.console).as_deref(), Some("rest\n"));
    output_fixture.streams.on_job_ended();
    assert_eq!(next_console_text(&mut output_fixture.console), None);
    assert!(missing_output(&output_fixture).reason.contains("another dcrun"));
}

#[test]
fn earlier_output_is_reported_missing_only_on_first_run() {
    for may_have_run_before in [false, true] {
        let mut fixture = fixture_with(OutputReaderConfig { may_have_run_before, ..plan(9) });
        fixture.streams.on_launched(row(1), placed(1));
        let mut node = wait(&fixture.new_nodes);
        node.expect_attach();
        node.start_at(50);
        node.print("rest\n", true);
        assert_eq!(next_console_text(&mut fixture.console).as_deref(), Some("rest\n"));
        fixture.streams.on_job_ended();
        assert_eq!(next_console_text(&mut fixture.console), None);
        let is_missed =
            fixture.events.try_iter().any(|events| matches!(events, OutputReaderEvent::OutputMissing(_)));
        assert_eq!(is_missed, !may_have_run_before);
    }
}

#[test]
fn late_client_reports_only_unfetched_output_missing() {
    let end = |attempt| StreamEnd { subtask: SubtaskId(0), attempt: Attempt(attempt), rank: Rank(0) };
    let second = PlacedAttempt { attempt: Attempt(2), ..placed(1) };
    let reason = "the node does not have it any more".to_owned();
    let lost = vec![(
        "n1 (host1:7701)".to_owned(),
        MissingOutput { reason, is_still_on_node: false, is_certain: false },
    )];
    for (fetched, wanted) in [
        (vec![end(1), end(2)], None),
        (vec![end(1)], Some(OutputReaderEvent::OutputMissing(lost))),
        (vec![end(2)], Some(OutputReaderEvent::FailureOutputMissing(1))),
    ] {
        let mut fixture = fixture_with(OutputReaderConfig { has_submitted: false, ..plan(9) });
        let events = vec![
            SkippedEvent::Launched(second),
            SkippedEvent::Ended(second),
            SkippedEvent::FailedBefore(second, 1),
        ];
        fixture.streams.0.push(OutputReaderCommand::RecordsSkipped(vec![row(1)], events));
        fixture.streams.fetch_earlier_output(&row(1));
        fixture.streams.on_job_ended();
        let mut node = wait(&fixture.new_nodes);
        node.wait_for_message(&FromPeer::JobEnded);
        node.send(&ToPeer::Fetched(fetched));
        node.send(&ToPeer::NoMoreOutput);
        assert_eq!(next_console_text(&mut fixture.console), None);
        assert_eq!(
            fixture.events.try_iter().find(|event| !matches!(event, OutputReaderEvent::WaitingForNodes(_))),
            wanted
        );
    }
}

#[test]
fn output_comes_from_all_nodes_and_input_goes_to_one() {
    let mut output_fixture = fixture(9);
    let mut nodes = BTreeMap::new();
    for number in [1, 2] {
        output_fixture.streams.on_launched(row(number), placed(number));
    }
    for _ in 0..2 {
        let mut node = wait(&output_fixture.new_nodes);
        node.expect_attach();
        node.start_at(0);
        nodes.insert(node.number, node);
    }
    let second = nodes.get_mut(&2).unwrap();
    second.print("2\n", false);
    assert_eq!(next_console_text(&mut output_fixture.console).as_deref(), Some("2\n"));
    let (subtask, attempt) = (SubtaskId(5), Attempt(2));
    second.send(&ToPeer::WantInput(FromStarter::WantInput { subtask, attempt, at: 7, room: 9 }));
    assert_eq!(
        wait(&output_fixture.events),
        OutputReaderEvent::InputRequested { node: 2, subtask, attempt, at: 7, capacity: 9 }
    );
    let then = dc_model::wire::InputContinuation::End;
    let input = ToStarter::Input { subtask, attempt, at: 7, bytes: vec![1, 2], then };
    output_fixture.streams.send_input(2, &input);
    second.wait_for_message(&FromPeer::Input(Box::new(input)));
    nodes.get_mut(&1).unwrap().print("1\n", false);
    assert_eq!(next_console_text(&mut output_fixture.console).as_deref(), Some("1\n"));
}

#[test]
fn stalled_console_applies_backpressure_to_nodes() {
    let mut output_fixture = fixture(9);
    output_fixture.streams.on_launched(row(1), placed(1));
    let mut node = wait(&output_fixture.new_nodes);
    node.expect_attach();
    node.start_at(0);
    let line = format!("{}\n", "x".repeat(60_000));
    // Send until nothing more is accepted for a while.
    let (mut since, mut sent) = (Instant::now(), 0);
    while since.elapsed() < Duration::from_millis(500) {
        if !node.conn.want_write() {
            node.print(&line, false);
            sent += line.len();
            since = Instant::now();
        }
        let _ = node.conn.on_writable(0);
        std::thread::yield_now();
    }
    assert!(sent < 16 << 20, "{sent} bytes were taken, and nobody read them");
    assert!(sent > 60_000);
    assert_eq!(next_console_text(&mut output_fixture.console).as_deref(), Some(line.as_str()));
}

#[test]
fn last_acknowledgement_is_repeated_after_reconnect() {
    let mut output_fixture = fixture(9);
    output_fixture.streams.on_launched(row(3), placed(3));
    let mut node = wait(&output_fixture.new_nodes);
    node.expect_attach();
    node.start_at(0);
    node.print("all\n", true);
    assert_eq!(next_console_text(&mut output_fixture.console).as_deref(), Some("all\n"));
    let offset = node.sent;
    drop(node);
    assert_eq!(
        wait(&output_fixture.new_nodes).expect_attach(),
        Some(OutputPosition { starter_incarnation: 9, offset })
    );
}
