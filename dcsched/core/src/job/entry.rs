//! One subtask's durable state, and the only place where a record changes it (docs/design/job-states.md).

use dc_model::{Attempt, GiveUp, Outcome, Rank, Record, Restart, ResultMeta};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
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

impl Phase {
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
    pub fn word(self) -> &'static str {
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
    pub fn shown(self) -> &'static str {
        match self {
            Self::Waiting | Self::Granted => "split",
            other => other.word(),
        }
    }
}

/// Error: a journal record contradicts the job's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused;

/// One subtask's durable state. There may be millions of them: rarely used fields are boxed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub phase: Phase,
    /// The latest attempt; 0 before the first grant.
    pub attempt: Attempt,
    /// The rank of the last attempt that was launched.
    pub rank: Rank,
    /// The node of the last attempt that was launched; 0 on one machine.
    pub node: u32,
    pub failures: u32,
    /// How the last attempt ended, unless dc stopped or abandoned it. Cleared at the next launch.
    pub last: Option<Outcome>,
    /// The result of the committed attempt.
    pub result: Option<Box<ResultMeta>>,
    /// The subtask's checkpoint history, once it has any.
    pub checkpoints: Option<Box<Checkpoints>>,
}

/// A subtask's checkpoints as recorded in the journal.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Checkpoints {
    /// The checkpoint that the running attempt restarted from.
    pub from: Option<Restart>,
    /// The newest checkpoint known to exist.
    pub newest: Option<Restart>,
    /// A checkpoint from which restarts failed, and how often in a row.
    pub suspect: Option<(Restart, u32)>,
    /// Restart only from checkpoints older than this.
    pub before: Option<Restart>,
}

/// Failed restarts from one checkpoint before an older one is used.
const SUSPECT_FAILURES_MAX: u32 = 2;

impl Entry {
    #[must_use]
    pub fn new(cells: u64) -> Self {
        Self {
            phase: if cells == 0 { Phase::Completed } else { Phase::Waiting },
            attempt: Attempt(0),
            rank: Rank(0),
            node: 0,
            failures: 0,
            last: None,
            result: None,
            checkpoints: None,
        }
    }

    /// Applies one record, which is about this subtask or about the whole job.
    ///
    /// # Errors
    /// [`InvalidJobRecord`] if the record contradicts the state, which then stays unchanged.
    pub fn update(&mut self, record: &Record) -> Result<(), Refused> {
        let is_current = |attempt: &Attempt| *attempt == self.attempt;
        self.phase = match (self.phase, record) {
            (Phase::Waiting | Phase::Failed, Record::Epoch { .. }) => {
                self.failures = 0;
                Phase::Waiting
            }
            (Phase::Merging, Record::Epoch { .. }) => Phase::Computed,
            (phase, Record::Epoch { .. }) => phase,

            (Phase::Waiting, Record::Granted { attempt, .. }) if *attempt > self.attempt => {
                self.attempt = *attempt;
                Phase::Granted
            }
            // In a cluster, an abandoned attempt may turn out to have ended.
            (phase @ (Phase::Waiting | Phase::Granted), Record::Launched { attempt, rank, node, .. })
                if phase == Phase::Granted && is_current(attempt)
                    || *node != 0 && (Attempt(1)..=self.attempt).contains(attempt) =>
            {
                (self.attempt, self.rank, self.node) = (*attempt, *rank, *node);
                self.last = None;
                self.set_from(None);
                Phase::Computing
            }
            (Phase::Computing, Record::Started { attempt, from, .. }) if is_current(attempt) => {
                self.set_from(*from);
                Phase::Computing
            }
            (Phase::Computing, Record::Measured { attempt, .. }) if is_current(attempt) => Phase::Computing,
            (Phase::Computing, Record::Done { attempt, result, .. }) if is_current(attempt) => {
                self.last = Some(Outcome::Exited(0));
                self.result = result.map(Box::new);
                Phase::Computed
            }
            (Phase::Computing, Record::AttemptFailed { attempt, outcome, checkpoint, retry, .. })
                if is_current(attempt) =>
            {
                self.last = Some(*outcome);
                self.failures = self.failures.saturating_add(1);
                self.note_failed_restart(*checkpoint);
                if *retry { Phase::Waiting } else { Phase::Failed }
            }
            (
                Phase::Waiting | Phase::Granted,
                Record::AttemptFailed { attempt, outcome: Outcome::CANCELLED, retry: false, .. },
            ) if is_current(attempt) => {
                self.last = Some(Outcome::CANCELLED);
                Phase::Failed
            }
            // Whether the attempt was launched is unknown.
            (Phase::Granted, Record::GivenUp { attempt, why: GiveUp::RunLost | GiveUp::NodeLost, .. })
                if is_current(attempt) =>
            {
                Phase::Waiting
            }
            (Phase::Computing, Record::GivenUp { attempt, .. }) if is_current(attempt) => Phase::Waiting,
            (Phase::Computed | Phase::Merging, Record::ResultLost { attempt, .. }) if is_current(attempt) => {
                self.result = None;
                Phase::Waiting
            }
            (Phase::Computed, Record::Merging) => Phase::Merging,
            (Phase::Merging, Record::Merged) => Phase::Completed,
            (Phase::Completed, Record::Merging | Record::Merged) => Phase::Completed,
            _ => return Err(Refused),
        };
        Ok(())
    }

