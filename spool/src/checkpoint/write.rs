//! Writes a checkpoint: straight from the kernel's memory, or from a stream of unknown length. The file
//! appears only when it is complete and on disk.

use super::regions::{
    REGION_ENTRY_BYTES, REGIONS_MAX, Region, RegionTableEntry, encode_region_count, encode_region_table,
    find_duplicate_id,
};
use super::{CheckpointError, CheckpointStore};
use crate::header::{RecordFileHeader, RecordFileKind};
use crate::layout::{self, DIR_MODE, FILE_MODE};
use crate::record_file::IO_CHUNK_BYTES;
#[cfg(test)]
use dc_model::JobUuid;
use dc_model::{Restart, SubtaskId};
use dc_sys::files::{AtomicFile, FileError, FileOp, OpenDir};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::sync::PoisonError;

impl CheckpointStore {
    /// Writes a checkpoint of `regions`. The file is durable on return; on an error no file is left.
    ///
    /// # Errors
    /// When a region id occurs twice, or any step of writing fails.
    pub fn write(
        &self,
        subtask: SubtaskId,
        restart: Restart,
        regions: &[Region<'_>],
    ) -> Result<(), CheckpointError> {
        if let Some(id) = find_duplicate_id(regions.iter().map(|region| region.id)) {
            return Err(CheckpointError::RepeatedRegion(id));
        }
        let mut file = self.start_checkpoint(subtask, restart, regions.len())?;
        for region in regions {
            file.start_region(region.id);
            file.append(region.data)?;
        }
        file.finish()
    }

    /// Writes a checkpoint of one region, read from `input` to its end. Returns its length in bytes.
    ///
    /// # Errors
    /// When reading `input` (described by `named` in messages) or any step of writing fails.
    pub fn write_stream(
        &self,
        subtask: SubtaskId,
        restart: Restart,
        id: u32,
        input: &mut dyn Read,
        named: &str,
    ) -> Result<u64, CheckpointError> {
        let mut file = self.start_checkpoint(subtask, restart, 1)?;
        file.start_region(id);
        let mut chunk = vec![0; IO_CHUNK_BYTES];
        loop {
            match input.read(&mut chunk) {
                Ok(0) => break,
                Ok(n) => file.append(&chunk[..n])?,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(FileError::io(FileOp::Read, named.as_ref(), error).into()),
            }
        }
        let bytes = file.data_bytes;
        file.finish()?;
        Ok(bytes)
    }

    /// Opens the subtask's directory, creating it if missing. Every process syncs its entry once: the attempt
    /// that created it may have been killed before the sync.
    pub(super) fn subtask_dir_to_write(&self, subtask: SubtaskId) -> Result<OpenDir, FileError> {
        let name = layout::subtask_dir_name(subtask);
        let dir = match self.dir.subdir(&name) {
            Err(error) if error.is_not_found() => match self.dir.create_subdir(&name, DIR_MODE) {
                Err(error) if error.is_already_exists() => self.dir.subdir(&name)?,
                made => made?,
            },
            there => there?,
        };
        let mut synced = self.synced.lock().unwrap_or_else(PoisonError::into_inner);
        if !synced.contains(&subtask) {
            self.dir.sync()?;
            synced.insert(subtask);
        }
        Ok(dir)
    }

    pub(super) fn start_checkpoint(
        &self,
        subtask: SubtaskId,
        restart: Restart,
        regions: usize,
    ) -> Result<CheckpointWriter, CheckpointError> {
        let count = u32::try_from(regions).ok().filter(|count| *count <= REGIONS_MAX);
        let count = count.ok_or(CheckpointError::TooManyRegions(regions))?;
        let dir = self.subtask_dir_to_write(subtask)?;
        let mut file = dir.new_file(FILE_MODE)?;
        let header = RecordFileHeader {
            job: self.job,
            subtask,
            attempt: restart.attempt,
            step: restart.step,
            payload_bytes: 0,
            payload_crc: 0,
        };
        let extension = encode_region_count(count);
        let front =
            header.encode(RecordFileKind::Checkpoint, &extension).len() + regions * REGION_ENTRY_BYTES;
        // The header and the table come last; until then the file is no valid checkpoint.
        file.append(&vec![0; front])?;
        Ok(CheckpointWriter {
            front_bytes: front as u64,
            file,
            header,
            extension,
            entries: Vec::with_capacity(regions),
            data_crc: 0,
            data_bytes: 0,
        })
    }
}

pub(super) struct CheckpointWriter {
    /// The size of the header and the region table.
    front_bytes: u64,
    file: AtomicFile,
    header: RecordFileHeader,
    extension: Vec<u8>,
    entries: Vec<RegionTableEntry>,
    data_crc: u32,
    data_bytes: u64,
}

impl CheckpointWriter {
    pub(super) fn start_region(&mut self, id: u32) {
        self.entries.push(RegionTableEntry { id, bytes: 0 });
    }

