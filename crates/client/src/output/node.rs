//! One node of a subscribed job: its connection, and the output that it still has.

use super::Plan;
use super::owed::Owed;
use dc_model::cluster::{NodeRow, NodeState};
use dc_model::wire::OutputAt;
use dc_node_client::client::Stream;
use std::time::{Duration, Instant};

/// The first and the longest delay between two tries to reach a node.
pub const AGAIN_MIN: Duration = Duration::from_millis(20);
const AGAIN_MAX: Duration = Duration::from_secs(2);
/// A node that the scheduler can reach, but this client cannot for this long, is abandoned.
const UNREACHED: Duration = Duration::from_secs(10);
/// How long after the job's end an unreachable node is still retried.
const LAST_TRIES: Duration = Duration::from_secs(2);
/// A lost node that is still connected counts as drained after this time of silence.
const SILENT: Duration = Duration::from_secs(1);

pub enum Way {
    Down,
    Dialling,
    /// Connected, or being authenticated.
    Up {
        stream: Box<Stream>,
        since: Instant,
        /// When something was last received.
        heard: Instant,
    },
}

/// The output that a node still has after the job's end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Left {
    Nothing,
    More,
    /// Output may be missing, and will not arrive.
    Lost(Missing),
}

/// Describes a node's missing output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Missing {
    pub why: String,
    /// The node is alive and still has the output, but this client cannot reach it.
    pub is_kept: bool,
    /// Output is missing for certain.
    pub is_certain: bool,
}

pub struct Node {
    /// The node's row from the scheduler.
    pub row: NodeRow,
    pub way: Way,
    /// The position up to which all output was received.
    pub have: Option<OutputAt>,
    /// The acknowledgement of `received_up_to` may have been lost with a connection, and the starter waits for it.
    pub is_unacknowledged: bool,
    /// The output that is still expected from the node's ranks.
    pub owed: Owed,
    /// The node may have output from before this client attached.
    pub is_asked: bool,
    /// After the job's end, the node has reported that it has no more output.
    pub has_nothing: bool,
    /// Another client gets the node's output.
    pub is_elsewhere: bool,
    /// All further output belongs to this client, because it submitted the job or was attached to this node before.
    pub expects_all: bool,
    /// Another client got output that this one expected.
    pub has_gap: bool,
    /// The node's release does not report what was fetched before this client attached.
    pub is_unaccountable: bool,
    has_submitted: bool,
    /// When to try connecting again.
    pub again_at: Instant,
    /// The retry delay after the next failure.
    pub pause: Duration,
    /// Since when every try has failed, and the last error.
    pub failing: Option<(Instant, String)>,
    has_told_failing: bool,
}

impl Node {
    pub fn new(row: NodeRow, plan: Plan, now: Instant) -> Self {
        Self {
            row,
            way: Way::Down,
            have: None,
            is_unacknowledged: false,
            owed: Owed::default(),
            is_asked: false,
            has_nothing: false,
            is_elsewhere: false,
            expects_all: plan.has_submitted && !plan.may_have_run_before,
            has_gap: false,
            is_unaccountable: false,
            has_submitted: plan.has_submitted,
            again_at: now,
            pause: AGAIN_MIN,
            failing: None,
            has_told_failing: false,
        }
    }

    /// Updates the node's row from the scheduler.
    pub fn on_row(&mut self, row: NodeRow) {
        if row.address != self.row.address {
            // A new address means that the node's dcd has restarted.
            (self.failing, self.pause) = (None, AGAIN_MIN);
        }
        self.row = row;
    }

    pub fn shown(&self) -> String {
        format!("{} ({})", self.row.name, self.row.address)
    }

    /// Whether a connection is needed to get output.
    pub fn is_wanted(&self) -> bool {
        !self.has_nothing && (self.is_asked || self.owed.waits())
    }

