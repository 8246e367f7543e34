//! The subtasks of a job. Consecutive equal ones are stored once: a hundred thousand plain subtasks take a
//! few bytes, in memory and on disk.

use crate::{Subtask, SubtaskId};

/// The most subtasks a job may have.
pub const SUBTASKS_MAX: u32 = 1 << 24;

/// The subtasks of a job, by id.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JobSubtasks {
    runs: Vec<EqualSubtaskRun>,
    len: u32,
    /// The names of the subtasks' parameters; each subtask has the values among its arguments, in this order.
    parameters: Vec<Vec<u8>>,
}

/// A run of consecutive equal subtasks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct EqualSubtaskRun {
    pub first: u32,
    pub count: u32,
    pub subtask: Subtask,
}

impl JobSubtasks {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// `count` subtasks of equal cost, without names or blocks.
    #[must_use]
    pub fn uniform(count: u32, cells: u64, cores: u32) -> Option<Self> {
        let mut subtasks = Self::new();
        subtasks.push(count, Subtask::unnamed(cells, cores)).then_some(subtasks)
    }

    /// Appends `count` equal subtasks; `false`, and nothing appended, if there would be more than
    /// [`SUBTASKS_MAX`].
    #[must_use]
    pub fn push(&mut self, count: u32, subtask: Subtask) -> bool {
        let Some(len) = self.len.checked_add(count).filter(|len| *len <= SUBTASKS_MAX) else { return false };
        match self.runs.last_mut().filter(|run| run.subtask == subtask) {
            _ if count == 0 => {}
            Some(run) => run.count += count,
            None => self.runs.push(EqualSubtaskRun { first: self.len, count, subtask }),
        }
        self.len = len;
        true
    }

    /// Replaces one subtask, if there is one of this id.
    pub fn replace(&mut self, id: SubtaskId, subtask: Subtask) {
        let at = self.runs.partition_point(|run| run.first + run.count <= id.0);
        let Some(EqualSubtaskRun { first, count, subtask: old }) = self.runs.get(at).cloned() else { return };
        let runs = [
            (first, id.0 - first, old.clone()),
            (id.0, 1, subtask),
            (id.0 + 1, first + count - id.0 - 1, old),
        ];
        let runs = runs.into_iter().filter(|run| run.1 > 0);
        self.runs
            .splice(at..=at, runs.map(|(first, count, subtask)| EqualSubtaskRun { first, count, subtask }));
    }

    /// Collects subtasks; `None` if there are more than [`SUBTASKS_MAX`].
    #[must_use]
    pub fn from_list(list: impl IntoIterator<Item = Subtask>) -> Option<Self> {
        let mut subtasks = Self::new();
        list.into_iter().all(|subtask| subtasks.push(1, subtask)).then_some(subtasks)
    }

    /// Applies `change` to each subtask; for a run of equal ones it is called once.
    #[must_use]
    pub fn map(self, change: impl Fn(Subtask) -> Subtask) -> Self {
        let mut changed = Self::new().with_parameters(self.parameters);
        for run in self.runs {
            // The number of subtasks is unchanged, so it is within the limit.
            let _ = changed.push(run.count, change(run.subtask));
        }
        changed
    }

    /// Sets the names of the subtasks' parameters, as the user's list of subtasks has them.
    #[must_use]
    pub fn with_parameters(self, parameters: Vec<Vec<u8>>) -> Self {
        Self { parameters, ..self }
    }

    #[must_use]
    pub fn parameters(&self) -> &[Vec<u8>] {
        &self.parameters
    }

    #[must_use]
    pub fn len(&self) -> u32 {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn get(&self, id: SubtaskId) -> Option<&Subtask> {
        let after = self.runs.partition_point(|run| run.first <= id.0);
        let run = self.runs.get(after.checked_sub(1)?)?;
        (id.0 - run.first < run.count).then_some(&run.subtask)
    }

    /// How people know a subtask: by its name, or else by its values in a table, as in `lr=0.1 seed=2`.
    #[must_use]
    pub fn label(&self, id: SubtaskId) -> Option<String> {
        const LABEL_CHARS_MAX: usize = 80;
        let subtask = self.get(id)?;
        if let Some(name) = &subtask.name {
            return Some(name.to_string());
        }
        let mut pairs = Vec::new();
        for (column, (_, value)) in self.parameters.iter().zip(subtask.args.parameters()) {
            pairs.push([column, &b"="[..], value].concat());
        }
        if pairs.is_empty() {
            return None;
        }
        let text = String::from_utf8_lossy(&pairs.join(&b' ')).replace(char::is_control, " ");
        match text.char_indices().nth(LABEL_CHARS_MAX) {
            Some((end, _)) => Some(format!("{}…", &text[..end])),
            None => Some(text),
        }
    }

    /// A subtask's [`Self::label`], or else its number.
    #[must_use]
    pub fn label_or_number(&self, id: SubtaskId) -> String {
        self.label(id).unwrap_or_else(|| id.to_string())
    }

    /// Iterates over all subtasks in id order.
    pub fn iter(&self) -> impl Iterator<Item = &Subtask> {
        self.runs.iter().flat_map(|run| std::iter::repeat_n(&run.subtask, run.count as usize))
    }

    pub(super) fn runs(&self) -> &[EqualSubtaskRun] {
        &self.runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_subtasks_are_stored_once_and_found_by_id() {
        let (a, b) = (Subtask::unnamed(5, 1), Subtask::unnamed(6, 1));
        let list = [&a, &a, &b, &a].map(Clone::clone);
        let subtasks = JobSubtasks::from_list(list.clone()).unwrap();
        assert_eq!(subtasks.runs().len(), 3);
        assert_eq!(subtasks.iter().cloned().collect::<Vec<_>>(), list);
        for (id, subtask) in (0..).zip(&list) {
            assert_eq!(subtasks.get(SubtaskId(id)), Some(subtask));
        }
        assert_eq!(subtasks.get(SubtaskId(4)), None);
        assert_eq!(subtasks.get(SubtaskId(u32::MAX)), None);
        assert_eq!(JobSubtasks::new().get(SubtaskId(0)), None);
        assert!(JobSubtasks::uniform(SUBTASKS_MAX, 1, 1).is_some_and(|mut s| !s.push(1, a)));
        assert_eq!(JobSubtasks::uniform(SUBTASKS_MAX + 1, 1, 1), None);
    }
}
