//! Follows a journal while it is being written, without a lock. The newest segment stays open, so its last records can
//! be read even after the job's directory is removed; except on NFS and FUSE, where an open file would prevent that
//! removal. May return records that are not durable yet.

use super::frame::{self, FRAME_BYTES, PAYLOAD_BYTES_MAX, Shared};
use super::segment::{self, Before, SEGMENT_HEADER_BYTES};
use super::{JournalError, codec, read_all};
use crate::layout;
use dc_model::{JobUuid, Record};
use dc_sys::files::Dir;
use nix::sys::statfs::{FUSE_SUPER_MAGIC, NFS_SUPER_MAGIC, fstatfs};
use std::fs::File;
use std::os::unix::fs::FileExt;

const PIECE_BYTES: usize = 4 * (FRAME_BYTES + PAYLOAD_BYTES_MAX);

#[derive(Debug)]
pub struct Tailer {
    dir: Dir,
    epoch: u32,
    /// `None` if the newest segment had no header yet.
    shared: Option<Shared>,
    file: Option<File>,
    read: Before,
}

impl Tailer {
    /// Returns a tailer for later records, and the records so far with their sequence numbers.
    ///
    /// # Errors
    /// As [`read_all`].
    pub fn open(dir: &Dir, job: JobUuid) -> Result<(Self, Vec<(u64, Record)>), JournalError> {
        // A read that overlaps two writes sees a gap, which looks like damage.
        let replay = read_all(dir, job).or_else(|_| read_all(dir, job)).or_else(|_| read_all(dir, job))?;
        let (epoch, mut shared, mut kept) = (replay.epoch, None, None);
        if replay.before.bytes > 0 {
            let file = dir.open_file(layout::journal(epoch))?;
            let seed = segment::seed(&file.read_front(SEGMENT_HEADER_BYTES as u64)?);
            shared = Some(Shared { seed, epoch });
            let is_kept = |file: &File| {
                fstatfs(file)
                    .is_ok_and(|it| ![NFS_SUPER_MAGIC, FUSE_SUPER_MAGIC].contains(&it.filesystem_type()))
            };
            kept = Some(File::from(file.into_fd())).filter(is_kept);
        }
        Ok((Self { dir: dir.clone(), epoch, shared, file: kept, read: replay.before }, replay.records))
    }

    /// The records that were added since the last call.
    pub fn read(&mut self) -> Vec<Record> {
        let (mut records, mut piece) = (Vec::new(), vec![0; PIECE_BYTES]);
        let again = || Some(File::from(self.dir.open_file(layout::journal(self.epoch)).ok()?.into_fd()));
        let opened = self.file.is_none().then(again).flatten();
        let Some((file, shared)) = self.file.as_ref().or(opened.as_ref()).zip(self.shared) else {
            return records;
        };
        loop {
            let before = records.len();
            let bytes = file.read_at(&mut piece, self.read.bytes).unwrap_or(0);
            let mut rest = &piece[..bytes];
            while let Some(frame) = frame::parse(shared, rest)
                && (frame.seq, frame.crc_before) == (self.read.seq + 1, self.read.crc)
                && let Ok(record) = codec::decode(frame.number, frame.payload)
            {
                records.push(record);
                self.read = Before {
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
        exists(self.epoch + 1) || self.shared.is_none() && exists(self.epoch)
    }
}
