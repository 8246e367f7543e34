//! The output thread: copies what the ranks of all nodes write into the one socket that the console reads. A console
//! that does not read blocks this thread, then the nodes, then the ranks, but never the job subscription. Output is
//! acknowledged once handed over, and a new connection resumes after it, so nothing is shown twice.
//!
//! After the job's end the thread waits until every stream has ended, or its node reports that it has nothing more. A
//! silent node is awaited as long as the scheduler says that it is alive.

use super::node::{AGAIN_MIN, Left, Node, Way};
use super::owed::Key;
use super::skipped::SkippedEvent;
use super::{Command, Plan, Told};
use crate::mailbox::{LOOK_AGAIN, Mailbox};
use crate::nodes::Reach;
use dc_model::SubtaskId;
use dc_model::cluster::NodeRow;
use dc_model::wire::{FromStarter, Output};
use dc_node_client::client::{StreamError, StreamEvent};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The limit on output queued for the console. Above it, nodes are not read.
const UNSHOWN_BYTES_MAX: usize = 256 << 10;
/// How many bytes one node may add before the next one is read.
const TURN_BYTES: usize = 64 << 10;
/// The maximum number of threads that connect to nodes at the same time.
const DIALS_MAX: usize = 64;
/// With fewer descriptors than nodes, how long each connection is kept before another node has its turn.
const TURN: Duration = Duration::from_millis(300);
/// How long after the job's end the user is told which nodes dcrun is waiting for.
const WAITS: Duration = Duration::from_secs(3);
/// After all output has arrived, the longest wait for nodes to get the acknowledgement.
const GOODBYE: Duration = Duration::from_millis(300);
/// How often timeouts are checked after the job's end.
const TICK: Duration = Duration::from_millis(50);

pub struct Reader<F> {
    reach: Arc<dyn Reach>,
    plan: Plan,
    /// The socket to the console; `None` once its reader has gone.
    console: Option<UnixStream>,
    /// Output that the console has not taken yet.
    unshown: Vec<u8>,
    told: F,
    commands: Mailbox<Command>,
    nodes: BTreeMap<u32, Node>,
    /// The ranks of a gang whose launch was reported. Their other subtasks have no streams.
    gang: BTreeSet<Key>,
    /// Failed attempts whose launches were skipped, counted by subtask.
    skipped_failures: BTreeMap<SubtaskId, usize>,
    /// The node to read first in the next round.
    next: u32,
    /// Whether there are more nodes than descriptors.
    is_crowded: bool,
    is_blind: bool,
    has_told_waits: bool,
    has_told_elsewhere: bool,
    ended: Option<Instant>,
}

impl<F: Fn(Told)> Reader<F> {
    /// Creates the reader. The ranks' output goes into `console`, which must be non-blocking.
    pub fn new(
        reach: Arc<dyn Reach>,
        plan: Plan,
        console: UnixStream,
        told: F,
        commands: Mailbox<Command>,
    ) -> Self {
        Self {
            reach,
            plan,
            console: Some(console),
            unshown: Vec::new(),
            told,
            commands,
            nodes: BTreeMap::new(),
            gang: BTreeSet::new(),
            skipped_failures: BTreeMap::new(),
            next: 0,
            is_crowded: false,
            is_blind: false,
            has_told_waits: false,
            has_told_elsewhere: false,
            ended: None,
        }
    }

    /// Runs until the job has ended and all output has arrived.
    pub fn run(mut self) {
        let mut commands = Vec::new();
        loop {
            self.commands.drain(&mut commands);
            commands.drain(..).for_each(|command| self.on_command(command));
            self.show();
            self.dial();
            if self.is_over() {
                // Closing a connection acknowledges the output received.
                self.nodes.values_mut().for_each(|node| node.close(Instant::now()));
                return;
            }
            let ready = self.wait();
            self.serve(&ready);
        }
    }

