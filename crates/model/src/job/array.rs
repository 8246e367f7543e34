//! The task indices of a job array. Subtask n is the task with the n-th smallest index.

use super::SUBTASKS_MAX;
use crate::SubtaskId;
use crate::args::{SubtaskArgEntry, VARIABLE_ENTRY_PREFIX};
use crate::codec::{ByteReader, ByteWriter, DecodeError};

/// The largest index of an array task: one below the largest u32, so that lists can continue after every index.
const TASK_INDEX_MAX: u32 = u32::MAX - 1;
const TASK_ID_PREFIX: &str = "DC_ARRAY_TASK_ID=";

/// The task indices of a job array; never empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Array {
    /// The ranges of task indices, in rising order, without overlap.
    ranges: Vec<Range>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Range {
    /// The number of indices in earlier ranges.
    before: u32,
    first: u32,
    last: u32,
    step: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArraySpecError {
    #[error("wanted indices from 0 to {TASK_INDEX_MAX}, such as 1-100, 0-30:5 or 1,4,7-9")]
    Syntax,
    #[error("a job has at most {SUBTASKS_MAX} tasks: submit several arrays")]
    TooManyTasks,
}

impl Range {
    fn new(before: u32, first: u32, last: u32, step: u32) -> Result<Self, ArraySpecError> {
        if first > last || last > TASK_INDEX_MAX || step == 0 {
            return Err(ArraySpecError::Syntax);
        }
        let range = Self { before, first, last, step };
        if range.end() > SUBTASKS_MAX { Err(ArraySpecError::TooManyTasks) } else { Ok(range) }
    }

    /// The number of indices in this range and earlier ones.
    fn end(&self) -> u32 {
        self.before.saturating_add((self.last - self.first) / self.step + 1)
    }

    fn indices(self) -> impl Iterator<Item = u32> {
        (self.first..=self.last).step_by(self.step as usize)
    }
}

impl Array {
    /// Parses comma-separated `N`, `FIRST-LAST` and `FIRST-LAST:STEP`, in any order, optionally in brackets.
    pub fn parse(text: &str) -> Result<Self, ArraySpecError> {
        let text = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        let number = |word: &str| word.trim().parse().map_err(|_| ArraySpecError::Syntax);
        let mut items: Vec<Range> = Vec::new();
        for item in text.split(',') {
            let (first, rest) = item.split_once('-').unwrap_or((item, item));
            let (last, step) = rest.split_once(':').unwrap_or((rest, "1"));
            let before = items.last().map_or(0, Range::end);
            items.push(Range::new(before, number(first)?, number(last)?, number(step)?)?);
        }
        items.sort_unstable_by_key(|item| item.first);
        // Only items that overlap are expanded to their indices.
        if !items.is_sorted_by(|a, b| a.last < b.first) {
            return Self::from_indices(items.into_iter().flat_map(Range::indices).collect());
        }
        let mut array = Self { ranges: Vec::new() };
        for item in items {
            // After three indices the last range has the item's step, so the others only extend it.
            item.indices().take(3).try_for_each(|index| array.push(index))?;
            if let Some(range) = array.ranges.last_mut() {
                range.last = item.last - (item.last - item.first) % item.step;
            }
        }
        Ok(array)
    }

    pub fn from_indices(mut indices: Vec<u32>) -> Result<Self, ArraySpecError> {
        indices.sort_unstable();
        indices.dedup();
        let mut array = Self { ranges: Vec::new() };
        indices.into_iter().try_for_each(|index| array.push(index))?;
        if array.ranges.is_empty() { Err(ArraySpecError::Syntax) } else { Ok(array) }
    }

    /// Adds an index that is higher than all others.
    fn push(&mut self, index: u32) -> Result<(), ArraySpecError> {
        let single = Range::new(self.count(), index, index, 1)?;
        match self
            .ranges
            .last_mut()
            .filter(|range| range.first == range.last || index - range.last == range.step)
        {
            Some(range) => (range.step, range.last) = (index - range.last, index),
            None => self.ranges.push(single),
        }
        Ok(())
    }

    #[must_use]
    pub fn count(&self) -> u32 {
        self.ranges.last().map_or(0, Range::end)
    }

    /// The distance between indices, if it is the same throughout; else 1.
    #[must_use]
    pub fn step(&self) -> u32 {
        if let [only] = self.ranges[..] { only.step } else { 1 }
    }

    /// Formats each range of indices as [`Array::parse`] reads it, and returns it with its first index.
    pub fn formatted_ranges(&self) -> impl Iterator<Item = (u32, String)> {
        self.ranges.iter().map(|&Range { first, last, step, .. }| match step {
            _ if first == last => (first, first.to_string()),
            1 => (first, format!("{first}-{last}")),
            _ if last - first == step => (first, format!("{first},{last}")),
            _ => (first, format!("{first}-{last}:{step}")),
        })
    }

    pub fn indices(&self) -> impl Iterator<Item = u32> {
        self.ranges.iter().flat_map(|range| range.indices())
    }

    #[must_use]
    pub fn index(&self, subtask: SubtaskId) -> Option<u32> {
        let range = self.ranges.get(self.ranges.partition_point(|range| range.end() <= subtask.0))?;
        Some(range.first + (subtask.0 - range.before) * range.step)
    }

    /// The number of indices below `index`.
    #[must_use]
    pub fn count_below(&self, index: u32) -> u32 {
        let range = self.ranges.get(self.ranges.partition_point(|range| range.last < index));
        range.map_or(self.count(), |range| {
            range.before + index.saturating_sub(range.first).div_ceil(range.step)
        })
    }

    #[must_use]
    pub fn subtask(&self, index: u32) -> Option<SubtaskId> {
        Some(SubtaskId(self.count_below(index))).filter(|subtask| self.index(*subtask) == Some(index))
    }

    /// The subtasks of those of this array's tasks that `named` has too, in rising order.
    pub fn subtasks_among<'a>(&'a self, named: &'a Self) -> impl Iterator<Item = SubtaskId> + 'a {
        let (few, many) = if named.count() < self.count() { (named, self) } else { (self, named) };
        few.indices().filter(|index| many.subtask(*index).is_some()).filter_map(|index| self.subtask(index))
    }

    /// The launch argument entry that sets the task's `DC_ARRAY_TASK_ID`.
    #[must_use]
    pub fn task_id_entry(&self, subtask: SubtaskId) -> Option<Vec<u8>> {
        Some(
            [&[VARIABLE_ENTRY_PREFIX], format!("{TASK_ID_PREFIX}{}", self.index(subtask)?).as_bytes()]
                .concat(),
        )
    }

    /// Parses the index from an [`Array::task_id_entry`].
    #[must_use]
    pub fn index_from_entry(entry: &[u8]) -> Option<u32> {
        let SubtaskArgEntry::Variable(variable) = entry.into() else { return None };
        std::str::from_utf8(variable).ok()?.strip_prefix(TASK_ID_PREFIX)?.parse().ok()
    }

    pub(crate) fn encode(&self, w: &mut ByteWriter) {
        w.u32(self.ranges.len() as u32);
        self.ranges.iter().flat_map(|range| [range.first, range.last, range.step]).for_each(|v| w.u32(v));
    }

    pub(crate) fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        let wrong = DecodeError::Invalid("range of an array");
        let mut array = Self { ranges: Vec::new() };
        for _ in 0..r.count(12)? {
            let range = Range::new(array.count(), r.u32()?, r.u32()?, r.u32()?).map_err(|_| wrong)?;
            if array.ranges.last().is_some_and(|before| before.last >= range.first) {
                return Err(wrong);
            }
            array.ranges.push(range);
        }
        if array.ranges.is_empty() { Err(wrong) } else { Ok(array) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn array_indices_are_parsed() {
        let read = |text| Array::parse(text).map(|array| array.indices().collect::<Vec<_>>());
        assert_eq!(read("20,0-15:4,3-4"), Ok(vec![0, 3, 4, 8, 12, 20]));
        assert_eq!(read("[4294967293-4294967294]"), Ok(vec![TASK_INDEX_MAX - 1, TASK_INDEX_MAX]));
        for bad in ["", "1,", "5-1", "1-5:0", "1:2", "-1", "1-", "x", "1..5", "4294967295"] {
            assert_eq!(read(bad), Err(ArraySpecError::Syntax), "{bad}");
        }
        assert_eq!(read("7,0-4294967294"), Err(ArraySpecError::TooManyTasks));
        assert_eq!(Array::parse("1-100000:3").unwrap().ranges.len(), 1);
    }

    #[test]
    fn ranges_give_the_same_array_as_their_indices() {
        proptest::proptest!(|(items in proptest::collection::vec((0..60u32, 0..16u32, 1..4usize), 1..4))| {
            let text: Vec<_> = items.iter().map(|(at, len, step)| format!("{at}-{}:{step}", at + len)).collect();
            let indices = items.iter().flat_map(|&(at, len, step)| (at..=at + len).step_by(step));
            assert_eq!(Array::parse(&text.join(",")), Array::from_indices(indices.collect()));
        });
    }

    #[test]
    fn indices_and_subtasks_map_to_each_other() {
        proptest::proptest!(|(set in proptest::collection::btree_set(0..40u32, 1..30))| {
            let mut w = ByteWriter::new();
            Array::from_indices(set.iter().copied().collect()).unwrap().encode(&mut w);
            let array = Array::decode(&mut ByteReader::new(&w.bytes)).unwrap();
            let items: Vec<_> = array.formatted_ranges().map(|(_, text)| text).collect();
            assert_eq!(Array::parse(&items.join(",")).as_ref(), Ok(&array));
            for n in 0..42 {
                let index = array.task_id_entry(SubtaskId(n)).and_then(|entry| Array::index_from_entry(&entry));
                assert_eq!(index, set.iter().nth(n as usize).copied());
                assert_eq!(array.count_below(n) as usize, set.range(..n).count());
                assert_eq!(array.subtask(n).is_some(), set.contains(&n));
            }
        });
    }
}
