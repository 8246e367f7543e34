//! The journal, read from files as a resume does. Two targets: arbitrary bytes as segments, optionally with
//! correct checksums; and a valid journal, damaged as the input says.

use crate::{checksums, scratch};
use dc_model::{JobUuid, Record};
use dc_spool::journal::{
    JournalError, JournalWriter, SegmentEnd, read_until_error, read_whole_journal, samples,
};
use dc_spool::layout;
use dc_sys::files::OpenDir;
use std::path::Path;
use std::sync::OnceLock;

const JOB: JobUuid = JobUuid([7; 16]);
const SEGMENTS_MAX: usize = 4;

/// Input: a byte of options; then each segment with two bytes of length before it; the last takes the rest.
pub fn run(data: &[u8]) {
    let Some((selector, rest)) = data.split_first() else { return };
    let dir = scratch::directory();
    let mut crc = 0;
    for (epoch, segment) in (1..).zip(segments(rest)) {
        let mut segment = segment.to_vec();
        if selector % 2 == 1 {
            crc = checksums::fix_segment(&mut segment, crc);
        }
        std::fs::write(dir.path().join(layout::journal(epoch)), segment).expect("a file can be written");
    }
    let found = read_until_error(&scratch::open(dir.path()), JOB);
    let records = &found.replay.records;
    let numbers = records.iter().map(|(seq, _)| *seq);
    assert!(numbers.eq(1..=records.len() as u64), "records are numbered from 1 on, without a gap");
    let counted: usize = found.segments.iter().map(|segment| segment.records).sum();
    assert_eq!(counted, records.len());
    assert!(found.segments.iter().all(|segment| segment.valid_bytes <= segment.file_bytes));
    if found.error.is_none() && !records.is_empty() {
        let again = scratch::directory();
        let dir = scratch::open(again.path());
        let mut writer =
            JournalWriter::create(&dir, JOB, 1, SegmentEnd::default()).expect("a segment can be made");
        writer.append(records).expect("what was read can be written");
        writer.sync().expect("what was read can be written");
        let replay = read_whole_journal(&dir, JOB).expect("what was written can be read");
        assert_eq!(replay.records, *records, "written and read again");
    }
}

fn segments(mut rest: &[u8]) -> Vec<&[u8]> {
    let mut all = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk::<2>() {
        let length = usize::from(u16::from_le_bytes(*length)).min(after.len());
        let is_last = all.len() + 1 == SEGMENTS_MAX;
        let (segment, after) = after.split_at(if is_last { after.len() } else { length });
        all.push(segment);
        rest = after;
        if is_last {
            break;
        }
    }
    all
}

/// A valid journal's state after a sync.
struct SyncedJournalState {
    segments: Vec<Vec<u8>>,
    /// The length of each segment's valid part.
    valid_bytes: Vec<usize>,
    /// How many records were acknowledged.
    acknowledged: usize,
}

/// A valid journal: its state after each sync, and all its records.
struct ReferenceJournal {
    states: Vec<SyncedJournalState>,
    records: Vec<(u64, Record)>,
}

fn reference_journal() -> &'static ReferenceJournal {
    static REFERENCE: OnceLock<ReferenceJournal> = OnceLock::new();
    REFERENCE.get_or_init(|| {
        let scratch = scratch::directory();
        let dir = scratch::open(scratch.path());
        let records: Vec<_> = (1..).zip(samples::sample_records()).collect();
        let mut states = Vec::new();
        for (index, some) in records.chunks(records.len().div_ceil(3)).enumerate() {
            let epoch = index as u32 + 1;
            let before = read_whole_journal(&dir, JOB).expect("it is whole").end;
            let mut writer = JournalWriter::create(&dir, JOB, epoch, before).expect("a segment can be made");
            for batch in some.chunks(3) {
                writer.append(batch).expect("records can be written");
                writer.sync().expect("records can be written");
                let found = read_until_error(&dir, JOB);
                states.push(SyncedJournalState {
                    segments: read_segments(scratch.path(), epoch),
                    valid_bytes: found.segments.iter().map(|segment| segment.valid_bytes as usize).collect(),
                    acknowledged: writer.durable_seq() as usize,
                });
            }
        }
        ReferenceJournal { states, records }
    })
}