    fn on_command(&mut self, command: Command) {
        let now = Instant::now();
        match command {
            Command::Node(row) => {
                if let Some(node) = self.nodes.get_mut(&row.number) {
                    node.on_row(row);
                }
            }
            Command::Ask(row) => self.node(row, now).is_asked = true,
            Command::Runs(row, key) => {
                let id = self.node(row, now).row.number;
                self.on_launched(id, key);
            }
            Command::Skipped(rows, events) => {
                rows.into_iter().for_each(|row| _ = self.node(row, now));
                events.into_iter().for_each(|event| self.on_skipped(event));
            }
            Command::Ended(id, key) => drop(self.nodes.get_mut(&id).map(|node| node.owed.ended(key))),
            Command::Void(id, key) => drop(self.nodes.get_mut(&id).map(|node| node.owed.void(key))),
            Command::Dialled(id, result) => {
                let has_ended = self.ended.is_some();
                let Some(node) = self.nodes.get_mut(&id) else { return };
                match result {
                    Ok(mut stream) => {
                        // The stream is not up yet, so this sends nothing and cannot fail.
                        let _ = has_ended.then(|| stream.job_ended());
                        node.way = Way::Up { stream, since: now, heard: now };
                    }
                    Err(why) => node.lose(&why.to_string(), false, now),
                }
            }
            Command::Send(id, input) => {
                if let Some(node) = self.nodes.get_mut(&id)
                    && let Way::Up { stream, .. } = &mut node.way
                    && stream.is_up()
                    && let Err(error) = stream.input(*input)
                {
                    node.lose(&error.to_string(), false, now);
                }
            }
            Command::JobEnded => {
                self.ended.get_or_insert(now);
                self.nodes.values_mut().for_each(|node| node.on_job_ended(now));
            }
            Command::Blind => self.is_blind = true,
        }
    }

    fn on_launched(&mut self, id: u32, key: Key) {
        if (!self.plan.is_gang || self.gang.insert(key))
            && let Some(node) = self.nodes.get_mut(&id)
        {
            node.owed.launched(key, self.plan.streams);
        }
    }

    fn on_skipped(&mut self, event: SkippedEvent) {
        let plan = self.plan;
        match event {
            SkippedEvent::Launched(lane) => self.on_launched(lane.node, plan.key_of(lane)),
            SkippedEvent::Ended(lane) => self.on_command(Command::Ended(lane.node, plan.key_of(lane))),
            SkippedEvent::Void(lane) => self.on_command(Command::Void(lane.node, plan.key_of(lane))),
            SkippedEvent::FailedBefore(lane, count) => {
                *self.skipped_failures.entry(plan.key_of(lane).0).or_default() += count as usize;
            }
        }
    }

    /// Counts the failed attempts whose launches were skipped and whose output no node has delivered.
    fn count_missed_failures(&self) -> usize {
        if self.plan.streams == 0 || self.nodes.values().any(|node| node.is_unaccountable) {
            return 0;
        }
        let given = |subtask| -> usize {
            self.nodes.values().map(|node| node.owed.count_unreported(subtask, self.plan.streams)).sum()
        };
        self.skipped_failures.iter().map(|(subtask, count)| count.saturating_sub(given(*subtask))).sum()
    }

    fn node(&mut self, row: NodeRow, now: Instant) -> &mut Node {
        let new = || Node::new(row.clone(), self.plan, now);
        let node = self.nodes.entry(row.number).or_insert_with(new);
        node.on_row(row);
        node
    }

