//! Follows a journal while it is being written, without a lock. The newest segment stays open, so its last records can
//! be read even after the job's directory is removed; except on NFS and FUSE, where an open file would prevent that
//! removal. May return records that are not durable yet.

use super::frame::{self, FRAME_HEADER_BYTES, PAYLOAD_BYTES_MAX, SegmentFrameParams};
use super::segment::{self, SEGMENT_HEADER_BYTES, SegmentEnd};
use super::{JournalError, codec, read_whole_journal};
use crate::layout;
use dc_model::{JobUuid, Record};
use dc_sys::files::OpenDir;
use nix::sys::statfs::{FUSE_SUPER_MAGIC, NFS_SUPER_MAGIC, fstatfs};
use std::fs::File;
use std::os::unix::fs::FileExt;

const TAIL_READ_BYTES: usize = 4 * (FRAME_HEADER_BYTES + PAYLOAD_BYTES_MAX);

#[derive(Debug)]
pub struct JournalTailer {
    dir: OpenDir,
    epoch: u32,
    /// The parameters for parsing the newest segment's frames; `None` if that segment had no header yet.
    frame_params: Option<SegmentFrameParams>,
    file: Option<File>,
    read: SegmentEnd,
}

impl JournalTailer {
    /// Returns a tailer for later records, and the records so far with their sequence numbers.
    ///
    /// # Errors
    /// As [`read_all`].
    pub fn open(dir: &OpenDir, job: JobUuid) -> Result<(Self, Vec<(u64, Record)>), JournalError> {
        // A read that overlaps two writes sees a gap, which looks like damage.
        let replay = read_whole_journal(dir, job)
            .or_else(|_| read_whole_journal(dir, job))
            .or_else(|_| read_whole_journal(dir, job))?;
        let (epoch, mut frame_params, mut open_file) = (replay.epoch, None, None);
        if replay.end.bytes > 0 {
            let file = dir.open_file(layout::journal(epoch))?;
            let seed = segment::crc_seed(&file.read_prefix(SEGMENT_HEADER_BYTES as u64)?);
            frame_params = Some(SegmentFrameParams { seed, epoch });
            let can_stay_open = |file: &File| {
                fstatfs(file)
                    .is_ok_and(|it| ![NFS_SUPER_MAGIC, FUSE_SUPER_MAGIC].contains(&it.filesystem_type()))
            };
            open_file = Some(File::from(file.into_fd())).filter(can_stay_open);
        }
        Ok((
            Self { dir: dir.clone(), epoch, frame_params, file: open_file, read: replay.end },
            replay.records,
        ))
    }

    /// Reads the records that were appended to the journal since the last call.
    pub fn read(&mut self) -> Vec<Record> {
        let (mut records, mut chunk) = (Vec::new(), vec![0; TAIL_READ_BYTES]);
        let again = || Some(File::from(self.dir.open_file(layout::journal(self.epoch)).ok()?.into_fd()));
        let opened = self.file.is_none().then(again).flatten();
        let Some((file, frame_params)) = self.file.as_ref().or(opened.as_ref()).zip(self.frame_params) else {
            return records;
        };
        loop {
            let before = records.len();
            let bytes = file.read_at(&mut chunk, self.read.bytes).unwrap_or(0);
            let mut rest = &chunk[..bytes];
            while let Some(frame) = frame::parse(frame_params, rest)
                && (frame.seq, frame.crc_before) == (self.read.seq + 1, self.read.crc)
                && let Ok(record) = codec::decode(frame.type_number, frame.payload)
            {
                records.push(record);
                self.read = SegmentEnd {
                    bytes: self.read.bytes + frame.len_bytes as u64,
                    seq: frame.seq,
                    crc: frame.crc,
                };
                rest = &rest[frame.len_bytes..];
            }
            if records.len() == before {
                return records;
            }
        }
    }

    /// Whether the journal must be reopened because another run has started.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        let exists = |epoch| self.dir.kind(layout::journal(epoch)).is_ok_and(|kind| kind.is_some());
        exists(self.epoch + 1) || self.frame_params.is_none() && exists(self.epoch)
    }
}
