//! Reads a checkpoint: checks its name, job and subtask, verifies all of it, then copies the regions out.

use super::regions::{
    REGION_ENTRY_BYTES, RegionMut, RegionTableEntry, decode_region_count, decode_region_table,
    find_duplicate_id,
};
use super::{CheckpointError, CheckpointStore};
use crate::header::{HeaderError, RecordFileKind};
use crate::layout;
use crate::record_file::{IO_CHUNK_BYTES, RecordFile, RecordFileError};
use dc_model::{JobUuid, Restart, SubtaskId};
use dc_sys::files::{OpenDir, escaped};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

/// How often reading a checkpoint is tried when the disk reports errors.
const CHECKPOINT_READ_TRIES: u32 = 3;

#[derive(Debug)]
pub struct CheckpointReader {
    file: RecordFile,
    restart: Restart,
    entries: Vec<RegionTableEntry>,
    table_bytes: u64,
    table_crc: u32,
}

/// Where the bytes of a checkpoint with one region begin in its file. They are not verified.
pub fn stream_offset(path: &Path) -> Result<u64, RecordFileError> {
    Ok(RecordFile::open_path(path, RecordFileKind::Checkpoint)?.payload_offset() + REGION_ENTRY_BYTES as u64)
}

impl CheckpointStore {
    /// Opens a checkpoint and verifies all of it.
    ///
    /// # Errors
    /// When the file is unreadable or damaged, or its header does not match its name, job and subtask.
    pub fn open_verified(
        &self,
        subtask: SubtaskId,
        restart: Restart,
    ) -> Result<CheckpointReader, RecordFileError> {
        let dir = self.dir.subdir(layout::subtask_dir_name(subtask))?;
        self.verify_in(&dir, subtask, restart)
    }

    /// Like [`CheckpointStore::verify_in`], but retries read errors: a transient one says nothing about the checkpoint
    /// and must not cost hours of work. Damage is permanent and is not retried.
    pub(super) fn verify_with_retries(
        &self,
        dir: &OpenDir,
        subtask: SubtaskId,
        restart: Restart,
    ) -> Result<CheckpointReader, RecordFileError> {
        let mut tries = 1;
        loop {
            match self.verify_in(dir, subtask, restart) {
                Err(error @ RecordFileError::File(_))
                    if tries < CHECKPOINT_READ_TRIES && !error.is_not_found() =>
                {
                    tries += 1
                }
                other => return other,
            }
        }
    }

    pub(super) fn verify_in(
        &self,
        dir: &OpenDir,
        subtask: SubtaskId,
        restart: Restart,
    ) -> Result<CheckpointReader, RecordFileError> {
        let file = RecordFile::open(dir, &layout::checkpoint(restart), RecordFileKind::Checkpoint)?;
        CheckpointReader::verify(file, self.job, subtask, restart)
    }
}

impl CheckpointReader {
    /// Opens the checkpoint at `path`, identified by its file name, and verifies all of it.
    pub fn open_path(path: &Path, job: JobUuid, subtask: SubtaskId) -> Result<Self, RecordFileError> {
        let file = RecordFile::open_path(path, RecordFileKind::Checkpoint)?;
        let restart = path.file_name().and_then(layout::parse_checkpoint_file_name);
        let restart = restart.ok_or_else(|| file.invalid_file_error(HeaderError::Misplaced))?;
        Self::verify(file, job, subtask, restart)
    }

    fn verify(
        file: RecordFile,
        job: JobUuid,
        subtask: SubtaskId,
        restart: Restart,
    ) -> Result<Self, RecordFileError> {
        let header = *file.header();
        let refused = |why| file.invalid_file_error(why);
        header.check_job(job).map_err(refused)?;
        if (header.subtask, header.attempt, header.step) != (subtask, restart.attempt, restart.step) {
            return Err(file.invalid_file_error(HeaderError::Misplaced));
        }
        file.verify()?;
        let table_bytes = u64::from(decode_region_count(file.header_extension()).map_err(refused)?)
            * REGION_ENTRY_BYTES as u64;
        let impossible = HeaderError::Content(dc_model::codec::DecodeError::Invalid("number of regions"));
        let data_bytes = header.payload_bytes.checked_sub(table_bytes).ok_or_else(|| refused(impossible))?;
        // Bounded by the file's length and REGIONS_MAX: a bad header cannot cause a huge allocation.
        let mut table = vec![0; usize::try_from(table_bytes).map_err(|_| refused(impossible))?];
        file.read(0, &mut table)?;
        let entries = decode_region_table(&table, data_bytes).map_err(refused)?;
        Ok(Self { restart, entries, table_bytes, table_crc: crc32c::crc32c(&table), file })
    }

