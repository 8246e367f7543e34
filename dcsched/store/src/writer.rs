//! Writes the journal: one write and one fdatasync a batch, a new segment when one is long enough, space
//! reserved ahead. After an error nothing more is written, because the state of the disk is unknown. No
//! threads here.

use crate::queue::RecordBatch;
use crate::segment::{PAYLOAD_BYTES_MAX, SegmentHeader};
use crate::store::StoreOptions;
use crate::{ClusterUuid, StoreError, layout};
use dc_spool::journal::SegmentEnd;
use dc_spool::journal::frame::{self, FramePosition, SegmentFrameParams};
use dc_sys::files::{FileError, FileOp, OpenDir};
use nix::errno::Errno;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::PathBuf;

/// How often the allocation of disk space is retried when signals interrupt it.
const ALLOCATE_EINTR_RETRIES_MAX: u32 = 100;
/// The least space with which an epoch starts on a full disk.
const START_BYTES_MIN: u64 = 64 << 10;

#[derive(Debug)]
struct ActiveSegment {
    file: File,
    path: PathBuf,
    number: u32,
    shared: SegmentFrameParams,
    durable_bytes: u64,
    allocated_bytes: u64,
}

/// Writes the records of one epoch.
#[derive(Debug)]
pub(crate) struct SegmentWriter {
    dir: OpenDir,
    cluster: ClusterUuid,
    epoch: u32,
    options: StoreOptions,
    active: ActiveSegment,
    /// A new segment's file that exists, but for which there was no space yet.
    unallocated_segment: Option<(u32, File)>,
    /// Bytes to be written: a batch's records, perhaps after the segment's header.
    buffer: Vec<u8>,
    last_seq: u64,
    last_crc: u32,
    full: Option<FileError>,
}

impl SegmentWriter {
    /// Starts an epoch by creating the journal segment after `last_segment`. Its name is durable when this returns, its
    /// header with the first commit.
    ///
    /// # Errors
    /// On an I/O error, or without space for a small part of the reserve.
    pub fn start_epoch(
        dir: &OpenDir,
        cluster: ClusterUuid,
        epoch: u32,
        last_segment: u32,
        before: SegmentEnd,
        options: StoreOptions,
    ) -> Result<Self, StoreError> {
        let number = next_segment_number(dir, last_segment)?;
        let name = layout::segment_name(number);
        let file = dir.create_file(&name, layout::FILE_MODE)?;
        let path = dir.path_of(&name);
        let mut full = None;
        let mut allocated_bytes = options.new_segment_bytes();
        if let Err(error) = allocate(dir, &file, &path, 0, allocated_bytes) {
            if !is_out_of_space(&error) {
                return Err(error.into());
            }
            // Running work must be able to end, though nothing new can begin.
            allocated_bytes = options.reserve_bytes;
            while let Err(error) = allocate(dir, &file, &path, 0, allocated_bytes) {
                // A start that waits for space tries again and again.
                if !is_out_of_space(&error) || allocated_bytes <= START_BYTES_MIN {
                    let _ = dir.remove(&name);
                    return Err(error.into());
                }
                // All that is left would be better, so the steps are small.
                allocated_bytes -= allocated_bytes / 32;
            }
            full = Some(error);
        }
        dir.sync()?;
        let header = SegmentHeader { number, epoch, before };
        let buffer = header.encode(cluster);
        let active = ActiveSegment {
            file,
            path,
            number,
            shared: header.frame_params(cluster),
            durable_bytes: 0,
            allocated_bytes,
        };
        Ok(Self {
            dir: dir.clone(),
            cluster,
            epoch,
            options,
            active,
            unallocated_segment: None,
            buffer,
            last_seq: before.seq,
            last_crc: before.crc,
            full,
        })
    }

    /// The allocation error, if the disk is full. New work should then be refused, since it would use the reserve.
    pub fn disk_full_error(&self) -> Option<&FileError> {
        self.full.as_ref()
    }

    /// Bytes that can still be written without asking the disk for space.
    pub fn free_bytes(&self) -> u64 {
        self.active.allocated_bytes - self.active.durable_bytes - self.buffer.len() as u64
    }

    pub fn segment_number(&self) -> u32 {
        self.active.number
    }

    /// Where the durable part of the journal ends.
    pub fn durable_end(&self) -> SegmentEnd {
        SegmentEnd { bytes: self.active.durable_bytes, seq: self.last_seq, crc: self.last_crc }
    }

    /// Ends this writer's epoch, and frees the unused space of its journal segment.
    pub fn finish(self) {
        self.release_unused_space(&self.active);
    }

    /// Frees the unused reservation behind a segment's end; a failure only costs space.
    fn release_unused_space(&self, segment: &ActiveSegment) {
        let _ = self.dir.disk().set_len(segment.file.as_fd(), segment.durable_bytes);
    }