    /// Starts connecting to nodes that are due, as far as there are descriptors.
    fn dial(&mut self) {
        let (now, has_ended) = (Instant::now(), self.ended.is_some());
        let has_input = self.plan.has_input && !has_ended;
        let mut due: Vec<(Instant, u32)> = self
            .nodes
            .iter()
            .filter(|(_, node)| node.is_due(now) && (has_input || node.needs_connection()))
            .map(|(id, node)| (node.again_at, *id))
            .collect();
        self.is_crowded = false;
        if due.is_empty() {
            return;
        }
        due.sort_unstable();
        let dialling = self.nodes.values().filter(|node| matches!(node.way, Way::Dialling)).count();
        let mut used =
            dialling + self.nodes.values().filter(|node| matches!(node.way, Way::Up { .. })).count();
        for (_, id) in due.into_iter().take(DIALS_MAX.saturating_sub(dialling)) {
            if used >= self.plan.room && !self.make_room(now) {
                self.is_crowded = true;
                return;
            }
            used = (used + 1).min(self.plan.room);
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            let (reach, job, row, have) =
                (Arc::clone(&self.reach), self.plan.job, node.row.clone(), node.have);
            let commands = self.commands.clone();
            let thread = std::thread::Builder::new().name("dial".to_owned());
            let dial = move || {
                commands.push(Command::Dialled(id, reach.streams(&row, job, have).map(Box::new)));
            };
            match thread.spawn(dial) {
                Ok(_) => node.way = Way::Dialling,
                Err(error) => node.lose(&error.to_string(), true, now),
            }
        }
    }

    /// Closes a connection that is not needed or has had its turn. Returns whether there was one.
    fn make_room(&mut self, now: Instant) -> bool {
        let since = |node: &Node| match &node.way {
            Way::Up { since, .. } if !node.is_wanted() => Some((false, *since)),
            // A node that has not answered yet keeps its connection until that times out.
            Way::Up { since, stream, .. } if stream.is_up() && *since + TURN <= now => Some((true, *since)),
            _ => None,
        };
        let oldest = self.nodes.iter().filter_map(|(id, node)| Some((since(node)?, *id))).min();
        let Some(node) = oldest.and_then(|(_, id)| self.nodes.get_mut(&id)) else { return false };
        node.close(now);
        true
    }

    /// Whether all output has arrived or never will, so that the console's socket can be closed. Also reports delays
    /// and losses.
    fn is_over(&mut self) -> bool {
        let now = Instant::now();
        let Some(ended) = self.ended else {
            for node in self.nodes.values_mut() {
                if let Some(why) = node.take_news_of_failing(now) {
                    (self.told)(Told::Unreached(node.shown(), why));
                }
            }
            return false;
        };
        let (mut waits, mut missed, mut is_heard) = (Vec::new(), Vec::new(), true);
        for node in self.nodes.values() {
            match node.left(ended, self.is_blind, now) {
                Left::Nothing => {}
                Left::More => waits.push(node.shown()),
                Left::Lost(missing) => missed.push((node.shown(), missing)),
            }
            is_heard &= node.has_nothing || !(matches!(node.way, Way::Up { .. }) || node.needs_connection());
        }
        if !waits.is_empty() {
            if now >= ended + WAITS && !std::mem::replace(&mut self.has_told_waits, true) {
                (self.told)(Told::Waits(waits));
            }
            return false;
        }
        if !self.unshown.is_empty() || !(is_heard || now >= ended + GOODBYE) {
            return false;
        }
        if !missed.is_empty() {
            (self.told)(Told::Missed(missed));
        } else if let count @ 1.. = self.count_missed_failures() {
            (self.told)(Told::MissedFailures(count));
        }
        true
    }

    /// Writes as much queued output as the console accepts.
    fn show(&mut self) {
        while !self.unshown.is_empty() {
            let Some(console) = &mut self.console else { return self.unshown.clear() };
            match console.write(&self.unshown) {
                Ok(n) => drop(self.unshown.drain(..n)),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                Err(_) => self.console = None,
            }
        }
    }

