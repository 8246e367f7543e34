//! The states of subtasks in the scheduler's lists.

use dc_model::cluster::SubtaskRow;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SubtaskState {
    /// The subtask waits for cores.
    Split,
    Computing,
    /// The subtask's result waits to be merged.
    Computed,
    Merging,
    Completed,
    Failed,
}

impl SubtaskState {
    pub const ALL: [Self; 6] =
        [Self::Split, Self::Computing, Self::Computed, Self::Merging, Self::Completed, Self::Failed];

    /// Reads the state of a listed subtask. Returns `None` for a state name of a later release.
    #[must_use]
    pub fn from_row(row: &SubtaskRow) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.word() == row.state)
    }

    /// The state's name in tables, JSON and options.
    #[must_use]
    pub fn word(self) -> &'static str {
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

#[cfg(test)]
mod tests {
    use super::*;
    use dc_job::job::SubtaskPhase;

    #[test]
    fn every_scheduler_phase_maps_to_a_subtask_state() {
        let mut words: Vec<_> = SubtaskPhase::ALL.map(SubtaskPhase::display_name).into();
        words.dedup();
        assert_eq!(words, SubtaskState::ALL.map(SubtaskState::word));
    }
}