    /// Applies a record about one subtask of a gang to the gang's shared state. The gang's phase is kept in its
    /// subtasks.
    pub(super) fn share(&mut self, record: &Record) {
        match record {
            Record::Epoch { .. } => self.failures = 0,
            Record::Launched { attempt, .. } => {
                self.attempt = *attempt;
                self.last = None;
                self.set_from(None);
            }
            Record::Started { from, .. } => self.set_from(*from),
            Record::AttemptFailed { outcome, checkpoint, .. } => {
                self.last = Some(*outcome);
                self.failures = self.failures.saturating_add(1);
                self.note_failed_restart(*checkpoint);
            }
            _ => {}
        }
    }

    fn set_from(&mut self, from: Option<Restart>) {
        if from.is_some() || self.checkpoints.is_some() {
            self.checkpoints.get_or_insert_default().from = from;
        }
    }

    /// The checkpoint that the running attempt restarted from.
    #[must_use]
    pub fn from(&self) -> Option<Restart> {
        self.checkpoints.as_ref()?.from
    }

    /// The newest checkpoint known to exist.
    #[must_use]
    pub fn newest(&self) -> Option<Restart> {
        self.checkpoints.as_ref()?.newest
    }

    /// Restart only from checkpoints older than this.
    #[must_use]
    pub fn before(&self) -> Option<Restart> {
        self.checkpoints.as_ref()?.before
    }

    /// A new checkpoint clears all suspicion; a failure without one counts against the checkpoint restarted
    /// from.
    fn note_failed_restart(&mut self, checkpoint: Option<Restart>) {
        if checkpoint.is_none() && self.checkpoints.is_none() {
            return;
        }
        let known = self.checkpoints.get_or_insert_default();
        if checkpoint.is_some() {
            **known = Checkpoints { from: known.from, newest: checkpoint, suspect: None, before: None };
            return;
        }
        let Some(from) = known.from else { return };
        let failures = match known.suspect {
            Some((suspect, failures)) if suspect == from => failures + 1,
            _ => 1,
        };
        known.suspect = Some((from, failures));
        if failures >= SUSPECT_FAILURES_MAX {
            known.before = Some(from);
            known.suspect = None;
        }
    }

    /// Whether the subtask still has to be computed.
    #[must_use]
    pub fn is_unfinished(&self) -> bool {
        !matches!(self.phase, Phase::Computed | Phase::Merging | Phase::Completed)
    }

    /// The expected starting point of the next attempt, for failure messages.
    #[must_use]
    pub fn next_start(&self) -> NextStart {
        let Some(known) = &self.checkpoints else { return NextStart::Beginning };
        match (known.newest.max(known.from), known.before) {
            (Some(newest), Some(before)) if newest >= before => NextStart::OlderThan(before),
            (Some(newest), _) => NextStart::From(newest),
            (None, _) => NextStart::Beginning,
        }
    }
}

/// The expected starting point of a subtask's next attempt. The starter makes the final choice from the checkpoints on
/// disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextStart {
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
    fn a_million_are_small() {
        assert!(size_of::<Entry>() <= 48, "{} bytes", size_of::<Entry>());
    }
}
