//! Derives the state of the job and of each subtask from the journal, as in `docs/design/job-states.md`; for display
//! only.

use dc_model::job::JobRecord;
use dc_model::{Attempt, Record, Restart, ResultMeta, SubtaskId};

/// The state of a subtask, as shown to users.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SubtaskDisplayState {
    Split,
    Computing,
    Computed,
    Merging,
    Completed,
    Failed,
}

impl SubtaskDisplayState {
    pub const ALL: [Self; 6] =
        [Self::Split, Self::Computing, Self::Computed, Self::Merging, Self::Completed, Self::Failed];

    pub fn name(self) -> &'static str {
        match self {
            Self::Split => "split",
            Self::Computing => "computing",
            Self::Computed => "computed",
            Self::Merging => "merging",
            Self::Completed => "completed",
            Self::Failed => "failed",
        }
    }
}

/// A subtask's state at the end of the journal.
#[derive(Clone, Copy, Debug)]
pub struct SubtaskSummary {
    pub state: SubtaskDisplayState,
    /// The subtask's newest attempt; 0 if it has had none yet.
    pub attempt: Attempt,
    /// Failures caused by the subtask itself in the newest epoch.
    pub failures: u32,
    /// The checkpoint that the newest attempt resumed from.
    pub from: Option<Restart>,
    /// The attempt that completed the subtask, and the length and CRC of the result that it left.
    pub done: Option<(Attempt, Option<ResultMeta>)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobDisplayState {
    New,
    Running,
    Stopping,
    Merging,
    Merged,
    Ended(u8),
}

/// A job's state at the end of the journal.
#[derive(Debug)]
pub struct JournalSummary {
    pub job: JobDisplayState,
    pub subtasks: Vec<SubtaskSummary>,
    /// Number of records about subtasks that the job does not have.
    pub unknown_subtask_records: usize,
}

impl JournalSummary {
    /// Computes the states in one pass over the journal's records.
    pub fn from_records(job: &JobRecord, records: &[(u64, Record)]) -> Self {
        let merges = !job.options.merges.is_empty();
        let subtasks = job.subtasks.iter().map(|subtask| SubtaskSummary {
            state: if subtask.cells == 0 {
                SubtaskDisplayState::Completed
            } else {
                SubtaskDisplayState::Split
            },
            attempt: Attempt(0),
            failures: 0,
            from: None,
            done: None,
        });
        let mut states =
            Self { job: JobDisplayState::New, subtasks: subtasks.collect(), unknown_subtask_records: 0 };
        job.current_journal(records).for_each(|record| states.on_record(&record, merges));
        states
    }

    /// How many subtasks are in this state.
    pub fn count(&self, state: SubtaskDisplayState) -> usize {
        self.subtasks.iter().filter(|subtask| subtask.state == state).count()
    }

    fn on_record(&mut self, record: &Record, merges: bool) {
        match *record {
            Record::Epoch { .. } => {
                self.job = JobDisplayState::Running;
                for subtask in &mut self.subtasks {
                    subtask.failures = 0;
                    match subtask.state {
                        SubtaskDisplayState::Failed => subtask.state = SubtaskDisplayState::Split,
                        SubtaskDisplayState::Merging => subtask.state = SubtaskDisplayState::Computed,
                        _ => {}
                    }
                }
            }
            Record::Granted { subtask, attempt } => self.update_subtask(subtask, |s| s.attempt = attempt),
            Record::Launched { subtask, .. } => {
                self.update_subtask(subtask, |s| s.state = SubtaskDisplayState::Computing)
            }
            Record::Started { subtask, from, .. } => self.update_subtask(subtask, |s| s.from = from),
            Record::Done { subtask, attempt, result } => self.update_subtask(subtask, |s| {
                s.state = if merges { SubtaskDisplayState::Computed } else { SubtaskDisplayState::Completed };
                s.done = Some((attempt, result));
            }),
            Record::AttemptFailed { subtask, retry, .. } => self.update_subtask(subtask, |s| {
                s.state = if retry { SubtaskDisplayState::Split } else { SubtaskDisplayState::Failed };
                s.failures += 1;
            }),
            Record::GivenUp { subtask, .. } => {
                self.update_subtask(subtask, |s| s.state = SubtaskDisplayState::Split)
            }
            Record::ResultLost { subtask, .. } | Record::Requeued { subtask } => {
                self.job = JobDisplayState::Running;
                self.transition_all(SubtaskDisplayState::Merging, SubtaskDisplayState::Computed);
                self.update_subtask(subtask, |s| (s.state, s.done) = (SubtaskDisplayState::Split, None));
            }
            Record::Stopping { .. } => self.job = JobDisplayState::Stopping,
            Record::Merging => {
                self.job = JobDisplayState::Merging;
                self.transition_all(SubtaskDisplayState::Computed, SubtaskDisplayState::Merging);
            }
            Record::Merged => {
                self.job = JobDisplayState::Merged;
                self.transition_all(SubtaskDisplayState::Merging, SubtaskDisplayState::Completed);
            }
            Record::Ended { status } => self.job = JobDisplayState::Ended(status),
            Record::Split(ref split) if split.keeps_nothing() => {
                self.update_subtask(split.subtask, |s| s.state = SubtaskDisplayState::Completed)
            }
            // The record that the summary began with has its subtasks.
            Record::Split(_) => {}
            // Only `dcrun --report` uses these.
            Record::Node { .. }
            | Record::Measured { .. }
            | Record::Raised { .. }
            | Record::Adjusted(_)
            | Record::Rebalanced(_) => {}
        }
    }

    fn update_subtask(&mut self, subtask: SubtaskId, change: impl FnOnce(&mut SubtaskSummary)) {
        match self.subtasks.get_mut(subtask.index()) {
            Some(subtask) => change(subtask),
            None => self.unknown_subtask_records += 1,
        }
    }

    fn transition_all(&mut self, from: SubtaskDisplayState, to: SubtaskDisplayState) {
        self.subtasks.iter_mut().filter(|s| s.state == from).for_each(|s| s.state = to);
    }
}