    #[must_use]
    pub fn restart(&self) -> Restart {
        self.restart
    }

    /// The checkpoint's regions, in the order in which they were written.
    #[must_use]
    pub fn regions(&self) -> &[RegionTableEntry] {
        &self.entries
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        self.file.path()
    }

    /// Where the first region starts in the file.
    pub(super) fn data_offset(&self) -> u64 {
        self.file.payload_offset() + self.table_bytes
    }

    /// Reads bytes of the regions by their offset in the file.
    pub(super) fn read_at(&self, offset: u64, out: &mut [u8]) -> Result<(), RecordFileError> {
        self.file.read(offset - self.file.payload_offset(), out)
    }

    /// Checks that these regions, in any order, are exactly those of the checkpoint.
    fn check_regions(&self, regions: &[RegionMut<'_>]) -> Result<(), CheckpointError> {
        let differs =
            |why| Err(CheckpointError::RegionMismatch { path: escaped(self.path()).to_string(), why });
        if let Some(id) = find_duplicate_id(regions.iter().map(|region| region.id)) {
            return Err(CheckpointError::RepeatedRegion(id));
        }
        let held: BTreeMap<u32, u64> = self.entries.iter().map(|entry| (entry.id, entry.bytes)).collect();
        for RegionMut { id, data } in regions {
            let wanted = data.len() as u64;
            match held.get(id) {
                None => return differs(format!("has no region {id}")),
                Some(bytes) if *bytes != wanted => {
                    return differs(format!("has {bytes} bytes in region {id}, not {wanted}"));
                }
                Some(_) => {}
            }
        }
        if regions.len() != self.entries.len() {
            return differs(format!("has {} regions, not {}", self.entries.len(), regions.len()));
        }
        Ok(())
    }

    /// Fills the caller's regions. Ids and lengths are compared before anything is changed. The CRC is
    /// checked again: a file that changed since it was verified is an error, after which the regions must not
    /// be used.
    ///
    /// # Errors
    /// When the regions differ from the checkpoint's, or the file changed or became unreadable since verification.
    pub fn restore(&self, regions: &mut [RegionMut<'_>]) -> Result<(), CheckpointError> {
        self.check_regions(regions)?;
        let (mut at, mut crc) = (self.table_bytes, self.table_crc);
        let mut wanted: BTreeMap<u32, &mut [u8]> =
            regions.iter_mut().map(|region| (region.id, &mut *region.data)).collect();
        for entry in &self.entries {
            let Some(data) = wanted.remove(&entry.id) else { continue };
            for chunk in data.chunks_mut(IO_CHUNK_BYTES) {
                self.file.read(at, chunk)?;
                crc = crc32c::crc32c_append(crc, chunk);
                at += chunk.len() as u64;
            }
        }
        self.file.check_crc(crc)?;
        Ok(())
    }

    /// Copies all regions' bytes, one after another, to `out`, which `named` describes in messages.
    ///
    /// # Errors
    /// When `out` fails, or the file changed or became unreadable since verification.
    pub fn copy_to(&self, out: &mut dyn Write, named: &str) -> Result<(), CheckpointError> {
        let (mut at, mut crc) = (self.table_bytes, self.table_crc);
        let end = self.file.header().payload_bytes;
        let mut chunk = vec![0; IO_CHUNK_BYTES];
        while at < end {
            let len = usize::try_from(end - at).map_or(IO_CHUNK_BYTES, |left| left.min(IO_CHUNK_BYTES));
            self.file.read(at, &mut chunk[..len])?;
            crc = crc32c::crc32c_append(crc, &chunk[..len]);
            at += len as u64;
            out.write_all(&chunk[..len]).map_err(|error| CheckpointError::output(error, named))?;
        }
        self.file.check_crc(crc)?;
        Ok(())
    }
}