    /// Appends to the newest region in chunks, so that each is still in the CPU cache when it is written.
    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), CheckpointError> {
        for chunk in bytes.chunks(IO_CHUNK_BYTES) {
            self.count(chunk);
            self.file.append(chunk)?;
        }
        Ok(())
    }

    /// Appends zeros up to a multiple of `alignment` in the checkpoint, and then the first `len` bytes of a file. The
    /// bytes are shared with that file where the file system can do so.
    pub(super) fn append_file(
        &mut self,
        source: &File,
        named: &str,
        len: u64,
        alignment: u64,
    ) -> Result<(), CheckpointError> {
        let end = self.front_bytes + self.data_bytes;
        self.append(&vec![0; (end.next_multiple_of(alignment) - end) as usize])?;
        let shared = self.file.append_by_reference(source, len);
        let mut chunk = vec![0; IO_CHUNK_BYTES];
        let mut at = 0;
        while at < len {
            let left = if at < shared { shared } else { len } - at;
            let piece = &mut chunk[..left.min(IO_CHUNK_BYTES as u64) as usize];
            source
                .read_exact_at(piece, at)
                .map_err(|error| FileError::io(FileOp::Read, named.as_ref(), error))?;
            if at >= shared {
                self.file.append(piece)?;
            }
            self.count(piece);
            at += piece.len() as u64;
        }
        Ok(())
    }

    /// Adds bytes of the newest region to its length and the checksum.
    fn count(&mut self, bytes: &[u8]) {
        self.data_crc = crc32c::crc32c_append(self.data_crc, bytes);
        self.data_bytes += bytes.len() as u64;
        if let Some(entry) = self.entries.last_mut() {
            entry.bytes += bytes.len() as u64;
        }
    }

    pub(super) fn finish(mut self) -> Result<(), CheckpointError> {
        let name = self.write_front()?;
        Ok(self.file.commit(name)?)
    }

    /// For a checkpoint that is written again before each use.
    pub(super) fn finish_unsynced(mut self) -> Result<(), CheckpointError> {
        let name = self.write_front()?;
        Ok(self.file.commit_unsynced(name)?)
    }

    /// Writes the header and the table, and returns the file's name.
    fn write_front(&mut self) -> Result<String, CheckpointError> {
        let (front, restart) = encode_header_and_table(
            self.header,
            &self.extension,
            &self.entries,
            self.data_crc,
            self.data_bytes,
        );
        self.file.write_all_at(&front, 0)?;
        Ok(layout::checkpoint(restart))
    }
}

/// Encodes the header and region table, once the regions have been written.
fn encode_header_and_table(
    mut header: RecordFileHeader,
    extension: &[u8],
    entries: &[RegionTableEntry],
    data_crc: u32,
    data_bytes: u64,
) -> (Vec<u8>, Restart) {
    let table = encode_region_table(entries);
    // crc32c counts lengths in usize; a payload beyond that cannot have been in this machine's memory or disk.
    let data_len = usize::try_from(data_bytes).unwrap_or(usize::MAX);
    header.payload_crc = crc32c::crc32c_combine(crc32c::crc32c(&table), data_crc, data_len);
    header.payload_bytes = table.len() as u64 + data_bytes;
    let mut front = header.encode(RecordFileKind::Checkpoint, extension);
    front.extend_from_slice(&table);
    (front, Restart { attempt: header.attempt, step: header.step })
}

/// The bytes of a checkpoint, for tests that need one in memory.
#[cfg(test)]
pub(super) fn encode(job: JobUuid, subtask: SubtaskId, restart: Restart, regions: &[Region<'_>]) -> Vec<u8> {
    let data: Vec<u8> = regions.iter().flat_map(|region| region.data).copied().collect();
    let entries: Vec<RegionTableEntry> = regions
        .iter()
        .map(|region| RegionTableEntry { id: region.id, bytes: region.data.len() as u64 })
        .collect();
    let Restart { attempt, step } = restart;
    let header = RecordFileHeader { job, subtask, attempt, step, payload_bytes: 0, payload_crc: 0 };
    let extension = encode_region_count(regions.len() as u32);
    let (mut bytes, _) =
        encode_header_and_table(header, &extension, &entries, crc32c::crc32c(&data), data.len() as u64);
    bytes.extend_from_slice(&data);
    bytes
}