    /// Waits until there is work. Returns the poll events of each node's connection.
    fn wait(&self) -> BTreeMap<u32, PollFlags> {
        let mut fds = vec![PollFd::new(self.commands.as_fd(), PollFlags::POLLIN)];
        if let Some(console) = self.console.as_ref().filter(|_| !self.unshown.is_empty()) {
            fds.push(PollFd::new(console.as_fd(), PollFlags::POLLOUT));
        }
        let others = fds.len();
        let mut ids = Vec::new();
        for (id, node) in &self.nodes {
            if let Way::Up { stream, .. } = &node.way {
                let (fd, flags) = stream.wants(false);
                fds.push(PollFd::new(fd, flags));
                ids.push(*id);
            }
        }
        let now = Instant::now();
        let has_input = self.plan.has_input && self.ended.is_none();
        let down = self.nodes.values().filter(|node| {
            matches!(node.way, Way::Down) && !self.is_crowded && (has_input || node.needs_connection())
        });
        let again = down.map(|node| node.again_at.saturating_duration_since(now) + Duration::from_millis(1));
        let tick = (self.ended.is_some() || self.is_crowded).then_some(TICK);
        let left = again.chain(tick).min().unwrap_or(LOOK_AGAIN).min(LOOK_AGAIN);
        // Errors such as EINTR are ignored: all inputs are checked next.
        let _ = poll(&mut fds, PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO));
        let flags = fds.iter().skip(others).map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        ids.into_iter().zip(flags).collect()
    }

    /// Serves the connections and reads their output, round-robin.
    fn serve(&mut self, ready: &BTreeMap<u32, PollFlags>) {
        let (before, after): (Vec<u32>, Vec<u32>) = ready.keys().partition(|id| **id < self.next);
        for id in after.into_iter().chain(before) {
            let flags = ready.get(&id).copied().unwrap_or(PollFlags::empty());
            let Some(Node { way: Way::Up { stream, since, heard }, .. }) = self.nodes.get_mut(&id) else {
                continue;
            };
            let now = Instant::now();
            if !stream.is_up() {
                *since = now;
            }
            if flags.contains(PollFlags::POLLIN) {
                *heard = now;
            }
            let served = stream.on_ready(flags);
            // Output that arrived before an error is read too.
            let taken = self.take(id);
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            if let Err(error) = served.and(taken) {
                let is_slow = matches!(&node.way, Way::Up { stream, .. } if stream.is_slow(&error));
                node.lose(&error.to_string(), is_slow, now);
            }
        }
    }

    fn take(&mut self, id: u32) -> Result<(), StreamError> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Way::Up { stream, .. } = &mut node.way else { return Ok(()) };
        let until = (self.unshown.len() + TURN_BYTES).min(UNSHOWN_BYTES_MAX);
        loop {
            if stream.is_up() && self.unshown.len() >= until {
                self.next = id.wrapping_add(1);
                return Ok(());
            }
            let Some(event) = stream.next_event()? else { return Ok(()) };
            (node.failing, node.pause) = (None, AGAIN_MIN);
            match event {
                StreamEvent::From(at) => {
                    let had = node.have.filter(|have| have.starter_inc == at.starter_inc);
                    node.has_gap |= node.expects_all && at.offset > had.map_or(0, |have| have.offset);
                    (node.have, node.is_elsewhere, node.expects_all) = (Some(at), false, true);
                }
                StreamEvent::Output { frame, at } => {
                    if frame.last {
                        node.owed.on_last(self.plan.key(frame.subtask, frame.attempt, frame.rank));
                    }
                    if self.console.is_some() {
                        Output::encode(&frame, &mut self.unshown);
                    }
                    node.have = Some(at);
                    stream.taken(at)?;
                }
                StreamEvent::WantInput(FromStarter::WantInput { subtask, attempt, at, room }) => {
                    (self.told)(Told::Wants { node: id, subtask, attempt, at, room });
                }
                StreamEvent::WantInput(_) => {}
                StreamEvent::Fetched(_) if self.plan.has_submitted => {}
                StreamEvent::Fetched(ends) => {
                    let keys = ends.iter().map(|end| self.plan.key(end.subtask, end.attempt, end.rank));
                    keys.for_each(|key| node.owed.on_last(key));
                }
                StreamEvent::Nothing => {
                    node.has_nothing = true;
                    node.is_unaccountable = !self.plan.has_submitted && !stream.lists_fetched();
                }
                StreamEvent::Elsewhere => {
                    (node.is_elsewhere, node.expects_all) = (true, true);
                    if !std::mem::replace(&mut self.has_told_elsewhere, true) {
                        (self.told)(Told::Elsewhere);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "output_tests.rs"]
mod tests;
