//! A file with the rows of a sweep and their results, for `dcrun --rerun`; docs/formats/spool-format.md has the format.

use super::{ResultFormat, ResultReader, ResultStore, ResultWriteError};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::{Attempt, ResultMeta, SubtaskId};
use dc_sys::files::{AtomicFile, FileError, FileOp, escaped};
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use thiserror::Error;

const MAGIC: &[u8; 8] = b"dcROWS\x01\n";
const FORMAT_BYTES: usize = 16;
/// The bytes of an entry before its checksum.
const ENTRY_BYTES: usize = 50;
/// The state in the entry that ends a file.
const END_STATE: u8 = 255;
const CHUNK_BYTES: usize = 256 << 10;
/// No rank runs as this attempt, so a kept result can be told from those of the job itself.
const KEPT_ATTEMPT: Attempt = Attempt(0);

#[derive(Debug, Error)]
pub enum RowFileError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Result(#[from] ResultWriteError),
    #[error("{} is damaged, or was written by a later release", escaped(.0))]
    Damaged(PathBuf),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowState {
    ToRun = 0,
    Done = 1,
    /// The row is done, and the program has changed since.
    Outdated = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    /// The hash of the row's values.
    pub key: u128,
    /// The row's subtask, or its index in an array.
    pub number: u32,
    pub state: RowState,
}

#[derive(Clone, Copy, Debug)]
struct StoredResult {
    format: ResultFormat,
    meta: ResultMeta,
    offset: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct StoredRow {
    pub row: Row,
    result: Option<StoredResult>,
}

/// `None` is the entry that ends a file.
fn encode_entry(row: Option<Row>, result: Option<(ResultFormat, ResultMeta)>) -> Vec<u8> {
    let mut w = ByteWriter::new();
    match row {
        Some(row) => {
            w.raw(&row.key.to_le_bytes());
            w.u32(row.number);
            w.u8(row.state as u8);
        }
        None => {
            w.raw(&[0; 20]);
            w.u8(END_STATE);
        }
    }
    if let Some((format, meta)) = result {
        w.u8(1);
        w.u64(meta.len);
        w.u32(meta.crc);
        w.raw(&format.encode());
    }
    w.bytes.resize(ENTRY_BYTES, 0);
    let checksum = crc32c::crc32c(&w.bytes);
    w.u32(checksum);
    w.bytes
}

/// `offset` is where the entry's result begins. Returns `None` for the entry that ends a file.
fn decode_entry(bytes: &[u8; ENTRY_BYTES + 4], offset: u64) -> Result<Option<StoredRow>, DecodeError> {
    let (fields, checksum) = bytes.split_at(ENTRY_BYTES);
    if crc32c::crc32c(fields).to_le_bytes() != checksum {
        return Err(DecodeError::Invalid("checksum"));
    }
    let r = &mut ByteReader::new(fields);
    let key = u128::from(r.u64()?) | u128::from(r.u64()?) << 64;
    let number = r.u32()?;
    let state = match r.u8()? {
        0 => RowState::ToRun,
        1 => RowState::Done,
        2 => RowState::Outdated,
        END_STATE => return Ok(None),
        _ => return Err(DecodeError::Unknown("state of a row")),
    };
    let mut result = None;
    if r.u8()? != 0 {
        let meta = ResultMeta { len: r.u64()?, crc: r.u32()? };
        let format = ResultFormat::decode(&fields[ENTRY_BYTES - FORMAT_BYTES..], meta.len);
        let format = format.map_err(|_| DecodeError::Invalid("format of a result"))?;
        result = Some(StoredResult { format, meta, offset });
    }
    Ok(Some(StoredRow { row: Row { key, number, state }, result }))
}

/// An open file of rows. Their results stay on the disk.
#[derive(Debug)]
pub struct RowFile {
    file: File,
    path: PathBuf,
    rows: Vec<StoredRow>,
}

impl RowFile {
    pub fn open(path: &Path) -> Result<Self, RowFileError> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => RowFileError::Damaged(path.to_owned()),
            _ => FileError::io(FileOp::Read, path, error).into(),
        };
        let damaged = || RowFileError::Damaged(path.to_owned());
        let mut reader = BufReader::new(File::open(path).map_err(failed)?);
        let mut magic = [0; MAGIC.len()];
        reader.read_exact(&mut magic).map_err(failed)?;
        if magic != *MAGIC {
            return Err(damaged());
        }
        let mut offset = MAGIC.len() as u64;
        let mut rows = Vec::new();
        loop {
            let mut entry = [0; ENTRY_BYTES + 4];
            reader.read_exact(&mut entry).map_err(failed)?;
            offset += entry.len() as u64;
            let Some(stored) = decode_entry(&entry, offset).map_err(|_| damaged())? else { break };
            if let Some(result) = stored.result {
                let len = i64::try_from(result.meta.len).map_err(|_| damaged())?;
                reader.seek_relative(len).map_err(|_| damaged())?;
                offset += result.meta.len;
            }
            rows.push(stored);
        }
        Ok(Self { file: reader.into_inner(), path: path.to_owned(), rows })
    }

    #[must_use]
    pub fn rows(&self) -> &[StoredRow] {
        &self.rows
    }

    /// Passes a result to `take` in pieces, and fails at the end if its checksum is wrong.
    fn read_result(
        &self,
        result: StoredResult,
        mut take: impl FnMut(&[u8]) -> Result<(), RowFileError>,
    ) -> Result<(), RowFileError> {
        let mut buffer = vec![0; result.meta.len.min(CHUNK_BYTES as u64) as usize];
        let mut done = 0;
        let mut crc = 0;
        while done < result.meta.len {
            let piece = &mut buffer[..(result.meta.len - done).min(CHUNK_BYTES as u64) as usize];
            let read = self.file.read_exact_at(piece, result.offset + done);
            read.map_err(|error| FileError::io(FileOp::Read, &self.path, error))?;
            crc = crc32c::crc32c_append(crc, piece);
            take(piece)?;
            done += piece.len() as u64;
        }
        if crc == result.meta.crc { Ok(()) } else { Err(RowFileError::Damaged(self.path.clone())) }
    }

    /// Copies a row's result among a job's, for a merge. Returns `None` if the row has none.
    pub fn restore(
        &self,
        stored: &StoredRow,
        results: &ResultStore,
        subtask: SubtaskId,
    ) -> Result<Option<(Attempt, ResultMeta)>, RowFileError> {
        let Some(result) = stored.result else { return Ok(None) };
        let ResultFormat { dtype, layout, values_per_cell, .. } = result.format;
        let mut writer = results.writer(subtask, KEPT_ATTEMPT, dtype, layout, values_per_cell)?;
        self.read_result(result, |piece| Ok(writer.append(piece)?))?;
        writer.finish_unsynced()?;
        Ok(Some((KEPT_ATTEMPT, result.meta)))
    }
}

