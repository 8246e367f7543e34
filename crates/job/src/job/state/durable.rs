//! The job's durable state: what replaying the journal rebuilds, and nothing else.

use super::adjustments::ResourceAdjustments;
use super::subtask::{DurableSubtaskState, InvalidJobRecord, SubtaskPhase};
use crate::job::spec::{JobSpec, SubtaskNeed};
use dc_model::job::{BlockSplit, JobRecord, SUBTASKS_MAX};
use dc_model::{Attempt, Outcome, Record, StopReason};
use std::fmt::Write as _;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobPhase {
    New,
    /// Subtasks are being granted and launched.
    Running,
    Stopping(StopReason),
    Merging,
    /// The merged file is in place.
    Merged,
    Ended(u8),
}

impl JobPhase {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Running => "running",
            Self::Stopping(_) => "stopping",
            Self::Merging => "merging",
            Self::Merged => "merged",
            Self::Ended(_) => "ended",
        }
    }

    /// The phase after a record about the whole job; records about one subtask leave the phase as it is.
    pub fn after_record(self, record: &Record) -> Result<Self, InvalidJobRecord> {
        Ok(match (self, record) {
            (_, Record::Epoch { .. }) | (Self::Running | Self::Ended(_), Record::Requeued { .. }) => {
                Self::Running
            }
            (_, Record::Requeued { .. }) => return Err(InvalidJobRecord),
            (Self::New | Self::Ended(_), _) => return Err(InvalidJobRecord),
            (Self::Running | Self::Merging, Record::Stopping { reason }) => Self::Stopping(*reason),
            (Self::Running, Record::Merging) => Self::Merging,
            (Self::Running | Self::Merging, Record::ResultLost { .. }) => Self::Running,
            (Self::Merging, Record::Merged) => Self::Merged,
            (_, Record::Ended { status }) => Self::Ended(*status),
            (_, Record::Stopping { .. } | Record::Merging | Record::Merged | Record::ResultLost { .. }) => {
                return Err(InvalidJobRecord);
            }
            (phase, _) => phase,
        })
    }
}

/// The durable state of a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DurableJobState {
    pub phase: JobPhase,
    /// The number of the current run: 1, 2 …
    pub epoch: u64,
    /// The number of the last record applied.
    pub seq: u64,
    pub subtasks: Vec<DurableSubtaskState>,
    /// The job's nodes, in the order of the first launch on each. A node's position is its index in the job and never
    /// changes. Empty on one machine.
    pub nodes: Vec<u32>,
    /// State shared by a gang's ranks: the failure count, and the checkpoint set they restarted from. The gang's phase
    /// is in `subtasks`.
    pub gang: Option<DurableSubtaskState>,
    pub sizes: ResourceAdjustments,
    /// The cuts of `--split dynamic`. Each has added one of the last subtasks.
    pub splits: Vec<BlockSplit>,
}

impl DurableJobState {
    #[must_use]
    pub fn new(needs: &[SubtaskNeed]) -> Self {
        Self {
            phase: JobPhase::New,
            epoch: 0,
            seq: 0,
            subtasks: needs.iter().map(|need| DurableSubtaskState::new(need.cells)).collect(),
            nodes: Vec::new(),
            gang: None,
            sizes: ResourceAdjustments::default(),
            splits: Vec::new(),
        }
    }

    /// Returns the job's state before its first record.
    #[must_use]
    pub fn from_spec(spec: &JobSpec) -> Self {
        if let Some(before) = &spec.resume_state {
            return Self::clone(before);
        }
        Self { gang: spec.is_gang().then(|| DurableSubtaskState::new(1)), ..Self::new(&spec.needs) }
    }

