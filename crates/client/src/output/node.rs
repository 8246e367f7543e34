//! One node of a subscribed job: its connection, and the output that it still has.

use super::OutputReaderConfig;
use super::outstanding::OutstandingOutput;
use dc_model::cluster::{NodeRow, NodeState};
use dc_model::wire::OutputPosition;
use dc_node_client::client::JobStreamClient;
use std::time::{Duration, Instant};

/// The first delay between two tries to reach a node.
pub const NODE_RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const NODE_RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long this client tries to reach a node that the scheduler can reach, before it gives up on the node's output.
const NODE_UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after the job's end an unreachable node is still retried.
const RETRY_TIME_AFTER_END: Duration = Duration::from_secs(2);
/// How long a lost node that is still connected must be silent before it counts as having no more output.
const LOST_NODE_DRAIN_TIME: Duration = Duration::from_secs(1);

pub enum NodeStreamState {
    Down,
    Dialling,
    /// Connected, or being authenticated.
    Up {
        stream: Box<JobStreamClient>,
        since: Instant,
        /// When something was last received.
        last_received: Instant,
    },
}

/// The output that a node still has after the job's end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RemainingOutput {
    Nothing,
    More,
    /// Output may be missing, and will not arrive.
    Lost(MissingOutput),
}

/// Describes a node's missing output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingOutput {
    pub reason: String,
    /// The node is alive and still has the output, but this client cannot reach it.
    pub is_still_on_node: bool,
    /// Output is missing for certain.
    pub is_certain: bool,
}

pub struct OutputSourceNode {
    /// The node's row from the scheduler.
    pub row: NodeRow,
    pub connection: NodeStreamState,
    /// The position up to which all output was received.
    pub received_up_to: Option<OutputPosition>,
    /// Whether the acknowledgement of `received_up_to` may have been lost with a connection. The node's starter waits
    /// for it.
    pub is_unacknowledged: bool,
    /// The output that is still expected from the node's ranks.
    pub outstanding: OutstandingOutput,
    /// The node may have output from before this client attached.
    pub may_have_earlier_output: bool,
    /// After the job's end, the node has reported that it has no more output.
    pub is_drained: bool,
    /// Another client gets the node's output.
    pub is_taken_by_other_client: bool,
    /// Whether all further output of the node belongs to this client, because it submitted the job or was attached to
    /// this node before.
    pub expects_all: bool,
    /// Another client got output that this one expected.
    pub has_gap: bool,
    has_submitted: bool,
    /// When to try connecting again.
    pub retry_at: Instant,
    /// The retry delay after the next failure.
    pub retry_delay: Duration,
    /// Since when every try has failed, and the last error.
    pub failing: Option<(Instant, String)>,
    has_reported_failure: bool,
}

impl OutputSourceNode {
    pub fn new(row: NodeRow, config: OutputReaderConfig, now: Instant) -> Self {
        Self {
            row,
            connection: NodeStreamState::Down,
            received_up_to: None,
            is_unacknowledged: false,
            outstanding: OutstandingOutput::default(),
            may_have_earlier_output: false,
            is_drained: false,
            is_taken_by_other_client: false,
            expects_all: config.has_submitted && !config.may_have_run_before,
            has_gap: false,
            has_submitted: config.has_submitted,
            retry_at: now,
            retry_delay: NODE_RETRY_DELAY_MIN,
            failing: None,
            has_reported_failure: false,
        }
    }

    /// Updates the node's row from the scheduler.
    pub fn update_row(&mut self, row: NodeRow) {
        if row.address != self.row.address {
            // A new address means that the node's dcd has restarted.
            (self.failing, self.retry_delay) = (None, NODE_RETRY_DELAY_MIN);
        }
        self.row = row;
    }

    pub fn display_name(&self) -> String {
        format!("{} ({})", self.row.name, self.row.address)
    }

    /// Whether a connection is needed to get output.
    pub fn has_output_to_fetch(&self) -> bool {
        !self.is_drained && (self.may_have_earlier_output || self.outstanding.expects_more())
    }

    /// Whether this node needs a connection, to fetch output or to repeat an acknowledgement.
    pub fn needs_connection(&self) -> bool {
        self.has_output_to_fetch()
            || self.is_unacknowledged && !self.is_drained && self.row.state != NodeState::Lost
    }

    /// Whether the node is disconnected and its retry delay has passed.
    pub fn is_connect_due(&self, now: Instant) -> bool {
        matches!(self.connection, NodeStreamState::Down) && self.retry_at <= now
    }

