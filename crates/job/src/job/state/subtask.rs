//! One subtask's durable state, and the only place where a record changes it (docs/design/job-states.md).

use dc_model::{Attempt, GiveUp, Outcome, Rank, Record, Restart, ResultMeta};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SubtaskPhase {
    Waiting,
    /// The grant of the subtask's next attempt is in the journal.
    Granted,
    /// The subtask's attempt was launched on a rank.
    Computing,
    Computed,
    /// The subtask's result is being merged.
    Merging,
    /// Nothing is left to do.
    Completed,
    Failed,
}

impl SubtaskPhase {
    /// All phases, in the order of docs/design/job-states.md.
    pub const ALL: [Self; 7] = [
        Self::Waiting,
        Self::Granted,
        Self::Computing,
        Self::Computed,
        Self::Merging,
        Self::Completed,
        Self::Failed,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Granted => "granted",
            Self::Computing => "computing",
            Self::Computed => "computed",
            Self::Merging => "merging",
            Self::Completed => "completed",
            Self::Failed => "failed",
        }
    }

    #[must_use]
    pub fn display_name(self) -> &'static str {
        match self {
            Self::Waiting | Self::Granted => "split",
            other => other.name(),
        }
    }
}

/// Error: a journal record contradicts the job's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InvalidJobRecord;

/// One subtask's durable state. There may be millions of them: rarely used fields are boxed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DurableSubtaskState {
    pub phase: SubtaskPhase,
    /// The latest attempt; 0 before the first grant.
    pub attempt: Attempt,
    /// The rank of the last attempt that was launched.
    pub rank: Rank,
    /// The node of the last attempt that was launched; 0 on one machine.
    pub node: u32,
    pub failures: u32,
    /// How the last attempt ended, unless dc stopped or abandoned it. Cleared at the next launch.
    pub last_outcome: Option<Outcome>,
    /// The result of the committed attempt.
    pub result: Option<Box<ResultMeta>>,
    /// The subtask's checkpoint history, once it has any.
    pub checkpoints: Option<Box<CheckpointHistory>>,
}

/// A subtask's checkpoints as recorded in the journal.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CheckpointHistory {
    /// The checkpoint that the running attempt restarted from.
    pub restarted_from: Option<Restart>,
    /// The newest checkpoint known to exist.
    pub newest: Option<Restart>,
    /// A checkpoint from which restarts failed, and how often in a row.
    pub suspect: Option<(Restart, u32)>,
    /// Restart only from checkpoints older than this.
    pub restart_before: Option<Restart>,
}

/// After this many failed restarts in a row from one checkpoint, an older one is used.
const CHECKPOINT_RESTART_FAILURES_MAX: u32 = 2;

impl DurableSubtaskState {
    #[must_use]
    pub fn new(cells: u64) -> Self {
        Self {
            phase: if cells == 0 { SubtaskPhase::Completed } else { SubtaskPhase::Waiting },
            attempt: Attempt(0),
            rank: Rank(0),
            node: 0,
            failures: 0,
            last_outcome: None,
            result: None,
            checkpoints: None,
        }
    }

    /// Applies one record, which is about this subtask or about the whole job.
    ///
    /// # Errors
    /// [`InvalidJobRecord`] if the record contradicts the state, which then stays unchanged.
    pub fn update(&mut self, record: &Record) -> Result<(), InvalidJobRecord> {
        let is_current = |attempt: &Attempt| *attempt == self.attempt;
        self.phase = match (self.phase, record) {
            (SubtaskPhase::Waiting | SubtaskPhase::Failed, Record::Epoch { .. }) => {
                self.failures = 0;
                SubtaskPhase::Waiting
            }
            (SubtaskPhase::Merging, Record::Epoch { .. }) => SubtaskPhase::Computed,
            (phase, Record::Epoch { .. }) => phase,

            (SubtaskPhase::Waiting, Record::Granted { attempt, .. }) if *attempt > self.attempt => {
                self.attempt = *attempt;
                SubtaskPhase::Granted
            }
            // In a cluster, an abandoned attempt may turn out to have ended.
            (
                phase @ (SubtaskPhase::Waiting | SubtaskPhase::Granted),
                Record::Launched { attempt, rank, node, .. },
            ) if phase == SubtaskPhase::Granted && is_current(attempt)
                || *node != 0 && (Attempt(1)..=self.attempt).contains(attempt) =>
            {
                (self.attempt, self.rank, self.node) = (*attempt, *rank, *node);
                self.last_outcome = None;
                self.set_restarted_from(None);
                SubtaskPhase::Computing
            }
            (SubtaskPhase::Computing, Record::Started { attempt, from, .. }) if is_current(attempt) => {
                self.set_restarted_from(*from);
                SubtaskPhase::Computing
            }
            (SubtaskPhase::Computing, Record::Measured { attempt, .. }) if is_current(attempt) => {
                SubtaskPhase::Computing
            }
            (SubtaskPhase::Computing, Record::Done { attempt, result, .. }) if is_current(attempt) => {
                self.last_outcome = Some(Outcome::Exited(0));
                self.result = result.map(Box::new);
                SubtaskPhase::Computed
            }
            (SubtaskPhase::Computing, Record::AttemptFailed { attempt, outcome, checkpoint, retry, .. })
                if is_current(attempt) =>
            {
                self.last_outcome = Some(*outcome);
                self.failures = self.failures.saturating_add(1);
                self.record_failed_restart(*checkpoint);
                if *retry { SubtaskPhase::Waiting } else { SubtaskPhase::Failed }
            }
            (
                SubtaskPhase::Waiting | SubtaskPhase::Granted,
                Record::AttemptFailed { attempt, outcome: Outcome::CANCELLED, retry: false, .. },
            ) if is_current(attempt) => {
                self.last_outcome = Some(Outcome::CANCELLED);
                SubtaskPhase::Failed
            }
            // Whether the attempt was launched is unknown.
            (
                SubtaskPhase::Granted,
                Record::GivenUp { attempt, why: GiveUp::RunLost | GiveUp::NodeLost, .. },
            ) if is_current(attempt) => SubtaskPhase::Waiting,
            (SubtaskPhase::Computing, Record::GivenUp { attempt, why, .. }) if is_current(attempt) => {
                self.record_interruption(*why);
                SubtaskPhase::Waiting
            }
            (SubtaskPhase::Computed | SubtaskPhase::Merging, Record::ResultLost { attempt, .. })
                if is_current(attempt) =>
            {
                self.result = None;
                SubtaskPhase::Waiting
            }
            (SubtaskPhase::Computed | SubtaskPhase::Failed, Record::Requeued { .. }) => {
                self.failures = 0;
                self.last_outcome = None;
                self.result = None;
                self.checkpoints = None;
                SubtaskPhase::Waiting
            }
            (SubtaskPhase::Computed, Record::Merging) => SubtaskPhase::Merging,
            (SubtaskPhase::Merging, Record::Merged) => SubtaskPhase::Completed,
            (SubtaskPhase::Completed, Record::Merging | Record::Merged) => SubtaskPhase::Completed,
            _ => return Err(InvalidJobRecord),
        };
        Ok(())
    }