    /// Applies one journal record to the job's durable state.
    ///
    /// # Errors
    /// [`InvalidJobRecord`] if the record contradicts the state, which then stays unchanged.
    pub fn update(&mut self, record: &Record) -> Result<(), InvalidJobRecord> {
        let phase = self.phase.after_record(record)?;
        match (record.subtask(), record) {
            (Some(subtask), Record::Requeued { .. }) if self.phase != JobPhase::Running => {
                let mut requeued = self.subtasks.get(subtask.index()).ok_or(InvalidJobRecord)?.clone();
                cancel_if_unfinished(&mut requeued);
                requeued.update(record)?;
                self.subtasks.iter_mut().for_each(cancel_if_unfinished);
                self.subtasks[subtask.index()] = requeued;
            }
            (Some(subtask), _) => {
                self.subtasks.get_mut(subtask.index()).ok_or(InvalidJobRecord)?.update(record)?;
                if self.phase == JobPhase::Merging && phase == JobPhase::Running {
                    // The other subtasks' results are still in place.
                    let merging =
                        self.subtasks.iter_mut().filter(|entry| entry.phase == SubtaskPhase::Merging);
                    merging.for_each(|entry| entry.phase = SubtaskPhase::Computed);
                }
            }
            (None, Record::Epoch { epoch }) => {
                if *epoch <= self.epoch {
                    return Err(InvalidJobRecord);
                }
                self.epoch = *epoch;
                // Before the first epoch all subtasks wait, and none has failed.
                let entries = if self.phase == JobPhase::New { &mut [][..] } else { &mut self.subtasks[..] };
                for entry in entries {
                    entry.update(record)?;
                }
                if self.gang.is_some() {
                    self.discard_partial_gang_success();
                }
            }
            (None, Record::Merging) => {
                if self
                    .subtasks
                    .iter()
                    .any(|e| !matches!(e.phase, SubtaskPhase::Computed | SubtaskPhase::Completed))
                {
                    return Err(InvalidJobRecord);
                }
                for entry in &mut self.subtasks {
                    entry.update(record)?;
                }
            }
            (None, Record::Merged) => {
                for entry in &mut self.subtasks {
                    entry.update(record)?;
                }
            }
            (None, Record::Split(split)) => {
                let is_full = self.subtasks.len() >= SUBTASKS_MAX as usize;
                let whole = self.subtasks.get_mut(split.subtask.index()).ok_or(InvalidJobRecord)?;
                let has_had_attempt = whole.attempt > Attempt(0);
                if whole.phase != SubtaskPhase::Waiting
                    || has_had_attempt != split.keeps_nothing()
                    || split.rest.cells == 0
                    || is_full
                {
                    return Err(InvalidJobRecord);
                }
                if has_had_attempt {
                    whole.phase = SubtaskPhase::Completed;
                }
                self.subtasks.push(DurableSubtaskState::new(split.rest.cells));
                self.splits.push(**split);
            }
            (None, _) => {}
        }
        if let Record::Launched { node, .. } = record {
            add_node_once(&mut self.nodes, *node);
        }
        if let Some(shared) = &mut self.gang {
            shared.update_gang_state(record);
        }
        self.sizes.update(record);
        self.phase = phase;
        self.seq += 1;
        Ok(())
    }

    /// The number of subtasks in the job's stored record.
    #[must_use]
    pub fn first_subtask_count(&self) -> usize {
        self.subtasks.len().saturating_sub(self.splits.len())
    }

    /// The cuts that a list of the job's subtasks lacks, if it has this length.
    #[must_use]
    pub fn splits_missing_from(&self, subtasks: usize) -> &[BlockSplit] {
        subtasks
            .checked_sub(self.first_subtask_count())
            .and_then(|at| self.splits.get(at..))
            .unwrap_or_default()
    }

    /// Brings the job's record up to date with the cuts so far.
    pub fn apply_splits_to(&self, record: &mut JobRecord) {
        dc_domain::apply_block_splits(record, self.splits_missing_from(record.subtasks.len() as usize));
    }

    /// The index of a node within the job.
    #[must_use]
    pub fn node_index(&self, node: u32) -> Option<u32> {
        self.nodes.iter().position(|known| *known == node).map(|index| index as u32)
    }

    /// Resets a partly recorded gang success. A gang commits as a whole: if one subtask's record is missing, the others
    /// do not count.
    fn discard_partial_gang_success(&mut self) {
        if self.subtasks.iter().all(|e| matches!(e.phase, SubtaskPhase::Computed | SubtaskPhase::Completed)) {
            return;
        }
        for entry in self.subtasks.iter_mut().filter(|entry| entry.phase == SubtaskPhase::Computed) {
            entry.phase = SubtaskPhase::Waiting;
            entry.result = None;
        }
    }

    /// The state as text, in id order, for comparison in tests.
    #[must_use]
    pub fn projection(&self) -> String {
        let mut text = format!("job {:?} epoch {} seq {}\n", self.phase, self.epoch, self.seq);
        if !self.nodes.is_empty() {
            let _ = writeln!(text, "nodes {:?}", self.nodes);
        }
        for (id, entry) in self.subtasks.iter().enumerate() {
            let _ = writeln!(text, "{id} {entry:?}");
        }
        if let Some(shared) = &self.gang {
            let _ = writeln!(text, "gang {shared:?}");
        }
        if self.sizes != ResourceAdjustments::default() {
            let _ = writeln!(text, "{:?}", self.sizes);
        }
        text
    }
}

/// Keeps a subtask that was stopped with its job from running when that job runs again for another.
fn cancel_if_unfinished(entry: &mut DurableSubtaskState) {
    if crate::job::is_unfinished(entry.phase) {
        entry.phase = SubtaskPhase::Failed;
        entry.last_outcome = Some(Outcome::CANCELLED);
    }
}

/// Appends a node unless it is in the list; 0 is no node.
pub(crate) fn add_node_once(nodes: &mut Vec<u32>, node: u32) {
    // Search from the end: usually it is the only node, or one of the last that joined.
    if node != 0 && !nodes.iter().rev().any(|known| *known == node) {
        nodes.push(node);
    }
}