    /// Makes a batch durable, and returns the sequence number of its last record.
    pub fn commit(&mut self, batch: &RecordBatch) -> Result<u64, StoreError> {
        self.rotate_segment_if_needed()?;
        for (kind, payload) in batch.iter() {
            let place = FramePosition {
                seq: self.last_seq + 1,
                durable_bytes: self.active.durable_bytes,
                crc_before: self.last_crc,
            };
            let shared = self.active.shared;
            self.last_crc =
                frame::append_frame(&mut self.buffer, shared, place, kind, PAYLOAD_BYTES_MAX, |w| {
                    w.raw(payload)
                });
            self.last_seq = place.seq;
        }
        let end = self.active.durable_bytes + self.buffer.len() as u64;
        self.preallocate_if_needed(end)?;
        self.write_all()?;
        let synced = self.dir.disk().sync_data(self.active.file.as_fd());
        synced.map_err(|errno| FileError::os(FileOp::SyncData, &self.active.path, errno))?;
        self.active.durable_bytes = end;
        self.buffer.clear();
        Ok(self.last_seq)
    }

    /// If the disk was full, tries again to allocate space for the journal, and resumes if there is some.
    pub fn retry_allocation(&mut self) -> Result<(), StoreError> {
        if self.full.take().is_some() {
            self.rotate_segment_if_needed()?;
            self.preallocate_if_needed(self.active.durable_bytes)?;
        }
        Ok(())
    }

    /// Keeps disk space allocated beyond `end`: the reserve, and space for all records that may wait in memory. The
    /// current batch fits into the earlier allocation in any case, so a full disk is no error here.
    fn preallocate_if_needed(&mut self, end: u64) -> Result<(), StoreError> {
        let ahead = end + self.options.preallocate_ahead_bytes();
        let active = &mut self.active;
        if self.full.is_some() || ahead <= active.allocated_bytes {
            return Ok(());
        }
        let chunk = self.options.chunk_bytes;
        let wanted = (ahead - active.allocated_bytes).next_multiple_of(chunk);
        match allocate(&self.dir, &active.file, &active.path, active.allocated_bytes, wanted) {
            Ok(()) => active.allocated_bytes += wanted,
            Err(error) if is_out_of_space(&error) && end <= active.allocated_bytes => self.full = Some(error),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Starts a new journal segment when the current one is long enough and completely durable. Without space for a new
    /// one, the current one is continued.
    fn rotate_segment_if_needed(&mut self) -> Result<(), StoreError> {
        let long = self.active.durable_bytes >= self.options.segment_bytes;
        if !long || self.full.is_some() || !self.buffer.is_empty() {
            return Ok(());
        }
        let (number, file) = match self.unallocated_segment.take() {
            Some(spare) => spare,
            None => {
                let number = next_segment_number(&self.dir, self.active.number)?;
                match self.dir.create_file(layout::segment_name(number), layout::FILE_MODE) {
                    Ok(file) => (number, file),
                    Err(error) if is_out_of_space(&error) => return self.mark_full(error),
                    Err(error) => return Err(error.into()),
                }
            }
        };
        let path = self.dir.path_of(layout::segment_name(number));
        let allocated_bytes = self.options.new_segment_bytes();
        match allocate(&self.dir, &file, &path, 0, allocated_bytes) {
            Ok(()) => {}
            Err(error) if is_out_of_space(&error) => {
                self.unallocated_segment = Some((number, file));
                return self.mark_full(error);
            }
            Err(error) => return Err(error.into()),
        }
        self.dir.sync()?;
        let header = SegmentHeader { number, epoch: self.epoch, before: self.durable_end() };
        self.buffer = header.encode(self.cluster);
        let shared = header.frame_params(self.cluster);
        let old = std::mem::replace(
            &mut self.active,
            ActiveSegment { file, path, number, shared, durable_bytes: 0, allocated_bytes },
        );
        self.release_unused_space(&old);
        Ok(())
    }

    fn mark_full(&mut self, error: FileError) -> Result<(), StoreError> {
        self.full = Some(error);
        Ok(())
    }

    fn write_all(&mut self) -> Result<(), FileError> {
        let active = &self.active;
        let mut written = 0;
        while let Some(rest) = self.buffer.get(written..).filter(|rest| !rest.is_empty()) {
            match self.dir.disk().write(active.file.as_fd(), rest, active.durable_bytes + written as u64) {
                Ok(0) => return Err(FileError::os(FileOp::Write, &active.path, Errno::EIO)),
                Ok(n) => written += n,
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(FileError::os(FileOp::Write, &active.path, errno)),
            }
        }
        Ok(())
    }
}

fn next_segment_number(dir: &OpenDir, last: u32) -> Result<u32, StoreError> {
    last.checked_add(1)
        .ok_or_else(|| StoreError::NumbersExhausted { dir: dir.path().to_owned(), what: "segment" })
}

fn allocate(
    dir: &OpenDir,
    file: &File,
    path: &std::path::Path,
    offset: u64,
    len: u64,
) -> Result<(), FileError> {
    let mut tries = 0;
    loop {
        match dir.disk().allocate(file.as_fd(), offset, len) {
            Ok(()) => return Ok(()),
            Err(Errno::EINTR) if tries < ALLOCATE_EINTR_RETRIES_MAX => tries += 1,
            Err(errno) => return Err(FileError::os(FileOp::Allocate, path, errno)),
        }
    }
}

fn is_out_of_space(error: &FileError) -> bool {
    error.is_disk_full() || error.errno() == Some(Errno::EFBIG)
}
