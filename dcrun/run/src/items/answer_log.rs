//! Reads and writes the answer log of `--items` (docs/formats/item-log.md), which has one segment file per run. A
//! resume reads the segments twice: first to learn which items are answered, then alongside the input, to output the
//! answers in the order of the items.

use dc_items::log::{
    AnswerLogIndex, AnswerLogLookup, AnswerRecordHeader, RECORD_HEADER_BYTES, SEGMENT_HEADER_BYTES,
    segment_header,
};
use dc_model::JobUuid;
use dc_spool::layout;
use dc_sys::files::{AppendOnlyFile, FileError, OpenDir, ReadOnlyFile};
use std::collections::BTreeMap;
use std::path::Path;

struct AnswerLogSegment {
    file: ReadOnlyFile,
    /// The file offset that the second pass over this segment has reached.
    read_offset: u64,
    /// Offsets of records that the second pass skipped because they came early, keyed by first item.
    skipped_offsets: BTreeMap<u64, u64>,
}

/// The answer log segments of earlier runs.
pub(crate) struct AnswerLog {
    pub dir: OpenDir,
    segments: Vec<AnswerLogSegment>,
    last_segment: u32,
    index: AnswerLogIndex,
}

/// The result of looking up an item in the answer log.
pub(crate) enum AnswerLookup {
    /// The item is logged: the header of the log record that starts with it, and that record's answers.
    Record(AnswerRecordHeader, Vec<u8>),
    MissingUntil(Option<u64>),
}

impl AnswerLogSegment {
    fn read_record_header(&self, at: u64) -> Result<Option<AnswerRecordHeader>, FileError> {
        let (mut head, left) = ([0; RECORD_HEADER_BYTES], self.file.len_bytes().saturating_sub(at));
        let Some(room) = left.checked_sub(RECORD_HEADER_BYTES as u64) else { return Ok(None) };
        self.file.read_exact_at(&mut head, at)?;
        Ok(AnswerRecordHeader::parse(&head).filter(|head| u64::from(head.bytes) <= room))
    }

    /// Reads the answer record at this file offset; `None` if there is no intact one.
    fn read_record(&self, at: u64) -> Result<Option<(AnswerRecordHeader, Vec<u8>)>, FileError> {
        let Some(head) = self.read_record_header(at)? else { return Ok(None) };
        let mut answers = vec![0; head.bytes as usize];
        self.file.read_exact_at(&mut answers, at + RECORD_HEADER_BYTES as u64)?;
        if head.is_intact(&answers) { Ok(Some((head, answers))) } else { Ok(None) }
    }

    fn find_record(&mut self, first: u64) -> Result<Option<(AnswerRecordHeader, Vec<u8>)>, FileError> {
        loop {
            if let Some(at) = self.skipped_offsets.remove(&first) {
                return self.read_record(at);
            }
            let Some(head) = self.read_record_header(self.read_offset)? else { return Ok(None) };
            self.skipped_offsets.entry(head.first).or_insert(self.read_offset);
            self.read_offset = next_record_offset(self.read_offset, &head);
        }
    }
}

fn next_record_offset(at: u64, head: &AnswerRecordHeader) -> u64 {
    at + RECORD_HEADER_BYTES as u64 + u64::from(head.bytes)
}

fn list_segment_numbers(dir: &OpenDir) -> Result<Vec<u32>, FileError> {
    Ok(dir.list()?.iter().filter_map(|entry| layout::parse_answer_log_file_name(&entry.name)).collect())
}

/// The number of the job's last run that has logged an answer to an item.
pub(crate) fn last_run_with_answers(dir: &OpenDir) -> Option<u32> {
    list_segment_numbers(dir).ok()?.into_iter().max()
}

impl AnswerLog {
    pub(crate) fn open(directory: &Path) -> Result<Self, FileError> {
        let dir = OpenDir::open(directory)?;
        let numbers = list_segment_numbers(&dir)?;
        let open = |number: &u32| {
            let file = dir.open_file(layout::answer_log_file_name(*number))?;
            Ok(AnswerLogSegment {
                file,
                read_offset: SEGMENT_HEADER_BYTES as u64,
                skipped_offsets: BTreeMap::new(),
            })
        };
        let segments = numbers.iter().map(open).collect::<Result<_, _>>()?;
        Ok(Self {
            dir,
            segments,
            last_segment: numbers.into_iter().max().unwrap_or(0),
            index: AnswerLogIndex::default(),
        })
    }

    /// Reads each segment up to its first damaged record; returns how many items are answered.
    pub(crate) fn scan(&mut self, job: JobUuid) -> Result<u64, FileError> {
        for (number, segment) in self.segments.iter().enumerate() {
            let mut at = SEGMENT_HEADER_BYTES as u64;
            let is_ours = segment.file.read_prefix(at)? == segment_header(job.0);
            while is_ours && let Some((head, _)) = segment.read_record(at)? {
                self.index.add(&head, number);
                at = next_record_offset(at, &head);
            }
        }
        Ok(self.index.count())
    }

    /// Looks up an item's answer in the log. Items must be looked up in ascending order.
    pub(crate) fn find(&mut self, item: u64) -> Result<AnswerLookup, String> {
        let segment = match self.index.find(item) {
            AnswerLogLookup::MissingUntil(until) => return Ok(AnswerLookup::MissingUntil(until)),
            AnswerLogLookup::Segment(number) => &mut self.segments[number],
        };
        let record = segment.find_record(item).map_err(|error| error.to_string())?;
        let changed =
            || format!("{} has changed while it was read", dc_sys::files::escaped(segment.file.path()));
        record.map(|(head, answers)| AnswerLookup::Record(head, answers)).ok_or_else(changed)
    }

    /// Returns the writer for the segment of run number `run`.
    pub(crate) fn next_segment(&self, job: JobUuid, run: u32) -> AnswerLogWriter {
        AnswerLogWriter {
            dir: self.dir.clone(),
            job,
            number: self.last_segment.saturating_add(1).max(run),
            file: None,
        }
    }
}

/// Writes this run's segment of the answer log. The file is created with its first record.
pub(crate) struct AnswerLogWriter {
    dir: OpenDir,
    job: JobUuid,
    number: u32,
    file: Option<AppendOnlyFile>,
}

impl AnswerLogWriter {
    pub(crate) fn append(&mut self, records: &[u8]) -> Result<(), FileError> {
        if self.file.is_none() {
            let file = AppendOnlyFile::create(
                &self.dir,
                layout::answer_log_file_name(self.number),
                layout::FILE_MODE,
            )?;
            self.file.insert(file).append(&segment_header(self.job.0))?;
        }
        match &mut self.file {
            Some(file) => file.append(records),
            None => Ok(()),
        }
    }

    pub(crate) fn sync(&self) -> Result<(), FileError> {
        match &self.file {
            Some(file) => file.sync(),
            None => Ok(()),
        }
    }

    /// Removes the answer log segments of all runs.
    pub(crate) fn remove_all(self) -> Result<(), FileError> {
        list_segment_numbers(&self.dir)?
            .into_iter()
            .try_for_each(|it| self.dir.remove(layout::answer_log_file_name(it)).map(drop))?;
        self.dir.sync()
    }
}
