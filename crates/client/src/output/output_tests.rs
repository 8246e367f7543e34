//! Tests that node output is neither lost nor duplicated, whatever happens to connections and nodes. The nodes are
//! fakes that speak dcd's protocol.

use super::*;
use crate::nodes::Unreached;
use crate::output::Missing;
use crate::output::Streams;
use crate::replica::Lane;
use dc_model::cluster::NodeState;
use dc_model::cluster::peer::{FROM_PEER, FromPeer, StreamEnd, ToPeer};
use dc_model::wire::{FrameBuffer, OutputAt, ToStarter};
use dc_model::{Attempt, JobUuid, Rank};
use dc_net::{
    Conn, Event, LocalListener, LocalPolicy, Parties, Party, Rule, Rules, Session, Settings, Socket,
};
use dc_node_client::client::Stream;
use std::io::Read;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, channel};

const DEADLINE: Duration = Duration::from_secs(30);

/// The node's end of a connection.
struct FakeNode {
    number: u32,
    conn: Conn,
    sent: u64,
}

impl FakeNode {
    /// Receives dcrun's next message. Returns `None` if dcrun has closed the connection.
    fn hear(&mut self) -> Option<FromPeer> {
        let end = Instant::now() + DEADLINE;
        loop {
            match self.conn.next_event() {
                Ok(Some(Event::Frame { kind, body })) => match FromPeer::decode(kind, body).unwrap() {
                    FromPeer::Alive => {}
                    message => return Some(message),
                },
                Ok(Some(Event::Up(_))) => {}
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
    fn attached(&mut self) -> Option<OutputAt> {
        match self.hear() {
            Some(FromPeer::Attach { have, .. }) => have,
            other => panic!("{other:?}"),
        }
    }

    fn say(&mut self, message: &ToPeer) {
        self.conn.send(message.kind(), &message.body()).unwrap();
        self.conn.on_writable(0).unwrap();
    }

    fn from(&mut self, offset: u64) {
        self.sent = offset;
        self.say(&ToPeer::From(OutputAt { starter_inc: 9, offset }));
    }

    /// Sends output of subtask 0.
    fn print(&mut self, text: &str, last: bool) {
        let (subtask, attempt, rank) = (SubtaskId(0), Attempt(1), Rank(0));
        let bytes = text.as_bytes().to_vec();
        let frame = Output { subtask, attempt, rank, stderr: false, last, bytes };
        let mut encoded = Vec::new();
        frame.encode(&mut encoded);
        self.sent += encoded.len() as u64;
        self.say(&ToPeer::Output { end: self.sent, frame });
    }

    fn hears(&mut self, what: &FromPeer) {
        while self.hear().expect("it is still connected") != *what {}
    }
}

struct Made {
    dir: tempfile::TempDir,
    made: Mutex<Sender<FakeNode>>,
    fails: Arc<Mutex<Option<String>>>,
    tries: Arc<Mutex<u32>>,
}

impl Reach for Made {
    fn streams(&self, node: &NodeRow, job: JobUuid, have: Option<OutputAt>) -> Result<Stream, Unreached> {
        let number = {
            let mut tries = self.tries.lock().unwrap();
            *tries += 1;
            *tries
        };
        if let Some(why) = self.fails.lock().unwrap().clone() {
            return Err(Unreached(why));
        }
        let path = self.dir.path().join(number.to_string());
        let listener = LocalListener::bind(&path, LocalPolicy::Own).unwrap();
        let stream =
            Stream::dial(&dc_node_client::client::NodeAt::Local(path, Vec::new()), job, have).unwrap();
        let (socket, who) = listener.accept().unwrap().unwrap();
        let from = Parties::of(&[Party::Local]);
        let rule = |(kind, _, bytes): &(u8, &str, usize)| Rule { kind: *kind, from, body_bytes_max: *bytes };
        let rules: Vec<Rule> = FROM_PEER.iter().map(rule).collect();
        let settings = Settings::new(dc_model::VERSIONS, Arc::new(Rules::new(&rules).unwrap()));
        let conn = Conn::new(Socket::Unix(socket), Session::local(who, settings, 0));
        self.made.lock().unwrap().send(FakeNode { number: node.number, conn, sent: 0 }).unwrap();
        Ok(stream)
    }

    fn at(&self, _: &NodeRow) -> Result<dc_node_client::client::NodeAt, Unreached> {
        Err(Unreached("nobody asks".to_owned()))
    }
}

struct Stage {
    streams: Streams,
    made: Receiver<FakeNode>,
    told: Receiver<Told>,
    console: UnixStream,
    fails: Arc<Mutex<Option<String>>>,
    tries: Arc<Mutex<u32>>,
}

fn stage(room: usize) -> Stage {
    stage_of(plan(room))
}

fn plan(room: usize) -> Plan {
    Plan {
        job: JobUuid([1; 16]),
        streams: 1,
        has_input: false,
        is_gang: false,
        room,
        has_submitted: true,
        may_have_run_before: false,
    }
}

fn stage_of(plan: Plan) -> Stage {
    let (sender, made) = channel();
    let (fails, tries) = (Arc::new(Mutex::new(None)), Arc::new(Mutex::new(0)));
    let dir = tempfile::tempdir().unwrap();
    let made_by =
        Made { dir, made: Mutex::new(sender), fails: Arc::clone(&fails), tries: Arc::clone(&tries) };
    let (ours, console) = UnixStream::pair().unwrap();
    console.set_read_timeout(Some(DEADLINE)).unwrap();
    let (tell, told) = channel();
    let streams = Streams::start(Arc::new(made_by), plan, ours, move |what| drop(tell.send(what))).unwrap();
    Stage { streams, made, told, console, fails, tries }
}

fn row(number: u32) -> NodeRow {
    let address = format!("host{number}:7701");
    NodeRow { number, name: format!("n{number}"), address, state: NodeState::Up, ..NodeRow::default() }
}

fn lane(node: u32) -> Lane {
    Lane { subtask: SubtaskId(0), attempt: Attempt(1), rank: Rank(0), node }
}

/// Returns the next text that the console would show, or `None` at the end.
fn shown(console: &mut UnixStream) -> Option<String> {
    let mut frames = FrameBuffer::default();
    loop {
        if let Some((kind, body)) = frames.next_frame().unwrap() {
            return Some(String::from_utf8(Output::decode(kind, body).unwrap().bytes).unwrap());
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
    receiver.recv_timeout(DEADLINE).unwrap()
}

#[test]
fn a_new_connection_goes_on_from_what_was_taken() {
    let mut stage = stage_of(Plan { has_submitted: false, ..plan(9) });
    stage.streams.launched(row(3), lane(3));
    let mut node = wait(&stage.made);
    assert_eq!((node.number, node.attached()), (3, None));
    node.from(100);
    node.print("a\n", false);
    assert_eq!(shown(&mut stage.console).as_deref(), Some("a\n"));
    let end = node.sent;
    drop(node);
    let mut node = wait(&stage.made);
    assert_eq!(node.attached(), Some(OutputAt { starter_inc: 9, offset: end }));
    node.from(end);
    node.print("b\n", true);
    assert_eq!(shown(&mut stage.console).as_deref(), Some("b\n"));
    node.hears(&FromPeer::Taken { at: OutputAt { starter_inc: 9, offset: node.sent } });
    stage.streams.ended(lane(3));
    stage.streams.job_ended();
    node.hears(&FromPeer::JobEnded);
    node.say(&ToPeer::Nothing);
    assert_eq!(shown(&mut stage.console), None, "all was had");
    assert!(stage.told.try_recv().is_err(), "nothing is missing");
}

#[test]
fn a_silent_node_is_waited_for_after_the_jobs_end() {
    let mut stage = stage(9);
    stage.streams.launched(row(1), lane(1));
    let mut node = wait(&stage.made);
    stage.streams.ended(lane(1));
    stage.streams.job_ended();
    // Keep the node silent until the user is told of the wait.
    assert_eq!(wait(&stage.told), Told::Waits(vec!["n1 (host1:7701)".to_owned()]));
    assert_eq!(node.attached(), None);
    node.from(0);
    node.print("late\n", true);
    assert_eq!(shown(&mut stage.console).as_deref(), Some("late\n"));
    assert_eq!(shown(&mut stage.console), None);
    assert!(stage.told.try_recv().is_err(), "nothing is missing");
}

#[test]
fn a_node_that_has_lost_the_output_is_named() {
    let mut stage = stage(9);
    stage.streams.launched(row(1), lane(1));
    let mut node = wait(&stage.made);
    stage.streams.ended(lane(1));
    stage.streams.job_ended();
    node.hears(&FromPeer::JobEnded);
    node.say(&ToPeer::Nothing);
    assert_eq!(shown(&mut stage.console), None);
    let Told::Missed(nodes) = wait(&stage.told) else { panic!("it was to be missed") };
    assert_eq!(nodes[0].0, "n1 (host1:7701)");
}

#[test]
fn a_lost_node_that_owes_nothing_is_not_waited_for() {
    let mut stage = stage(9);
    *stage.fails.lock().unwrap() = Some("no route to host".to_owned());
    for (number, is_repeated) in [(1, true), (2, false)] {
        stage.streams.launched(row(number), lane(number));
        match is_repeated {
            true => stage.streams.void(lane(number)),
            false => stage.streams.ended(lane(number)),
        }
        stage.streams.node(&NodeRow { state: NodeState::Lost, ..row(number) });
    }
    stage.streams.job_ended();
    assert_eq!(shown(&mut stage.console), None);
    let missing = Missing { why: "the node is lost".to_owned(), is_kept: false, is_certain: true };
    let missed = Told::Missed(vec![("n2 (host2:7701)".to_owned(), missing)]);
    assert_eq!(wait(&stage.told), missed, "the other node's attempt is repeated elsewhere");
}

#[test]
fn a_node_that_cannot_be_reached_is_tried_with_pauses_and_named() {
    let mut stage = stage(9);
    *stage.fails.lock().unwrap() = Some("no such host".to_owned());
    stage.streams.launched(row(1), lane(1));
    stage.streams.ended(lane(1));
    stage.streams.job_ended();
    let missing = Missing { why: "no such host".to_owned(), is_kept: true, is_certain: true };
    let missed = vec![("n1 (host1:7701)".to_owned(), missing)];
    let told = std::iter::repeat_with(|| wait(&stage.told)).find(|told| !matches!(told, Told::Waits(_)));
    assert_eq!(told, Some(Told::Missed(missed)));
    assert_eq!(shown(&mut stage.console), None);
    let tries = *stage.tries.lock().unwrap();
    assert!((3..30).contains(&tries), "{tries} tries");
}

#[test]
fn nodes_take_turns_where_descriptors_are_few() {
    let mut stage = stage(2);
    let nodes = 7;
    (0..nodes).for_each(|number| stage.streams.launched(row(number), lane(number)));
    let mut others = BTreeMap::new();
    let mut left: BTreeSet<u32> = (0..nodes).collect();
    // Each node sends its line on its second connection at the earliest, so that all have to wait for their turns.
    while !left.is_empty() {
        let mut node = wait(&stage.made);
        let number = node.number;
        if others.insert(number, ()).is_none() {
            assert_eq!(node.attached(), None);
            node.from(0);
            while node.hear().is_some() {}
            continue;
        }
        node.attached();
        node.from(0);
        node.print(&format!("{number}\n"), true);
        assert_eq!(shown(&mut stage.console), Some(format!("{number}\n")));
        left.remove(&number);
    }
}

#[test]
fn another_dcrun_that_attaches_gets_the_output() {
    let mut stage = stage(9);
    stage.streams.launched(row(1), lane(1));
    let mut node = wait(&stage.made);
    node.attached();
    node.say(&ToPeer::Elsewhere);
    assert_eq!(wait(&stage.told), Told::Elsewhere);
    stage.streams.ended(lane(1));
    stage.streams.job_ended();
    assert_eq!(shown(&mut stage.console), None);
    assert!(missed(&stage).why.contains("another dcrun"));
}

/// Returns the missing output reported for the only node.
fn missed(stage: &Stage) -> Missing {
    let Told::Missed(mut nodes) = wait(&stage.told) else { panic!("it was to be missed") };
    nodes.remove(0).1
}

#[test]
fn output_that_another_dcrun_took_in_between_is_missed() {
    let mut stage = stage(9);
    stage.streams.launched(row(1), lane(1));
    let mut node = wait(&stage.made);
    node.attached();
    node.from(0);
    node.from(50);
    node.print("rest\n", true);
    assert_eq!(shown(&mut stage.console).as_deref(), Some("rest\n"));
    stage.streams.job_ended();
    assert_eq!(shown(&mut stage.console), None);
    assert!(missed(&stage).why.contains("another dcrun"));
}

#[test]
fn output_taken_before_the_first_connection_is_missed_unless_the_job_ran_before() {
    for may_have_run_before in [false, true] {
        let mut stage = stage_of(Plan { may_have_run_before, ..plan(9) });
        stage.streams.launched(row(1), lane(1));
        let mut node = wait(&stage.made);
        node.attached();
        node.from(50);
        node.print("rest\n", true);
        assert_eq!(shown(&mut stage.console).as_deref(), Some("rest\n"));
        stage.streams.job_ended();
        assert_eq!(shown(&mut stage.console), None);
        let is_missed = stage.told.try_iter().any(|told| matches!(told, Told::Missed(_)));
        assert_eq!(is_missed, !may_have_run_before);
    }
}

#[test]
fn a_late_command_misses_only_what_nobody_has_fetched() {
    let end = |attempt| StreamEnd { subtask: SubtaskId(0), attempt: Attempt(attempt), rank: Rank(0) };
    let second = Lane { attempt: Attempt(2), ..lane(1) };
    let why = "the node does not have it any more".to_owned();
    let lost = vec![("n1 (host1:7701)".to_owned(), Missing { why, is_kept: false, is_certain: false })];
    for (fetched, wanted) in [
        (vec![end(1), end(2)], None),
        (vec![end(1)], Some(Told::Missed(lost))),
        (vec![end(2)], Some(Told::MissedFailures(1))),
    ] {
        let mut stage = stage_of(Plan { has_submitted: false, ..plan(9) });
        let events = vec![
            SkippedEvent::Launched(second),
            SkippedEvent::Ended(second),
            SkippedEvent::FailedBefore(second, 1),
        ];
        stage.streams.0.push(Command::Skipped(vec![row(1)], events));
        stage.streams.ask(&row(1));
        stage.streams.job_ended();
        let mut node = wait(&stage.made);
        node.hears(&FromPeer::JobEnded);
        node.say(&ToPeer::Fetched(fetched));
        node.say(&ToPeer::Nothing);
        assert_eq!(shown(&mut stage.console), None);
        assert_eq!(stage.told.try_iter().find(|told| !matches!(told, Told::Waits(_))), wanted);
    }
}

#[test]
fn several_nodes_at_once_and_input_for_one() {
    let mut stage = stage(9);
    let mut nodes = BTreeMap::new();
    for number in [1, 2] {
        stage.streams.launched(row(number), lane(number));
    }
    for _ in 0..2 {
        let mut node = wait(&stage.made);
        node.attached();
        node.from(0);
        nodes.insert(node.number, node);
    }
    let second = nodes.get_mut(&2).unwrap();
    second.print("2\n", false);
    assert_eq!(shown(&mut stage.console).as_deref(), Some("2\n"));
    let (subtask, attempt) = (SubtaskId(5), Attempt(2));
    second.say(&ToPeer::WantInput(FromStarter::WantInput { subtask, attempt, at: 7, room: 9 }));
    assert_eq!(wait(&stage.told), Told::Wants { node: 2, subtask, attempt, at: 7, room: 9 });
    let then = dc_model::wire::InputThen::End;
    let input = ToStarter::Input { subtask, attempt, at: 7, bytes: vec![1, 2], then };
    stage.streams.send(2, &input);
    second.hears(&FromPeer::Input(Box::new(input)));
    nodes.get_mut(&1).unwrap().print("1\n", false);
    assert_eq!(shown(&mut stage.console).as_deref(), Some("1\n"));
}

#[test]
fn a_console_that_does_not_read_holds_up_the_nodes_and_bounds_the_memory() {
    let mut stage = stage(9);
    stage.streams.launched(row(1), lane(1));
    let mut node = wait(&stage.made);
    node.attached();
    node.from(0);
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
    assert_eq!(shown(&mut stage.console).as_deref(), Some(line.as_str()));
}

#[test]
fn the_last_acknowledgement_is_repeated_after_a_lost_connection() {
    let mut stage = stage(9);
    stage.streams.launched(row(3), lane(3));
    let mut node = wait(&stage.made);
    node.attached();
    node.from(0);
    node.print("all\n", true);
    assert_eq!(shown(&mut stage.console).as_deref(), Some("all\n"));
    let offset = node.sent;
    drop(node);
    assert_eq!(wait(&stage.made).attached(), Some(OutputAt { starter_inc: 9, offset }));
}