    /// Whether to connect, for output or to repeat an acknowledgement.
    pub fn needs_connection(&self) -> bool {
        self.is_wanted() || self.is_unacknowledged && !self.has_nothing && self.row.state != NodeState::Lost
    }

    /// Whether it is time to connect.
    pub fn is_due(&self, now: Instant) -> bool {
        matches!(self.way, Way::Down) && self.again_at <= now
    }

    /// Handles a failed connection, and schedules a retry. `is_slow` means that the node accepts connections but does
    /// not answer in time.
    pub fn lose(&mut self, why: &str, is_slow: bool, now: Instant) {
        self.way = Way::Down;
        self.is_unacknowledged = self.have.is_some();
        self.again_at = now + self.pause;
        self.pause = (self.pause * 2).min(AGAIN_MAX);
        let since = self.failing.take().map_or(now, |(since, _)| since);
        self.failing = (!is_slow).then(|| (since, why.to_owned()));
    }

    /// Closes the connection without an error, to make room for another node or for good.
    pub fn close(&mut self, now: Instant) {
        if let Way::Up { stream, .. } = std::mem::replace(&mut self.way, Way::Down) {
            stream.close();
            self.is_unacknowledged = false;
        }
        self.again_at = now;
    }

    /// Notifies the node that the job has ended everywhere.
    pub fn on_job_ended(&mut self, now: Instant) {
        (self.again_at, self.pause) = (now, AGAIN_MIN);
        if let Way::Up { stream, .. } = &mut self.way
            && let Err(error) = stream.job_ended()
        {
            self.lose(&error.to_string(), false, now);
        }
    }

    /// Returns, only once, why the node is unreachable while the job runs.
    pub fn take_news_of_failing(&mut self, now: Instant) -> Option<String> {
        let (since, why) = self.failing.as_ref()?;
        let is_news = !self.has_told_failing && *since + UNREACHED <= now && self.owed.waits();
        self.has_told_failing |= is_news;
        is_news.then(|| why.clone())
    }

    fn lost(&self, why: &str, is_kept: bool) -> Left {
        // Unless this client submitted the job, an earlier one may have shown the output.
        let is_certain = self.has_submitted && self.owed.misses() && !self.is_elsewhere;
        Left::Lost(Missing { why: why.to_owned(), is_kept, is_certain })
    }

    /// Returns what output the node still has. The job ended at `ended`. If the scheduler is gone, it is unknown which
    /// nodes are alive.
    pub fn left(&self, ended: Instant, is_blind: bool, now: Instant) -> Left {
        match self.left_on_node(ended, is_blind, now) {
            Left::Nothing if self.has_gap || self.is_elsewhere && self.owed.waits() => {
                self.lost("another dcrun has attached to the job, and got it", false)
            }
            Left::Nothing if self.has_nothing && self.owed.misses() && !self.is_unaccountable => {
                self.lost("the node does not have it any more", false)
            }
            left => left,
        }
    }

    fn left_on_node(&self, ended: Instant, is_blind: bool, now: Instant) -> Left {
        if !self.is_wanted() || self.is_elsewhere {
            return Left::Nothing;
        }
        if self.row.state == NodeState::Lost || is_blind {
            let is_silent = match self.way {
                Way::Up { heard, .. } => heard.max(ended) + SILENT <= now,
                Way::Down | Way::Dialling => true,
            };
            return match (is_silent, self.owed.waits()) {
                (false, _) => Left::More,
                (true, false) => Left::Nothing,
                (true, true) if is_blind => self.lost("neither the node nor the scheduler answers", false),
                (true, true) => self.lost("the node is lost", false),
            };
        }
        match &self.failing {
            // A suspect node has lost its connection to the scheduler, and may come back.
            Some((since, why))
                if self.row.state != NodeState::Suspect
                    && *since + UNREACHED <= now
                    && ended + LAST_TRIES <= now =>
            {
                self.lost(why, true)
            }
            _ => Left::More,
        }
    }
}
