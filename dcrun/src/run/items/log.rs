//! The files of the answer log (docs/formats/item-log.md): a segment for each run. A resume reads them twice: to learn which
//! items are answered, and then beside the input, to give the answers in the order of the items.

use dc_items::log::{HEAD_BYTES, HEADER_BYTES, Head, Index, Place, header};
use dc_model::JobUuid;
use dc_spool::layout;
use dc_sys::files::{Appended, Dir, FileError, ReadFile};
use std::collections::BTreeMap;
use std::path::Path;

struct Segment {
    file: ReadFile,
    /// File offset of the second pass.
    at: u64,
    /// Offsets of records that the second pass skipped because they came early, keyed by first item.
    early: BTreeMap<u64, u64>,
}

/// The answer log segments of earlier runs.
pub struct Log {
    pub dir: Dir,
    segments: Vec<Segment>,
    last: u32,
    index: Index,
}

/// The result of looking up an item in the answer log.
pub enum Found {
    /// The record that starts with the item, and its answers.
    Record(Head, Vec<u8>),
    MissingUntil(Option<u64>),
}

impl Segment {
    fn head(&self, at: u64) -> Result<Option<Head>, FileError> {
        let (mut head, left) = ([0; HEAD_BYTES], self.file.len_bytes().saturating_sub(at));
        let Some(room) = left.checked_sub(HEAD_BYTES as u64) else { return Ok(None) };
        self.file.read_exact_at(&mut head, at)?;
        Ok(Head::read(&head).filter(|head| u64::from(head.bytes) <= room))
    }

    /// `None`: there is no intact record at this offset.
    fn record(&self, at: u64) -> Result<Option<(Head, Vec<u8>)>, FileError> {
        let Some(head) = self.head(at)? else { return Ok(None) };
        let mut answers = vec![0; head.bytes as usize];
        self.file.read_exact_at(&mut answers, at + HEAD_BYTES as u64)?;
        Ok(head.verifies(&answers).then_some((head, answers)))
    }

    fn record_of(&mut self, first: u64) -> Result<Option<(Head, Vec<u8>)>, FileError> {
        loop {
            if let Some(at) = self.early.remove(&first) {
                return self.record(at);
            }
            let Some(head) = self.head(self.at)? else { return Ok(None) };
            self.early.entry(head.first).or_insert(self.at);
            self.at = after(self.at, &head);
        }
    }
}

fn after(at: u64, head: &Head) -> u64 {
    at + HEAD_BYTES as u64 + u64::from(head.bytes)
}

fn numbers(dir: &Dir) -> Result<Vec<u32>, FileError> {
    Ok(dir.list()?.iter().filter_map(|entry| layout::parse_answers(&entry.name)).collect())
}

/// The number of the last run that has logged an answer.
pub fn last_run(dir: &Dir) -> Option<u32> {
    numbers(dir).ok()?.into_iter().max()
}

impl Log {
    pub fn open(directory: &Path) -> Result<Self, FileError> {
        let dir = Dir::open(directory)?;
        let numbers = numbers(&dir)?;
        let open = |number: &u32| {
            let file = dir.open_file(layout::answers(*number))?;
            Ok(Segment { file, at: HEADER_BYTES as u64, early: BTreeMap::new() })
        };
        let segments = numbers.iter().map(open).collect::<Result<_, _>>()?;
        Ok(Self { dir, segments, last: numbers.into_iter().max().unwrap_or(0), index: Index::default() })
    }

    /// Reads each segment up to its first damaged record; returns how many items are answered.
    pub fn scan(&mut self, job: JobUuid) -> Result<u64, FileError> {
        for (number, segment) in self.segments.iter().enumerate() {
            let mut at = HEADER_BYTES as u64;
            let is_ours = segment.file.read_front(at)? == header(job.0);
            while is_ours && let Some((head, _)) = segment.record(at)? {
                self.index.add(&head, number);
                at = after(at, &head);
            }
        }
        Ok(self.index.count())
    }

    /// Looks up an item. Items must be looked up in ascending order.
    pub fn find(&mut self, item: u64) -> Result<Found, String> {
        let segment = match self.index.find(item) {
            Place::MissingUntil(until) => return Ok(Found::MissingUntil(until)),
            Place::Segment(number) => &mut self.segments[number],
        };
        let record = segment.record_of(item).map_err(|error| error.to_string())?;
        let changed =
            || format!("{} has changed while it was read", dc_sys::files::shown(segment.file.path()));
        record.map(|(head, answers)| Found::Record(head, answers)).ok_or_else(changed)
    }

    /// Returns the writer for the segment of run number `run`.
    pub fn next_segment(&self, job: JobUuid, run: u32) -> Appender {
        Appender { dir: self.dir.clone(), job, number: self.last.saturating_add(1).max(run), file: None }
    }
}

/// Writes this run's segment, which is created with its first record.
pub struct Appender {
    dir: Dir,
    job: JobUuid,
    number: u32,
    file: Option<Appended>,
}

impl Appender {
    pub fn append(&mut self, records: &[u8]) -> Result<(), FileError> {
        if self.file.is_none() {
            let file = Appended::create(&self.dir, layout::answers(self.number), layout::FILE_MODE)?;
            self.file.insert(file).append(&header(self.job.0))?;
        }
        self.file.as_mut().map_or(Ok(()), |file| file.append(records))
    }

    pub fn sync(&self) -> Result<(), FileError> {
        self.file.as_ref().map_or(Ok(()), Appended::sync)
    }

    /// Removes the segments of all runs.
    pub fn remove_all(self) -> Result<(), FileError> {
        numbers(&self.dir)?.into_iter().try_for_each(|it| self.dir.remove(layout::answers(it)).map(drop))?;
        self.dir.sync()
    }
}
