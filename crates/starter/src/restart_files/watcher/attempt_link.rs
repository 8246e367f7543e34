//! What a watcher's thread knows of its attempt, and its messages to the event loop and to the gang's other nodes.

use super::tmpdir_files::LEFT_OUT_NOTICE;
use crate::held_shells::HeldShells;
use crate::helper_events::{HelperEvent, HelperMailbox, TestOrder, WatcherEvent};
use crate::proc_stat;
use crate::restart_files::rules::progress::ProgramExit;
use crate::table::AttemptKey;
use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter};
use nix::unistd::Pid;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// How often a waiting thread looks whether its time is over.
const WAIT_INTERVAL: Duration = Duration::from_millis(200);
/// The time that dcrun, and a filter such as tee(1), get to write the output that dcrun has taken.
const OUTPUT_WRITE_TIME: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub enum ToWatcher {
    Started(Pid),
    Ended(RankEnd),
    /// All ranks have ended, and dcrun has taken all of their output.
    OutputDelivered,
    /// A process below a rank may have been killed: a task of a step was, or the rank has exited with an error.
    InnerFailure,
    /// The stop signal waits until the thread has looked at the files again.
    StopIsDue,
    /// The program was asked to save at this time, and these shells are suspended meanwhile.
    Asked(Instant, Vec<HeldShells>),
    /// The program is to be stopped, and is killed after this time unless it has saved.
    StopAwaitsSave(Duration),
    /// The program gets its stop signal.
    Signalled,
    /// The contributions of all nodes to the last exchange.
    Exchanged(Vec<u8>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RankEnd {
    /// The rank has done its work, or never ran.
    Finished,
    /// The rank has ended on request or at its stop signal, and the others do so too.
    Exited(ProgramExit),
    /// The rank was killed from outside.
    Killed,
    /// The rank has failed, or dc has killed it.
    Failed,
}

/// The leader's message to the other nodes of a gang.
#[derive(Default, Debug)]
pub struct LeaderMessage {
    pub asks_to_save: bool,
    pub is_last: bool,
    /// The files of a generation, or none.
    pub paths: Vec<String>,
    pub names: Vec<String>,
    pub step: u64,
    pub is_answer: bool,
    pub is_saving: bool,
    pub test: TestOrder,
    pub start: StartKind,
}

/// In the first message of a restart: what the ranks start from. The message has the names.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum StartKind {
    #[default]
    Unspecified,
    Beginning,
    Files,
    Refused,
}

struct LeaderFormat;
impl ByteFormat for LeaderFormat {}

dc_model::layouts! { LeaderFormat;
    struct LeaderMessage { asks_to_save, is_last, paths, names, step, is_answer; is_saving, test, start }
    enum TestOrder: u8, "step of a test" { 0 => None, 1 => Prepare, 2 => Kill, 3 => Done }
    enum StartKind: u8, "start" { 0 => Unspecified, 1 => Beginning, 2 => Files, 3 => Refused }
}

/// A node's answer to the announcement of a generation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Vote {
    RankHasEnded = 0,
    Closed = 1,
    Open = 2,
}

/// A request to the program that the thread has yet to handle.
#[derive(Clone, Copy, Debug)]
pub struct NewRequest {
    pub at: Instant,
    /// The time until the program is killed, if its stop waits for the save.
    pub grace: Option<Duration>,
}

#[derive(Debug)]
pub struct AttemptLink {
    key: AttemptKey,
    inbox: Receiver<ToWatcher>,
    events: HelperMailbox,
    has_other_nodes: bool,
    grace: Duration,
    rank_pids: Vec<Pid>,
    exits: Vec<ProgramExit>,
    /// How the attempt has ended, and when. The first rank that does not exit in order ends it.
    end: Option<(RankEnd, Instant)>,
    asked_at: Option<Instant>,
    is_stopped: bool,
    is_output_delivered: bool,
    has_inner_failure: bool,
    is_stop_due: bool,
    new_request: Option<NewRequest>,
    held_shells: Vec<HeldShells>,
    exchanged: Option<Vec<u8>>,
}

impl AttemptLink {
    pub fn new(
        key: AttemptKey,
        inbox: Receiver<ToWatcher>,
        events: HelperMailbox,
        has_other_nodes: bool,
        grace: Duration,
    ) -> Self {
        Self {
            key,
            inbox,
            events,
            has_other_nodes,
            grace,
            rank_pids: Vec::new(),
            exits: Vec::new(),
            end: None,
            asked_at: None,
            is_stopped: false,
            is_output_delivered: false,
            has_inner_failure: false,
            is_stop_due: false,
            new_request: None,
            held_shells: Vec::new(),
            exchanged: None,
        }
    }

    pub fn send(&self, event: WatcherEvent) {
        self.events.push(HelperEvent::RestartFiles(self.key, event));
    }

    pub fn notify(&self, text: String) {
        self.send(WatcherEvent::Notice(text));
    }

    /// Handles the messages that come until the first one or the timeout.
    pub fn receive(&mut self, mut timeout: Duration) {
        loop {
            match self.inbox.recv_timeout(std::mem::take(&mut timeout)) {
                Ok(message) => self.on_message(message),
                Err(RecvTimeoutError::Timeout) => return,
                Err(RecvTimeoutError::Disconnected) => return self.on_rank_ended(RankEnd::Killed),
            }
        }
    }

