//! The output thread: copies what the ranks of all nodes write into the one socket that the console reads. A console
//! that does not read blocks this thread, then the nodes, then the ranks, but never the job subscription. Output is
//! acknowledged once handed over, and a new connection resumes after it, so nothing is shown twice.
//!
//! After the job's end the thread waits until every stream has ended, or its node reports that it has nothing more. A
//! silent node is awaited as long as the scheduler says that it is alive.

use super::node::{NODE_RETRY_DELAY_MIN, NodeStreamState, OutputSourceNode, RemainingOutput};
use super::outstanding::OutputStreamKey;
use super::skipped::SkippedEvent;
use super::{OutputReaderCommand, OutputReaderConfig, OutputReaderEvent};
use crate::nodes::NodeConnector;
use dc_model::SubtaskId;
use dc_model::cluster::NodeRow;
use dc_model::wire::{FromStarter, OutputFrame};
use dc_node_client::client::{JobStreamError, JobStreamEvent};
use dc_sys::mailbox::{MAILBOX_RECHECK_INTERVAL, Mailbox};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The limit on output queued for the console. Above it, nodes are not read.
const CONSOLE_BACKLOG_BYTES_MAX: usize = 256 << 10;
/// How many bytes of output are read from one node before the next node has its turn.
const BYTES_PER_NODE_TURN: usize = 64 << 10;
/// The maximum number of threads that connect to nodes at the same time.
const PARALLEL_CONNECTS_MAX: usize = 64;
/// With fewer descriptors than nodes, how long each connection is kept before another node has its turn.
const CONNECTION_TIME_SLICE: Duration = Duration::from_millis(300);
/// How long after the job's end the user is told which nodes dcrun is waiting for.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(3);
/// After all output has arrived, the longest wait for nodes to get the acknowledgement.
const FINAL_ACK_TIMEOUT: Duration = Duration::from_millis(300);
/// How often timeouts are checked after the job's end.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub struct JobOutputReader<F> {
    connector: Arc<dyn NodeConnector>,
    config: OutputReaderConfig,
    /// The socket to the console; `None` once its reader has gone.
    console: Option<UnixStream>,
    /// Output that the console has not taken yet.
    console_backlog: Vec<u8>,
    notify: F,
    commands: Mailbox<OutputReaderCommand>,
    nodes: BTreeMap<u32, OutputSourceNode>,
    /// The ranks of a gang whose launch was reported. Their other subtasks have no streams.
    launched_gang_ranks: BTreeSet<OutputStreamKey>,
    /// For each subtask, the number of failed attempts whose launch records a state snapshot replaced.
    skipped_failures: BTreeMap<SubtaskId, usize>,
    /// The node to read first in the next round.
    next_node: u32,
    /// Whether there are more nodes than descriptors.
    is_short_of_descriptors: bool,
    /// Whether a node's turn has ended before its messages, which no poll would announce again.
    has_unread_events: bool,
    is_scheduler_gone: bool,
    has_reported_waiting: bool,
    has_reported_other_client: bool,
    job_ended_at: Option<Instant>,
}

impl<F: Fn(OutputReaderEvent)> JobOutputReader<F> {
    /// Creates the reader. The ranks' output goes into `console`, which must be non-blocking.
    pub fn new(
        connector: Arc<dyn NodeConnector>,
        config: OutputReaderConfig,
        console: UnixStream,
        notify: F,
        commands: Mailbox<OutputReaderCommand>,
    ) -> Self {
        Self {
            connector,
            config,
            console: Some(console),
            console_backlog: Vec::new(),
            notify,
            commands,
            nodes: BTreeMap::new(),
            launched_gang_ranks: BTreeSet::new(),
            skipped_failures: BTreeMap::new(),
            next_node: 0,
            is_short_of_descriptors: false,
            has_unread_events: false,
            is_scheduler_gone: false,
            has_reported_waiting: false,
            has_reported_other_client: false,
            job_ended_at: None,
        }
    }

    /// Runs until the job has ended and all output has arrived.
    pub fn run(mut self) {
        let mut commands = Vec::new();
        loop {
            self.commands.drain(&mut commands);
            commands.drain(..).for_each(|command| self.on_command(command));
            self.flush_to_console();
            self.connect_due_nodes();
            if self.check_finished() {
                // Closing a connection acknowledges the output received.
                self.nodes.values_mut().for_each(|node| node.close(Instant::now()));
                return;
            }
            let ready = self.poll_ready();
            self.serve_ready_nodes(&ready);
        }
    }