impl ResultStore {
    /// Removes the copy that [`RowFile::restore`] has made.
    pub fn remove_restored(&self, subtask: SubtaskId) -> Result<(), FileError> {
        self.dir.remove(crate::layout::result(subtask, KEPT_ATTEMPT)).map(drop)
    }
}

/// A file of rows that is being written. It appears only when it is committed.
#[derive(Debug)]
pub struct RowFileWriter {
    file: AtomicFile,
    name: std::ffi::OsString,
    buffer: Vec<u8>,
}

impl RowFileWriter {
    pub fn create(path: &Path) -> Result<Self, RowFileError> {
        let directory = dc_sys::files::OpenDir::open(path.parent().unwrap_or(path))?;
        let name = path.file_name().unwrap_or_default().to_owned();
        Ok(Self { file: directory.new_file(crate::layout::FILE_MODE)?, name, buffer: MAGIC.to_vec() })
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), RowFileError> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.file.append(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Adds a row without a result.
    pub fn push(&mut self, row: Row) -> Result<(), RowFileError> {
        self.append(&encode_entry(Some(row), None))
    }

    /// Adds a row with a result of a job.
    pub fn push_result(&mut self, row: Row, result: &ResultReader) -> Result<(), RowFileError> {
        self.append(&encode_entry(Some(row), Some((result.format(), result.meta()))))?;
        let mut buffer = vec![0; result.meta().len.clamp(1, CHUNK_BYTES as u64) as usize];
        let mut payload = result.payload();
        loop {
            match payload.read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(count) => self.append(&buffer[..count])?,
                Err(error) => return Err(FileError::io(FileOp::Read, result.path(), error).into()),
            }
        }
    }