    /// Applies a record about one subtask of a gang to the gang's shared state. The gang's phase is kept in its
    /// subtasks.
    pub(crate) fn update_gang_state(&mut self, record: &Record) {
        match record {
            Record::Epoch { .. } => self.failures = 0,
            Record::Launched { attempt, .. } => {
                self.attempt = *attempt;
                self.last_outcome = None;
                self.set_restarted_from(None);
            }
            Record::Started { from, .. } => self.set_restarted_from(*from),
            Record::AttemptFailed { outcome, checkpoint, .. } => {
                self.last_outcome = Some(*outcome);
                self.failures = self.failures.saturating_add(1);
                self.record_failed_restart(*checkpoint);
            }
            Record::GivenUp { why, .. } => self.record_interruption(*why),
            _ => {}
        }
    }

    /// Lifts the limit on restarts after an attempt that has not failed: its own checkpoints lie beyond that limit.
    fn record_interruption(&mut self, why: GiveUp) {
        if let Some(known) =
            self.checkpoints.as_mut().filter(|_| why != GiveUp::Gang && self.last_outcome.is_none())
        {
            known.restart_before = None;
        }
    }

    fn set_restarted_from(&mut self, from: Option<Restart>) {
        if from.is_some() || self.checkpoints.is_some() {
            self.checkpoints.get_or_insert_default().restarted_from = from;
        }
    }

    /// The checkpoint that the running attempt restarted from.
    #[must_use]
    pub fn restarted_from(&self) -> Option<Restart> {
        self.checkpoints.as_ref()?.restarted_from
    }

    /// The newest checkpoint known to exist.
    #[must_use]
    pub fn newest_checkpoint(&self) -> Option<Restart> {
        self.checkpoints.as_ref()?.newest
    }

    /// Restart only from checkpoints older than this.
    #[must_use]
    pub fn restart_before(&self) -> Option<Restart> {
        self.checkpoints.as_ref()?.restart_before
    }

    /// Whether the last restart has failed without writing a checkpoint.
    #[must_use]
    pub fn has_failed_restart(&self) -> bool {
        self.checkpoints.as_ref().is_some_and(|known| known.suspect.is_some())
    }

    /// Updates the checkpoint history after a failed attempt. A new checkpoint clears the count of failed restarts; a
    /// failure without one counts against the checkpoint that the attempt restarted from.
    fn record_failed_restart(&mut self, checkpoint: Option<Restart>) {
        if checkpoint.is_none() && self.checkpoints.is_none() {
            return;
        }
        let known = self.checkpoints.get_or_insert_default();
        if checkpoint.is_some() {
            **known = CheckpointHistory {
                restarted_from: known.restarted_from,
                newest: checkpoint,
                suspect: None,
                restart_before: None,
            };
            return;
        }
        let Some(from) = known.restarted_from else { return };
        let failures = match known.suspect {
            Some((suspect, failures)) if suspect == from => failures + 1,
            _ => 1,
        };
        known.suspect = Some((from, failures));
        if failures >= CHECKPOINT_RESTART_FAILURES_MAX {
            known.restart_before = Some(from);
            known.suspect = None;
        }
    }

    /// Whether the subtask still has to be computed.
    #[must_use]
    pub fn is_unfinished(&self) -> bool {
        !matches!(self.phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed)
    }

    /// The expected starting point of the next attempt, for failure messages.
    #[must_use]
    pub fn next_restart_point(&self) -> NextRestartPoint {
        let Some(known) = &self.checkpoints else { return NextRestartPoint::Beginning };
        match (known.newest.max(known.restarted_from), known.restart_before) {
            (Some(newest), Some(before)) if newest >= before => NextRestartPoint::OlderThan(before),
            (Some(newest), _) => NextRestartPoint::From(newest),
            (None, _) => NextRestartPoint::Beginning,
        }
    }
}

/// The expected starting point of a subtask's next attempt. The starter makes the final choice from the checkpoints on
/// disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextRestartPoint {
    /// No checkpoint is known.
    Beginning,
    From(Restart),
    /// A checkpoint older than this one, from which restarts failed.
    OlderThan(Restart),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtask_state_fits_in_48_bytes() {
        assert!(size_of::<DurableSubtaskState>() <= 48, "{} bytes", size_of::<DurableSubtaskState>());
    }
}