    fn on_command(&mut self, command: OutputReaderCommand) {
        let now = Instant::now();
        match command {
            OutputReaderCommand::UpdateNode(row) => {
                if let Some(node) = self.nodes.get_mut(&row.number) {
                    node.update_row(row);
                }
            }
            OutputReaderCommand::FetchEarlierOutput(row) => {
                self.upsert_node(row, now).may_have_earlier_output = true
            }
            OutputReaderCommand::AttemptLaunched(row, key) => {
                let id = self.upsert_node(row, now).row.number;
                self.on_launched(id, key);
            }
            OutputReaderCommand::RecordsSkipped(rows, events) => {
                rows.into_iter().for_each(|row| _ = self.upsert_node(row, now));
                events.into_iter().for_each(|event| self.on_skipped_event(event));
            }
            OutputReaderCommand::AttemptEnded(id, key) => {
                _ = self.nodes.get_mut(&id).map(|node| node.outstanding.on_ended(key));
            }
            OutputReaderCommand::AttemptAbandoned(id, key) => {
                _ = self.nodes.get_mut(&id).map(|node| node.outstanding.on_abandoned(key));
            }
            OutputReaderCommand::ConnectFinished(id, result) => {
                let has_ended = self.job_ended_at.is_some();
                let Some(node) = self.nodes.get_mut(&id) else { return };
                match result {
                    Ok(mut stream) => {
                        if has_ended {
                            // The stream is not up yet, so this sends nothing and cannot fail.
                            let _ = stream.notify_job_ended();
                        }
                        node.connection = NodeStreamState::Up { stream, since: now, last_received: now };
                    }
                    Err(why) => node.on_connection_failed(&why.to_string(), false, now),
                }
            }
            OutputReaderCommand::SendInput(id, input) => {
                if let Some(node) = self.nodes.get_mut(&id)
                    && let NodeStreamState::Up { stream, .. } = &mut node.connection
                    && stream.is_up()
                    && let Err(error) = stream.send_input(*input)
                {
                    node.on_connection_failed(&error.to_string(), false, now);
                }
            }
            OutputReaderCommand::JobEnded => {
                self.job_ended_at.get_or_insert(now);
                self.nodes.values_mut().for_each(|node| node.on_job_ended(now));
            }
            OutputReaderCommand::SchedulerGone => self.is_scheduler_gone = true,
        }
    }

    fn on_launched(&mut self, id: u32, key: OutputStreamKey) {
        if (!self.config.is_gang || self.launched_gang_ranks.insert(key))
            && let Some(node) = self.nodes.get_mut(&id)
        {
            node.outstanding.on_launched(key, self.config.streams_per_attempt);
        }
    }

    fn on_skipped_event(&mut self, event: SkippedEvent) {
        let config = self.config;
        match event {
            SkippedEvent::Launched(placed) => self.on_launched(placed.node, config.stream_key_of(placed)),
            SkippedEvent::Ended(placed) => {
                self.on_command(OutputReaderCommand::AttemptEnded(placed.node, config.stream_key_of(placed)))
            }
            SkippedEvent::Abandoned(placed) => self
                .on_command(OutputReaderCommand::AttemptAbandoned(placed.node, config.stream_key_of(placed))),
            SkippedEvent::FailedBefore(placed, count) => {
                *self.skipped_failures.entry(config.stream_key_of(placed).0).or_default() += count as usize;
            }
        }
    }

    /// Counts the failed attempts whose output no node has delivered, among those whose launch records a state snapshot
    /// replaced.
    fn count_missed_failures(&self) -> usize {
        if self.config.streams_per_attempt == 0 {
            return 0;
        }
        let given = |subtask| -> usize {
            self.nodes
                .values()
                .map(|node| {
                    node.outstanding.count_unreported_attempts(subtask, self.config.streams_per_attempt)
                })
                .sum()
        };
        self.skipped_failures.iter().map(|(subtask, count)| count.saturating_sub(given(*subtask))).sum()
    }

    fn upsert_node(&mut self, row: NodeRow, now: Instant) -> &mut OutputSourceNode {
        let new = || OutputSourceNode::new(row.clone(), self.config, now);
        let node = self.nodes.entry(row.number).or_insert_with(new);
        node.update_row(row);
        node
    }

