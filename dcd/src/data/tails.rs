//! Copies of the newest output that ranks have sent towards a dcrun, for dclog. They are in memory only, outlast their
//! jobs, and never hold up a rank: the oldest output is dropped, and a reader is told of the gap.

use dc_model::JobUuid;
use dc_model::cluster::data::{CHUNK_BYTES_MAX, HeldOutput};
use dc_model::wire::{OutputFrame, OutputPosition};
use dc_starter::client::NodeJobDir;
use std::collections::{BTreeMap, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The most output kept of a job that no dclog has asked for, of one that a dclog has, and of all jobs.
const UNREAD_TAIL_BYTES_MAX: usize = 1 << 20;
const READ_TAIL_BYTES_MAX: usize = 16 << 20;
const ALL_TAILS_BYTES_MAX: usize = 32 << 20;
const TAILS_MAX: usize = 4096;
/// The memory that a frame takes beside its text.
const FRAME_OVERHEAD_BYTES: usize = 96;

#[derive(Debug)]
struct KeptFrame {
    /// Where the previous frame with text ended, or where the copy began.
    start: OutputPosition,
    end: u64,
    frame: OutputFrame,
}

impl KeptFrame {
    fn bytes(&self) -> usize {
        self.frame.bytes.len() + FRAME_OVERHEAD_BYTES
    }
}

#[derive(Debug, Default)]
struct OutputTail {
    owner: u32,
    frames: VecDeque<KeptFrame>,
    bytes: usize,
    /// The position after the last frame with text, and the offset after the last frame of any kind.
    text_end: Option<OutputPosition>,
    seen_offset: u64,
    /// The connections to the starter that fetch the output for a command.
    commands: u32,
    was_read: bool,
    /// When the tail was last written or read, counted in such events.
    used_at: u64,
}

impl OutputTail {
    /// Drops the oldest frame, and returns the bytes that it took.
    fn drop_oldest(&mut self) -> usize {
        let bytes = self.frames.pop_front().map_or(0, |kept| kept.bytes());
        self.bytes -= bytes;
        bytes
    }

    fn read(&self, after: Option<OutputPosition>) -> HeldOutput {
        let offset_in = |at: Option<OutputPosition>, of: OutputPosition| {
            at.filter(|at| at.starter_incarnation == of.starter_incarnation).map_or(0, |at| at.offset)
        };
        let known = self.frames.iter().rposition(|kept| kept.end <= offset_in(after, kept.start));
        let mut held =
            HeldOutput { end: after, is_being_fetched: self.commands > 0, ..HeldOutput::default() };
        let mut bytes = 0;
        for kept in self.frames.range(known.map_or(0, |at| at + 1)..) {
            if bytes >= CHUNK_BYTES_MAX {
                break;
            }
            held.has_gap |= kept.start.offset > offset_in(held.end, kept.start);
            held.end = Some(OutputPosition { offset: kept.end, ..kept.start });
            held.frames.push(kept.frame.clone());
            bytes += kept.bytes();
        }
        if let Some(end) = self.text_end.filter(|_| held.frames.is_empty()) {
            held.has_gap = end.offset > offset_in(after, end);
            held.end = Some(OutputPosition { offset: end.offset.max(offset_in(after, end)), ..end });
        }
        held
    }
}

#[derive(Debug, Default)]
struct TailTable {
    tails: BTreeMap<JobUuid, OutputTail>,
    bytes: usize,
    uses: u64,
}

impl TailTable {
    fn touch(&mut self, job: JobUuid) -> Option<&mut OutputTail> {
        self.uses += 1;
        let tail = self.tails.get_mut(&job)?;
        tail.used_at = self.uses;
        Some(tail)
    }

    /// The tail that was used least recently, of the user whose tails weigh most. Those without weight stay.
    fn least_used(&self, weight: impl Fn(&OutputTail) -> usize) -> Option<JobUuid> {
        let mut by_owner: BTreeMap<u32, usize> = BTreeMap::new();
        for tail in self.tails.values() {
            *by_owner.entry(tail.owner).or_default() += weight(tail);
        }
        let (owner, _) = by_owner.into_iter().max_by_key(|(_, weight)| *weight)?;
        let own = self.tails.iter().filter(|(_, it)| it.owner == owner && weight(it) > 0);
        own.min_by_key(|(_, it)| it.used_at).map(|(job, _)| *job)
    }

    /// Halves the tails that were used least recently, until all fit.
    fn shrink(&mut self) {
        while self.bytes > ALL_TAILS_BYTES_MAX
            && let Some(tail) = self.least_used(|it| it.bytes).and_then(|job| self.tails.get_mut(&job))
        {
            let half = tail.bytes / 2;
            while tail.bytes > half {
                self.bytes -= tail.drop_oldest();
            }
            tail.frames.shrink_to_fit();
        }
    }
}

/// The output tails of all jobs of a node, shared by the threads of all connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutputTails(Arc<Mutex<TailTable>>);

impl OutputTails {
    fn lock(&self) -> MutexGuard<'_, TailTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The writer for a connection to a job's starter that fetches the output for a command.
    pub(super) fn writer_for_command(&self, dir: &NodeJobDir) -> TailWriter {
        // Without a directory the starter is ending, and only root may read.
        self.writer(dir.job(), dir.dir().symlink_metadata().map_or(0, |it| it.uid()), true)
    }

    pub(super) fn writer(&self, job: JobUuid, owner: u32, is_for_command: bool) -> TailWriter {
        let mut table = self.lock();
        if table.tails.len() >= TAILS_MAX
            && let Some(tail) =
                table.least_used(|it| usize::from(it.commands == 0)).and_then(|job| table.tails.remove(&job))
        {
            table.bytes -= tail.bytes;
        }
        let tail = table.tails.entry(job).or_default();
        // Users choose the uuids of their jobs, and may take one that another user has had.
        let dropped = if tail.owner == owner { 0 } else { tail.bytes };
        if tail.owner != owner {
            *tail = OutputTail { owner, commands: tail.commands, ..OutputTail::default() };
        }
        tail.commands += u32::from(is_for_command);
        table.bytes -= dropped;
        TailWriter { tails: self.clone(), job, owner, is_for_command }
    }

    /// The user whose output is kept under a job's uuid, and whether a command is fetching that output.
    pub(super) fn owner_and_use(&self, job: JobUuid) -> Option<(u32, bool)> {
        self.lock().tails.get(&job).map(|tail| (tail.owner, tail.commands > 0))
    }

    /// The kept output of a job of this user after a position.
    pub(super) fn read(&self, job: JobUuid, owner: u32, after: Option<OutputPosition>) -> HeldOutput {
        let mut table = self.lock();
        let Some(tail) = table.touch(job).filter(|it| it.owner == owner) else {
            return HeldOutput::default();
        };
        tail.was_read = true;
        tail.read(after)
    }
}

/// Copies what one connection to a starter delivers. Frames that another connection has delivered are skipped.
#[derive(Debug)]
pub(super) struct TailWriter {
    tails: OutputTails,
    job: JobUuid,
    owner: u32,
    is_for_command: bool,
}

impl TailWriter {
    /// Notes the position of the connection's first frame.
    pub(super) fn start_at(&self, at: OutputPosition) {
        let mut table = self.tails.lock();
        let Some(tail) = table.touch(self.job).filter(|it| it.owner == self.owner) else { return };
        let is_same_starter =
            tail.text_end.is_some_and(|end| end.starter_incarnation == at.starter_incarnation);
        if !is_same_starter || at.offset > tail.seen_offset {
            (tail.text_end, tail.seen_offset) = (Some(at), at.offset);
        }
    }

    pub(super) fn push(&self, frame: &OutputFrame, end: u64) {
        let mut table = self.tails.lock();
        let Some(tail) = table.touch(self.job).filter(|it| it.owner == self.owner) else { return };
        let Some(start) = tail.text_end.filter(|_| end > tail.seen_offset) else { return };
        tail.seen_offset = end;
        if frame.bytes.is_empty() {
            return;
        }
        let (before, kept) = (tail.bytes, KeptFrame { start, end, frame: frame.clone() });
        tail.text_end = Some(OutputPosition { offset: end, ..start });
        tail.bytes += kept.bytes();
        tail.frames.push_back(kept);
        while tail.bytes > if tail.was_read { READ_TAIL_BYTES_MAX } else { UNREAD_TAIL_BYTES_MAX } {
            tail.drop_oldest();
        }
        let after = tail.bytes;
        table.bytes = table.bytes - before + after;
        table.shrink();
    }
}

impl Drop for TailWriter {
    fn drop(&mut self) {
        if let Some(tail) = self.tails.lock().tails.get_mut(&self.job) {
            tail.commands -= u32::from(self.is_for_command);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, Rank, SubtaskId};

    const JOB: JobUuid = JobUuid([1; 16]);

    fn frame(text: &[u8]) -> OutputFrame {
        let (subtask, attempt, rank) = (SubtaskId(0), Attempt(1), Rank(0));
        OutputFrame { subtask, attempt, rank, is_stderr: false, is_last: false, bytes: text.to_vec() }
    }

    fn writer_at(tails: &OutputTails, job: JobUuid, offset: u64) -> TailWriter {
        let writer = tails.writer(job, 7, true);
        writer.start_at(OutputPosition { starter_incarnation: 1, offset });
        writer
    }

    #[test]
    fn frames_that_are_sent_again_are_kept_once() {
        let tails = OutputTails::default();
        let writer = writer_at(&tails, JOB, 0);
        [(&b"a"[..], 10), (b"", 20)].iter().for_each(|(text, end)| writer.push(&frame(text), *end));
        let first = tails.read(JOB, 7, None);
        assert_eq!(
            (&first.frames[..], first.has_gap, first.is_being_fetched),
            (&[frame(b"a")][..], false, true)
        );
        drop(writer);
        let writer = writer_at(&tails, JOB, 0);
        [(&b"a"[..], 10), (b"", 20), (b"b", 30)]
            .iter()
            .for_each(|(text, end)| writer.push(&frame(text), *end));
        drop(writer);
        let next = tails.read(JOB, 7, first.end);
        assert_eq!((next.frames, next.has_gap, next.is_being_fetched), (vec![frame(b"b")], false, false));
        drop(tails.writer(JOB, 8, false));
        assert_eq!([7, 8].map(|user| tails.read(JOB, user, None).frames.len()), [0, 0], "another user's job");
    }

    #[test]
    fn memory_is_bounded_and_a_reader_learns_of_gaps() {
        let tails = OutputTails::default();
        let other = tails.writer(JobUuid([99; 16]), 8, true);
        other.start_at(OutputPosition { starter_incarnation: 1, offset: 0 });
        other.push(&frame(b"a"), 1);
        for job in (0..40).map(|number| JobUuid([number; 16])) {
            let writer = writer_at(&tails, job, 0);
            (1..=20).for_each(|end| writer.push(&frame(&[0; 64 << 10]), end));
        }
        assert_eq!(tails.read(JobUuid([99; 16]), 8, None).frames.len(), 1, "another user's output stays");
        let kept: usize = tails.lock().tails.values().flat_map(|it| &it.frames).map(KeptFrame::bytes).sum();
        assert!(kept <= ALL_TAILS_BYTES_MAX && kept == tails.lock().bytes);
        let first = tails.read(JobUuid([39; 16]), 7, None);
        assert!(first.has_gap && !tails.read(JobUuid([39; 16]), 7, first.end).has_gap);
        // After a restart of dcd the starter goes on where the command had stopped.
        let tails = OutputTails::default();
        drop(writer_at(&tails, JOB, 50));
        let first = tails.read(JOB, 7, None);
        assert!(first.has_gap && !tails.read(JOB, 7, first.end).has_gap);
    }
}
