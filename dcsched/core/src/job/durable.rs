//! The job's durable state: what replaying the journal rebuilds, and nothing else.

use super::entry::{Entry, Phase, Refused};
use super::sizes::Sizes;
use super::spec::{JobSpec, Need};
use dc_model::{Record, StopReason};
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
    pub fn word(self) -> &'static str {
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
    pub fn after(self, record: &Record) -> Result<Self, Refused> {
        Ok(match (self, record) {
            (_, Record::Epoch { .. }) => Self::Running,
            (Self::New | Self::Ended(_), _) => return Err(Refused),
            (Self::Running | Self::Merging, Record::Stopping { reason }) => Self::Stopping(*reason),
            (Self::Running, Record::Merging) => Self::Merging,
            (Self::Running | Self::Merging, Record::ResultLost { .. }) => Self::Running,
            (Self::Merging, Record::Merged) => Self::Merged,
            (_, Record::Ended { status }) => Self::Ended(*status),
            (_, Record::Stopping { .. } | Record::Merging | Record::Merged | Record::ResultLost { .. }) => {
                return Err(Refused);
            }
            (phase, _) => phase,
        })
    }
}

/// The durable state of a job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Durable {
    pub phase: JobPhase,
    /// The number of the current run: 1, 2 …
    pub epoch: u64,
    /// The number of the last record applied.
    pub seq: u64,
    pub entries: Vec<Entry>,
    /// The job's nodes, in the order of the first launch on each. A node's position is its index in the job and never
    /// changes. Empty on one machine.
    pub nodes: Vec<u32>,
    /// State shared by a gang's ranks: the failure count, and the checkpoint set they restarted from. The gang's phase
    /// is in `subtasks`.
    pub gang: Option<Entry>,
    pub sizes: Sizes,
}

impl Durable {
    #[must_use]
    pub fn new(needs: &[Need]) -> Self {
        Self {
            phase: JobPhase::New,
            epoch: 0,
            seq: 0,
            entries: needs.iter().map(|need| Entry::new(need.cells)).collect(),
            nodes: Vec::new(),
            gang: None,
            sizes: Sizes::default(),
        }
    }

    /// Returns the job's state before its first record.
    #[must_use]
    pub fn of(spec: &JobSpec) -> Self {
        if let Some(before) = &spec.before {
            return Self::clone(before);
        }
        Self { gang: spec.is_gang().then(|| Entry::new(1)), ..Self::new(&spec.needs) }
    }

    /// Applies one record.
    ///
    /// # Errors
    /// [`InvalidJobRecord`] if the record contradicts the state, which then stays unchanged.
    pub fn update(&mut self, record: &Record) -> Result<(), Refused> {
        let phase = self.phase.after(record)?;
        match (record.subtask(), record) {
            (Some(subtask), _) => {
                self.entries.get_mut(subtask.index()).ok_or(Refused)?.update(record)?;
                if self.phase == JobPhase::Merging && phase == JobPhase::Running {
                    // The other subtasks' results are still in place.
                    let merging = self.entries.iter_mut().filter(|entry| entry.phase == Phase::Merging);
                    merging.for_each(|entry| entry.phase = Phase::Computed);
                }
            }
            (None, Record::Epoch { epoch }) => {
                if *epoch <= self.epoch {
                    return Err(Refused);
                }
                self.epoch = *epoch;
                // Before the first epoch all subtasks wait, and none has failed.
                let entries = if self.phase == JobPhase::New { &mut [][..] } else { &mut self.entries[..] };
                for entry in entries {
                    entry.update(record)?;
                }
                if self.gang.is_some() {
                    self.uncommit_parts();
                }
            }
            (None, Record::Merging) => {
                if self.entries.iter().any(|e| !matches!(e.phase, Phase::Computed | Phase::Completed)) {
                    return Err(Refused);
                }
                for entry in &mut self.entries {
                    entry.update(record)?;
                }
            }
            (None, Record::Merged) => {
                for entry in &mut self.entries {
                    entry.update(record)?;
                }
            }
            (None, _) => {}
        }
        if let Record::Launched { node, .. } = record {
            note_node(&mut self.nodes, *node);
        }
        if let Some(shared) = &mut self.gang {
            shared.share(record);
        }
        self.sizes.update(record);
        self.phase = phase;
        self.seq += 1;
        Ok(())
    }

    /// The index of a node within the job.
    #[must_use]
    pub fn index_of(&self, node: u32) -> Option<u32> {
        self.nodes.iter().position(|known| *known == node).map(|index| index as u32)
    }

    /// Resets a partly recorded gang success. A gang commits as a whole: if one subtask's record is missing, the others
    /// do not count.
    fn uncommit_parts(&mut self) {
        if self.entries.iter().all(|e| matches!(e.phase, Phase::Computed | Phase::Completed)) {
            return;
        }
        for entry in self.entries.iter_mut().filter(|entry| entry.phase == Phase::Computed) {
            entry.phase = Phase::Waiting;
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
        for (id, entry) in self.entries.iter().enumerate() {
            let _ = writeln!(text, "{id} {entry:?}");
        }
        if let Some(shared) = &self.gang {
            let _ = writeln!(text, "gang {shared:?}");
        }
        if self.sizes != Sizes::default() {
            let _ = writeln!(text, "{:?}", self.sizes);
        }
        text
    }
}

/// Appends a node unless it is in the list; 0 is no node.
pub(super) fn note_node(nodes: &mut Vec<u32>, node: u32) {
    // Search from the end: usually it is the only node, or one of the last that joined.
    if node != 0 && !nodes.iter().rev().any(|known| *known == node) {
        nodes.push(node);
    }
}