/// All segments, with most of the reserved zeros after the last record cut off.
fn read_segments(dir: &Path, last: u32) -> Vec<Vec<u8>> {
    let segment = |epoch| {
        let mut bytes = std::fs::read(dir.join(layout::journal(epoch))).expect("a segment can be read");
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        bytes.truncate(end.next_multiple_of(8) + 64);
        bytes
    };
    (1..=last).map(segment).collect()
}

/// Input: the number of a state; then changes of four bytes or more, each for a place in one of the segments.
/// Whatever the changes, the records read are a prefix of those written, or an error is reported. If no
/// acknowledged part was changed, all acknowledged records are read.
pub fn damage(data: &[u8]) {
    let Some((state, mut changes)) = data.split_first() else { return };
    let written = reference_journal();
    let index = usize::from(*state) % written.states.len();
    let mut segments = written.states[index].segments.clone();
    // The last batch counts as not acknowledged: the acknowledged part is the previous state.
    let before = index.checked_sub(1).map(|before| &written.states[before]);
    let acknowledged = before.map_or(0, |before| before.acknowledged);
    let durable = |number: usize| -> Option<&[u8]> {
        let before = before?;
        before.segments.get(number)?.get(..*before.valid_bytes.get(number)?)
    };
    let (mut is_touched, mut is_misplaced) = (false, false);
    while let Some(([which, kind, low, high], after)) = changes.split_first_chunk::<4>() {
        changes = after;
        let number = usize::from(*which) % segments.len();
        let segment = &mut segments[number];
        let at = usize::from(u16::from_le_bytes([*low, *high])) % (segment.len() + 1);
        let span = 1 + usize::from(kind / 5);
        let end = (at + span).min(segment.len());
        match kind % 5 {
            0 => segment[at..end].iter_mut().for_each(|byte| *byte ^= 1 << (kind % 8)),
            1 => segment[at..end].fill(0),
            2 => segment.truncate(at),
            3 => {
                let (garbage, after) = changes.split_at(changes.len().min(end - at));
                segment[at..at + garbage.len()].copy_from_slice(garbage);
                changes = after;
            }
            _ => {
                // Bytes from another place, as after a misdirected write.
                is_misplaced = true;
                let from = usize::from(*high) * 8 % (segment.len() + 1);
                let stale: Vec<u8> = segment[from..].iter().take(end - at).copied().collect();
                segment[at..at + stale.len()].copy_from_slice(&stale);
            }
        }
        is_touched |= durable(number).is_some_and(|kept| !segment.starts_with(kept));
    }
    let scratch = scratch::directory();
    for (epoch, segment) in (1..).zip(&segments) {
        std::fs::write(scratch.path().join(layout::journal(epoch)), segment).expect("a file can be written");
    }
    let dir: OpenDir = scratch::open(scratch.path());
    let found = read_until_error(&dir, JOB);
    let records = &found.replay.records;
    assert!(written.records.starts_with(records), "never other data: {found:?}");
    // The header of a just-started segment was changed to that of a newer dc or another job: no torn write does that,
    // and rejecting the segment loses nothing.
    let is_foreign = matches!(&found.error, Some(JournalError::Header { segment, .. }) if durable(*segment as usize - 1).is_none());
    // A whole record in the wrong place: no torn write does that either.
    let is_stray = is_misplaced && matches!(&found.error, Some(JournalError::Corrupt { .. }));
    if !is_touched && !is_foreign && !is_stray {
        assert_eq!(found.error, None, "a torn tail is no damage");
        assert!(records.len() >= acknowledged, "{acknowledged} were acknowledged: {found:?}");
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let states = &reference_journal().states;
    let last = states.last().map(|state| state.segments.clone()).unwrap_or_default();
    let file = |selector: u8, segments: &[Vec<u8>]| {
        let mut out = vec![selector];
        for segment in segments {
            out.extend((segment.len() as u16).to_le_bytes());
            out.extend(segment);
        }
        out
    };
    vec![file(0, &last), file(1, &last), file(1, &states[0].segments), vec![0], vec![1, 0, 0]]
}

pub fn damage_seeds() -> Vec<Vec<u8>> {
    let states = reference_journal().states.len() as u8;
    let one = |state: u8| [vec![state], vec![state, 0, 2, 100, 0], vec![state, 2, 13, 90, 1, 255, 255, 255]];
    (0..states).flat_map(one).collect()
}