    /// Starts connecting to the nodes that need a connection and whose retry delay has passed, within the limit on
    /// connections.
    fn connect_due_nodes(&mut self) {
        let (now, has_ended) = (Instant::now(), self.job_ended_at.is_some());
        let has_input = self.config.has_input && !has_ended;
        let mut due: Vec<(Instant, u32)> = self
            .nodes
            .iter()
            .filter(|(_, node)| node.is_connect_due(now) && (has_input || node.needs_connection()))
            .map(|(id, node)| (node.retry_at, *id))
            .collect();
        self.is_short_of_descriptors = false;
        if due.is_empty() {
            return;
        }
        due.sort_unstable();
        let dialling =
            self.nodes.values().filter(|node| matches!(node.connection, NodeStreamState::Dialling)).count();
        let mut used = dialling
            + self
                .nodes
                .values()
                .filter(|node| matches!(node.connection, NodeStreamState::Up { .. }))
                .count();
        for (_, id) in due.into_iter().take(PARALLEL_CONNECTS_MAX.saturating_sub(dialling)) {
            if used >= self.config.connections_max && !self.free_one_connection(now) {
                self.is_short_of_descriptors = true;
                return;
            }
            used = (used + 1).min(self.config.connections_max);
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            let (connector, job, row, have) =
                (Arc::clone(&self.connector), self.config.job, node.row.clone(), node.received_up_to);
            let commands = self.commands.clone();
            let thread = std::thread::Builder::new().name("dial".to_owned());
            let dial = move || {
                commands.push(OutputReaderCommand::ConnectFinished(
                    id,
                    connector.open_streams(&row, job, have).map(Box::new),
                ));
            };
            match thread.spawn(dial) {
                Ok(_) => node.connection = NodeStreamState::Dialling,
                Err(error) => node.on_connection_failed(&error.to_string(), true, now),
            }
        }
    }

    /// Closes one node connection that has no output to fetch or has used up its time slice. Returns whether there was
    /// one.
    fn free_one_connection(&mut self, now: Instant) -> bool {
        let since = |node: &OutputSourceNode| match &node.connection {
            NodeStreamState::Up { since, .. } if !node.has_output_to_fetch() => Some((false, *since)),
            // A node that has not answered yet keeps its connection until that times out.
            NodeStreamState::Up { since, stream, .. }
                if stream.is_up() && *since + CONNECTION_TIME_SLICE <= now =>
            {
                Some((true, *since))
            }
            _ => None,
        };
        let oldest = self.nodes.iter().filter_map(|(id, node)| Some((since(node)?, *id))).min();
        let Some(node) = oldest.and_then(|(_, id)| self.nodes.get_mut(&id)) else { return false };
        node.close(now);
        true
    }

    /// Whether all output has arrived or never will, so that the console's socket can be closed. Also reports delays
    /// and losses.
    fn check_finished(&mut self) -> bool {
        let now = Instant::now();
        let Some(ended) = self.job_ended_at else {
            for node in self.nodes.values_mut() {
                if let Some(why) = node.take_unreachable_reason(now) {
                    (self.notify)(OutputReaderEvent::NodeUnreachable(node.display_name(), why));
                }
            }
            return false;
        };
        let (mut waits, mut missed, mut is_heard) = (Vec::new(), Vec::new(), true);
        for node in self.nodes.values() {
            match node.remaining_output(ended, self.is_scheduler_gone, now) {
                RemainingOutput::Nothing => {}
                RemainingOutput::More => waits.push(node.display_name()),
                RemainingOutput::Lost(missing) => missed.push((node.display_name(), missing)),
            }
            is_heard &= node.is_drained
                || !(matches!(node.connection, NodeStreamState::Up { .. }) || node.needs_connection());
        }
        if !waits.is_empty() {
            if now >= ended + WAIT_NOTICE_DELAY && !std::mem::replace(&mut self.has_reported_waiting, true) {
                (self.notify)(OutputReaderEvent::WaitingForNodes(waits));
            }
            return false;
        }
        if !self.console_backlog.is_empty() || !(is_heard || now >= ended + FINAL_ACK_TIMEOUT) {
            return false;
        }
        if !missed.is_empty() {
            (self.notify)(OutputReaderEvent::OutputMissing(missed));
        } else if let count @ 1.. = self.count_missed_failures() {
            (self.notify)(OutputReaderEvent::FailureOutputMissing(count));
        }
        true
    }

    /// Writes as much queued output as the console accepts.
    fn flush_to_console(&mut self) {
        while !self.console_backlog.is_empty() {
            let Some(console) = &mut self.console else { return self.console_backlog.clear() };
            match console.write(&self.console_backlog) {
                Ok(n) => drop(self.console_backlog.drain(..n)),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                Err(_) => self.console = None,
            }
        }
    }