    /// Adds a row with the result, if any, that a row of another file has.
    pub fn push_copy(&mut self, row: Row, from: &RowFile, stored: &StoredRow) -> Result<(), RowFileError> {
        let Some(result) = stored.result else { return self.push(row) };
        self.append(&encode_entry(Some(row), Some((result.format, result.meta))))?;
        from.read_result(result, |piece| self.append(piece))
    }

    /// Without `is_durable` a crash may leave the file damaged, which its reader notices.
    pub fn commit(mut self, is_durable: bool) -> Result<(), RowFileError> {
        self.buffer.extend(encode_entry(None, None));
        self.file.append(&self.buffer)?;
        if is_durable {
            self.file.commit(&self.name)?;
        } else {
            self.file.commit_unsynced(&self.name)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::{Dtype, Layout};
    use dc_model::JobUuid;
    use dc_sys::files::OpenDir;

    const DONE: Row = Row { key: 1 << 100 | 7, number: 3, state: RowState::Done };
    const OUTDATED: Row = Row { key: 9, number: 4, state: RowState::Outdated };

    /// Writes the file `rows` with two rows, of which the first has the result `y=1`.
    fn write_sample(dir: &Path) -> ResultStore {
        std::fs::create_dir(dir.join(crate::layout::RESULT_DIR)).unwrap();
        let results = ResultStore::open(&OpenDir::open(dir).unwrap(), JobUuid([1; 16])).unwrap();
        let mut result = results.writer(SubtaskId(3), Attempt(1), Dtype::U1, Layout::Bytes, 1).unwrap();
        result.append(b"y=1").unwrap();
        result.finish_unsynced().unwrap();
        let mut writer = RowFileWriter::create(&dir.join("rows")).unwrap();
        writer.push_result(DONE, &results.reader(SubtaskId(3), Attempt(1)).unwrap()).unwrap();
        writer.push(OUTDATED).unwrap();
        writer.commit(false).unwrap();
        results
    }

    #[test]
    fn rows_and_results_come_back_from_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let results = write_sample(dir.path());
        let first = RowFile::open(&dir.path().join("rows")).unwrap();
        let mut writer = RowFileWriter::create(&dir.path().join("copy")).unwrap();
        for stored in first.rows() {
            writer.push_copy(stored.row, &first, stored).unwrap();
        }
        writer.commit(true).unwrap();
        let copy = RowFile::open(&dir.path().join("copy")).unwrap();
        assert_eq!(copy.rows().iter().map(|stored| stored.row).collect::<Vec<_>>(), [DONE, OUTDATED]);
        let (attempt, _) = copy.restore(&copy.rows()[0], &results, SubtaskId(5)).unwrap().unwrap();
        let text = io::read_to_string(results.reader(SubtaskId(5), attempt).unwrap().payload());
        assert_eq!(text.unwrap(), "y=1");
        assert!(copy.restore(&copy.rows()[1], &results, SubtaskId(6)).unwrap().is_none());
    }

    #[test]
    fn every_cut_and_every_changed_byte_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let results = write_sample(dir.path());
        let path = dir.path().join("rows");
        let whole = std::fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 0x40;
            for bytes in [&whole[..at], &changed] {
                std::fs::write(&path, bytes).unwrap();
                let restored = RowFile::open(&path)
                    .and_then(|file| file.restore(&file.rows()[0], &results, SubtaskId(5)));
                assert!(matches!(restored, Err(RowFileError::Damaged(_))), "at {at}: {restored:?}");
            }
        }
    }
}