    fn on_message(&mut self, message: ToWatcher) {
        let now = Instant::now();
        self.is_stopped |= matches!(message, ToWatcher::Signalled | ToWatcher::StopAwaitsSave(_));
        match message {
            ToWatcher::Started(pid) => self.rank_pids.push(pid),
            ToWatcher::Ended(end) => self.on_rank_ended(end),
            ToWatcher::OutputDelivered => self.is_output_delivered = true,
            ToWatcher::InnerFailure => self.has_inner_failure = true,
            ToWatcher::StopIsDue => self.is_stop_due = true,
            ToWatcher::Asked(at, shells) => {
                self.asked_at = Some(at);
                self.new_request = Some(NewRequest { at, grace: None });
                self.held_shells.extend(shells);
            }
            ToWatcher::StopAwaitsSave(grace) => {
                self.new_request = Some(NewRequest { at: self.asked_at.unwrap_or(now), grace: Some(grace) });
            }
            ToWatcher::Signalled => self.new_request = Some(NewRequest { at: now, grace: Some(self.grace) }),
            ToWatcher::Exchanged(bytes) => self.exchanged = Some(bytes),
        }
    }

    fn on_rank_ended(&mut self, mut end: RankEnd) {
        if let RankEnd::Exited(exit) = end {
            self.exits.push(exit);
            if self.exits.len() < self.rank_pids.len() {
                return;
            }
            if self.exits.contains(&ProgramExit::WithError) {
                end = RankEnd::Exited(ProgramExit::WithError);
            }
        }
        self.end.get_or_insert((end, Instant::now()));
    }

    /// Whether dc is stopping the program, or it has exited on request.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped || self.end() == Some(RankEnd::Exited(ProgramExit::Clean))
    }

    /// Waits until the last output of a stopped program has passed through dcrun, because the script may redirect it to
    /// a file that is stored with the restart files. Most of the grace period is left for the copy.
    pub fn wait_for_last_output(&mut self) {
        if !self.is_stopped() {
            return;
        }
        let deadline = Instant::now() + self.grace / 4;
        self.receive(Duration::ZERO);
        while !self.is_output_delivered && Instant::now() < deadline {
            self.receive(WAIT_INTERVAL);
        }
        if self.is_output_delivered {
            std::thread::sleep(OUTPUT_WRITE_TIME.min(self.grace / 4));
        } else {
            self.notify(format!("the last lines of output {LEFT_OUT_NOTICE} if they go to a file there"));
        }
    }

    pub fn has_inner_failure(&self) -> bool {
        self.has_inner_failure
    }

    pub fn take_due_stop(&mut self) -> bool {
        std::mem::take(&mut self.is_stop_due)
    }

    pub fn end(&self) -> Option<RankEnd> {
        self.end.map(|(end, _)| end)
    }

    pub fn asked_at(&self) -> Option<Instant> {
        self.asked_at
    }

    pub fn take_new_request(&mut self) -> Option<NewRequest> {
        self.new_request.take()
    }

    pub fn held_shells(&mut self) -> &mut Vec<HeldShells> {
        &mut self.held_shells
    }

    /// Whether all ranks of this node run. The end of one closes its files, whatever their state.
    pub fn are_ranks_running(&mut self) -> bool {
        self.receive(Duration::ZERO);
        self.end.is_none()
            && !self.has_inner_failure
            && !self.rank_pids.iter().any(|pid| proc_stat::is_exiting(*pid))
    }

    /// Waits for a condition. `None` once the other nodes cannot be expected to answer.
    pub fn wait_until<T>(&mut self, mut ready: impl FnMut(&mut Self) -> Option<T>) -> Option<T> {
        loop {
            if let Some(found) = ready(self) {
                return Some(found);
            }
            match self.end {
                Some((RankEnd::Exited(_), ended_at)) if ended_at.elapsed() <= self.grace => {}
                Some(_) => return None,
                None => {}
            }
            self.receive(WAIT_INTERVAL);
        }
    }

    /// An all-gather between the gang's nodes.
    fn exchange(&mut self, bytes: Vec<u8>) -> Option<Vec<u8>> {
        if !self.has_other_nodes {
            return Some(bytes);
        }
        self.send(WatcherEvent::Exchange(bytes));
        self.wait_until(|link| link.exchanged.take())
    }

    pub fn announce(&mut self, message: &LeaderMessage) -> Option<()> {
        let mut writer = ByteWriter::new();
        LeaderFormat::put(message, &mut writer);
        self.exchange(writer.bytes).map(drop)
    }

    /// Says that this node waits for the leader's next message.
    pub fn start_listening(&self) {
        self.send(WatcherEvent::Exchange(Vec::new()));
    }

    /// Waits for the message that this node listens for. The leader of an earlier release may send an empty one.
    pub fn next_message(&mut self, timeout: Option<Duration>) -> Option<LeaderMessage> {
        let begun = Instant::now();
        let bytes = self.wait_until(|link| match link.exchanged.take() {
            None if begun.elapsed() < timeout.unwrap_or(Duration::MAX) => None,
            found => Some(found),
        })??;
        Some(LeaderFormat::get(&mut ByteReader::new(&bytes)).unwrap_or_default())
    }

    /// Combines the votes of all nodes.
    pub fn vote(&mut self, own: Vote) -> Option<Vote> {
        let votes = self.exchange(vec![own as u8])?;
        if votes.contains(&(Vote::Open as u8)) {
            return Some(Vote::Open);
        }
        let is_closed = votes.iter().all(|vote| *vote == Vote::Closed as u8);
        Some(if is_closed { Vote::Closed } else { Vote::RankHasEnded })
    }
}