    /// Handles a failed connection, and schedules a retry. `is_slow` means that the node accepts connections but does
    /// not answer in time.
    pub fn on_connection_failed(&mut self, why: &str, is_slow: bool, now: Instant) {
        self.connection = NodeStreamState::Down;
        self.is_unacknowledged = self.received_up_to.is_some();
        self.retry_at = now + self.retry_delay;
        self.retry_delay = (self.retry_delay * 2).min(NODE_RETRY_DELAY_MAX);
        self.failing = match self.failing.take() {
            _ if is_slow => None,
            Some((since, _)) => Some((since, why.to_owned())),
            None => Some((now, why.to_owned())),
        };
    }

    /// Closes the connection to the node without counting a failure, either to free its descriptor for another node or
    /// for good.
    pub fn close(&mut self, now: Instant) {
        if let NodeStreamState::Up { stream, .. } =
            std::mem::replace(&mut self.connection, NodeStreamState::Down)
        {
            stream.close();
            self.is_unacknowledged = false;
        }
        self.retry_at = now;
    }

    /// Notifies the node that the job has ended everywhere.
    pub fn on_job_ended(&mut self, now: Instant) {
        (self.retry_at, self.retry_delay) = (now, NODE_RETRY_DELAY_MIN);
        if let NodeStreamState::Up { stream, .. } = &mut self.connection
            && let Err(error) = stream.notify_job_ended()
        {
            self.on_connection_failed(&error.to_string(), false, now);
        }
    }

    /// Returns why the node is unreachable, if that has lasted `NODE_UNREACHABLE_TIMEOUT` while its output is expected.
    /// Returns it only once.
    pub fn take_unreachable_reason(&mut self, now: Instant) -> Option<String> {
        let (since, why) = self.failing.as_ref()?;
        let is_news = !self.has_reported_failure
            && *since + NODE_UNREACHABLE_TIMEOUT <= now
            && self.outstanding.expects_more();
        if !is_news {
            return None;
        }
        self.has_reported_failure = true;
        Some(why.clone())
    }

    fn lost_output(&self, why: &str, is_still_on_node: bool) -> RemainingOutput {
        // Unless this client submitted the job, an earlier one may have shown the output.
        let is_certain =
            self.has_submitted && self.outstanding.is_missing_output() && !self.is_taken_by_other_client;
        RemainingOutput::Lost(MissingOutput { reason: why.to_owned(), is_still_on_node, is_certain })
    }

    /// Returns what output the node still has. The job ended at `ended`. If the scheduler is gone, it is unknown which
    /// nodes are alive.
    pub fn remaining_output(&self, ended: Instant, is_scheduler_gone: bool, now: Instant) -> RemainingOutput {
        match self.remaining_on_node(ended, is_scheduler_gone, now) {
            RemainingOutput::Nothing
                if self.has_gap || self.is_taken_by_other_client && self.outstanding.expects_more() =>
            {
                self.lost_output("another dcrun has attached to the job, and got it", false)
            }
            RemainingOutput::Nothing if self.is_drained && self.outstanding.is_missing_output() => {
                self.lost_output("the node does not have it any more", false)
            }
            left => left,
        }
    }

    fn remaining_on_node(&self, ended: Instant, is_scheduler_gone: bool, now: Instant) -> RemainingOutput {
        if !self.has_output_to_fetch() || self.is_taken_by_other_client {
            return RemainingOutput::Nothing;
        }
        if self.row.state == NodeState::Lost || is_scheduler_gone {
            let is_silent = match self.connection {
                NodeStreamState::Up { last_received, .. } => {
                    last_received.max(ended) + LOST_NODE_DRAIN_TIME <= now
                }
                NodeStreamState::Down | NodeStreamState::Dialling => true,
            };
            return match (is_silent, self.outstanding.expects_more()) {
                (false, _) => RemainingOutput::More,
                (true, false) => RemainingOutput::Nothing,
                (true, true) if is_scheduler_gone => {
                    self.lost_output("neither the node nor the scheduler answers", false)
                }
                (true, true) => self.lost_output("the node is lost", false),
            };
        }
        match &self.failing {
            // A suspect node has lost its connection to the scheduler, and may come back.
            Some((since, why))
                if self.row.state != NodeState::Suspect
                    && *since + NODE_UNREACHABLE_TIMEOUT <= now
                    && ended + RETRY_TIME_AFTER_END <= now =>
            {
                self.lost_output(why, true)
            }
            _ => RemainingOutput::More,
        }
    }
}