    /// Waits until there is work. Returns the poll events of each node's connection.
    fn poll_ready(&self) -> BTreeMap<u32, PollFlags> {
        let mut fds = vec![PollFd::new(self.commands.as_fd(), PollFlags::POLLIN)];
        if let Some(console) = self.console.as_ref().filter(|_| !self.console_backlog.is_empty()) {
            fds.push(PollFd::new(console.as_fd(), PollFlags::POLLOUT));
        }
        let others = fds.len();
        let mut ids = Vec::new();
        for (id, node) in &self.nodes {
            if let NodeStreamState::Up { stream, .. } = &node.connection {
                let (fd, flags) = stream.poll_interest(false);
                fds.push(PollFd::new(fd, flags));
                ids.push(*id);
            }
        }
        let now = Instant::now();
        let has_input = self.config.has_input && self.job_ended_at.is_none();
        let down = self.nodes.values().filter(|node| {
            matches!(node.connection, NodeStreamState::Down)
                && !self.is_short_of_descriptors
                && (has_input || node.needs_connection())
        });
        let again = down.map(|node| node.retry_at.saturating_duration_since(now) + Duration::from_millis(1));
        let mut left = again.fold(MAILBOX_RECHECK_INTERVAL, Duration::min);
        if self.job_ended_at.is_some() || self.is_short_of_descriptors {
            left = left.min(TIMEOUT_CHECK_INTERVAL);
        }
        if self.has_unread_events && self.console_backlog.len() < CONSOLE_BACKLOG_BYTES_MAX {
            left = Duration::ZERO;
        }
        // Errors such as EINTR are ignored: all inputs are checked next.
        let _ = poll(&mut fds, PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO));
        let flags = fds.iter().skip(others).map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        ids.into_iter().zip(flags).collect()
    }

    /// Serves the connections and reads their output, round-robin.
    fn serve_ready_nodes(&mut self, ready: &BTreeMap<u32, PollFlags>) {
        self.has_unread_events = false;
        let (before, after): (Vec<u32>, Vec<u32>) = ready.keys().partition(|id| **id < self.next_node);
        for id in after.into_iter().chain(before) {
            let flags = ready.get(&id).copied().unwrap_or(PollFlags::empty());
            let Some(OutputSourceNode {
                connection: NodeStreamState::Up { stream, since, last_received },
                ..
            }) = self.nodes.get_mut(&id)
            else {
                continue;
            };
            let now = Instant::now();
            if !stream.is_up() {
                *since = now;
            }
            if flags.contains(PollFlags::POLLIN) {
                *last_received = now;
            }
            let served = stream.on_ready(flags);
            // Output that arrived before an error is read too.
            let taken = self.read_node_events(id);
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            if let Err(error) = served.and(taken) {
                let is_slow = matches!(&node.connection, NodeStreamState::Up { stream, .. } if stream.is_slow_node_error(&error));
                node.on_connection_failed(&error.to_string(), is_slow, now);
            }
        }
    }

    fn read_node_events(&mut self, id: u32) -> Result<(), JobStreamError> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let NodeStreamState::Up { stream, .. } = &mut node.connection else { return Ok(()) };
        let until = (self.console_backlog.len() + BYTES_PER_NODE_TURN).min(CONSOLE_BACKLOG_BYTES_MAX);
        loop {
            if stream.is_up() && self.console_backlog.len() >= until {
                self.next_node = id.wrapping_add(1);
                self.has_unread_events = true;
                return Ok(());
            }
            let Some(event) = stream.next_event()? else { return Ok(()) };
            (node.failing, node.retry_delay) = (None, NODE_RETRY_DELAY_MIN);
            match event {
                JobStreamEvent::OutputStart(at) => {
                    let received_bytes = match node.received_up_to {
                        Some(received) if received.starter_incarnation == at.starter_incarnation => {
                            received.offset
                        }
                        _ => 0,
                    };
                    node.has_gap |= node.expects_all && at.offset > received_bytes;
                    (node.received_up_to, node.is_taken_by_other_client, node.expects_all) =
                        (Some(at), false, true);
                }
                JobStreamEvent::Output { frame, at } => {
                    if frame.is_last {
                        node.outstanding.on_last_frame(self.config.stream_key(
                            frame.subtask,
                            frame.attempt,
                            frame.rank,
                        ));
                    }
                    if self.console.is_some() {
                        OutputFrame::encode(&frame, &mut self.console_backlog);
                    }
                    node.received_up_to = Some(at);
                    stream.mark_consumed(at)?;
                }
                JobStreamEvent::WantInput(FromStarter::WantInput {
                    subtask,
                    attempt,
                    at,
                    room: capacity,
                }) => {
                    (self.notify)(OutputReaderEvent::InputRequested {
                        node: id,
                        subtask,
                        attempt,
                        at,
                        capacity,
                    });
                }
                JobStreamEvent::WantInput(_) => {}
                JobStreamEvent::Fetched(_) if self.config.has_submitted => {}
                JobStreamEvent::Fetched(ends) => {
                    let keys =
                        ends.iter().map(|end| self.config.stream_key(end.subtask, end.attempt, end.rank));
                    keys.for_each(|key| node.outstanding.on_last_frame(key));
                }
                JobStreamEvent::Exhausted => node.is_drained = true,
                JobStreamEvent::AttachedElsewhere => {
                    (node.is_taken_by_other_client, node.expects_all) = (true, true);
                    if !std::mem::replace(&mut self.has_reported_other_client, true) {
                        (self.notify)(OutputReaderEvent::TakenByOtherClient);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "output_tests.rs"]
mod tests;
